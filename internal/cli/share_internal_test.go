package cli

import (
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/share"
)

func TestShareShowsTheFoldersActivity(t *testing.T) {
	before := share.Activity{Read: 1 << 20}
	for want, now := range map[string]share.Activity{
		"no sandbox is connected, read 0 B/s, written 0 B/s  ": before,
		"mounted in 2 sandboxes, 41 ms away, read 2 MiB/s, written 10 B/s  a/b": {
			Mounts: 2, RTT: 41700 * time.Microsecond, Read: 3 << 20, Written: 10, LastOpened: "a/b",
		},
	} {
		if got := activityLine(before, now); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
