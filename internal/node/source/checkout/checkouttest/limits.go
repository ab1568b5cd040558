// Package checkouttest provides defaults for opening a checkout.Store in tests.
package checkouttest

import (
	"time"

	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

// Limits returns limits too high to affect a test. A test lowers the one that it checks.
func Limits() checkout.Limits {
	return checkout.Limits{
		Bytes: 2 << 30, Inodes: 200_000, Memory: 1 << 30,
		Timeout: 5 * time.Minute, IdleBytes: 10 << 30, Jobs: 8, PerHost: 7,
	}
}
