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
	var attr time.Duration
	for range 100 { // it is measured each second
		if attr = c.folder.Activity().RTT; attr != 0 {
			break
		}
		<-time.After(50 * time.Millisecond)
	}
	if attr < there || attr > 2*there {
		t.Errorf("it is said to be %s away, and is %s", attr, there)
	}
}

func TestALostConnectionIsDetectedWithinSeconds(t *testing.T) {
	c := start(t, 0)
	c.far.Freeze()
	defer c.far.Restore()
	for unflushed := time.Now().Add(10 * time.Second); c.folder.Activity().Mounts != 0; <-time.After(50 * time.Millisecond) {
		if time.Now().After(unflushed) {
			t.Fatal("it is said to be mounted")
		}
	}
}

// A build compares the times of files. All are of one clock, also what somebody touches.
func TestTouchSetsTheTimeOfTheLaptop(t *testing.T) {
	t.Parallel()
	const there = 2 * time.Second
	c := start(t, there)
	must(t, os.WriteFile(filepath.Join(c.laptop, "stamp"), nil, 0o644))
	sh(t, c.mount, "touch stamp")
	attr, err := os.Stat(filepath.Join(c.laptop, "stamp"))
	must(t, err)
	if ago := time.Since(attr.ModTime()); ago > there*3/4 { // the answer takes half of it
		t.Errorf("it has the time of %s ago", ago)
	}
}
