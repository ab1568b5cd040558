package beneath_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

func TestIgnoringEINTRRetriesALimitedNumberOfTimes(t *testing.T) {
	calls := 0
	err := beneath.IgnoringEINTR(func() error {
		if calls++; calls < 3 {
			return unix.EINTR
		}
		return unix.EROFS
	})
	if calls != 3 || !errors.Is(err, unix.EROFS) {
		t.Errorf("%d calls, %v", calls, err)
	}
	if err := beneath.IgnoringEINTR(func() error { return unix.EINTR }); !errors.Is(err, unix.EINTR) {
		t.Errorf("a call that always returns EINTR: %v", err)
	}
}
