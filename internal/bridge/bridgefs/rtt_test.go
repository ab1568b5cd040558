package bridgefs_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestTheClientMeasuresTheRoundTripTime(t *testing.T) {
	const there = 100 * time.Millisecond
	c := start(t, there)
	var rtt time.Duration
	for range 100 { // it is measured each second
		if rtt = c.folder.Activity().RTT; rtt != 0 {
			break
		}
		<-time.After(50 * time.Millisecond)
	}
	if rtt < there || rtt > 2*there {
		t.Errorf("the measured RTT is %s, want about %s", rtt, there)
	}
}

func TestALostConnectionIsDetectedWithinSeconds(t *testing.T) {
	c := start(t, 0)
	c.far.Freeze()
	defer c.far.Restore()
	for deadline := time.Now().Add(10 * time.Second); c.folder.Activity().Mounts != 0; <-time.After(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the client still reports a mount")
		}
	}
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
