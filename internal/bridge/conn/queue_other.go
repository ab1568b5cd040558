//go:build !linux && !darwin

package conn

import "net/http/httptrace"

func takeLittle(httptrace.GotConnInfo) {}
