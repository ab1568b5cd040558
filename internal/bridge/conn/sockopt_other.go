//go:build !linux && !darwin

package conn

import "net/http/httptrace"

func limitUnsent(httptrace.GotConnInfo) {}
