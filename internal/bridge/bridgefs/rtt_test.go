package bridgefs_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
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
	if rtt < there { // package conn tests the exact value, in fake time
		t.Errorf("the measured RTT is %s, want at least %s", rtt, there)
	}
}

func TestALostConnectionIsDetected(t *testing.T) {
	c := start(t, 0)
	c.far.Freeze()
	defer c.far.Restore()
	await.Until(t, "the client reports no mount", func() bool { return c.folder.Activity().Mounts == 0 })
}

// setAttrClock records when the kernel last asked the mount to change attributes.
type setAttrClock struct {
	fuse.RawFileSystem
	asked atomic.Pointer[time.Time]
}

func (s *setAttrClock) insert(_ *chain, o *bridgefs.Options) {
	o.Intercept(func(inner fuse.RawFileSystem) fuse.RawFileSystem { s.RawFileSystem = inner; return s })
}

func (s *setAttrClock) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	s.asked.Store(new(time.Now()))
	return s.RawFileSystem.SetAttr(cancel, in, out)
}

// Builds compare file times, so all must come from one clock, including those that touch sets.
func TestTouchSetsTheTimeOfTheLaptop(t *testing.T) {
	t.Parallel()
	const there = 400 * time.Millisecond
	var clock setAttrClock
	c := start(t, there, clock.insert)
	must(t, os.WriteFile(filepath.Join(c.laptop, "stamp"), nil, 0o644))
	sh(t, c.mount, "touch stamp")
	attr, err := os.Stat(filepath.Join(c.laptop, "stamp"))
	must(t, err)
	// The request travels for half of the round trip, and file times lag by a tick.
	if asked := *clock.asked.Load(); attr.ModTime().Before(asked.Add(there / 4)) {
		t.Errorf("it has the time %s, and the request left the sandbox at %s", attr.ModTime(), asked)
	}
}
