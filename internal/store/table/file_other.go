//go:build !linux

package table

import "errors"

func mapNewFile(string, int) ([]byte, error) { return nil, errors.ErrUnsupported }

func unmap([]byte) {}
