// Package checkouttest has what tests need to open a store of checkouts.
package checkouttest

import (
	"time"

	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

// Limits are wide enough not to matter: a test narrows the one that it is about.
func Limits() checkout.Limits {
	return checkout.Limits{
		Bytes: 2 << 30, Inodes: 200_000, TotalBytes: 50 << 30, MinFreePercent: 10, Memory: 1 << 30,
		Timeout: 5 * time.Minute, IdleBytes: 10 << 30, Jobs: 8, PerHost: 7,
	}
}
