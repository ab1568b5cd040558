package bridgefs_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

func TestTheClientMeasuresTheRoundTripTime(t *testing.T) {
	const there = 100 * time.Millisecond
	c := start(t, there)
	var rtt time.Duration
	await.Until(t, "the first measurement", func() bool {
		rtt = c.folder.Activity().RTT
		return rtt != 0
	})
	if rtt < there || rtt > 2*there {
		t.Errorf("the measured RTT is %s, want about %s", rtt, there)
	}
}

func TestALostConnectionIsDetectedWithinSeconds(t *testing.T) {
	c := start(t, 0)
	c.far.Freeze()
	defer c.far.Restore()
	await.Within(10*time.Second).Until(t, "the client reports no mount", func() bool { return c.folder.Activity().Mounts == 0 })
}

// Builds compare file times, so all must come from one clock, including those that touch sets.
func TestTouchSetsTheTimeOfTheLaptop(t *testing.T) {
	t.Parallel()
	const there = 2 * time.Second
	c := start(t, there)
	must(t, os.WriteFile(filepath.Join(c.laptop, "stamp"), nil, 0o644))
	sh(t, c.mount, "touch stamp")
	attr, err := os.Stat(filepath.Join(c.laptop, "stamp"))
	must(t, err)
	if ago := time.Since(attr.ModTime()); ago > there*3/4 { // the reply takes half of it
		t.Errorf("it has the time of %s ago", ago)
	}
}
