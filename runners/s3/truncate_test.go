package main

import (
	"fmt"
	"os"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/race"
)

// A node has made a file, and still reads it. Another one replaces it.
func TestTruncateAppliesToAnotherNodesUpload(t *testing.T) {
	for what, reads := range map[string]bool{"with an open reader": true, "of a path": false} {
		t.Run(what, func(t *testing.T) {
			s, a, b := nodes(t)
			w, err := os.Create(a.path("f"))
			must(t, err)
			if reads {
				r, err := os.Open(a.path("f"))
				must(t, err)
				defer r.Close()
			}
			writeAt(t, w, "AAAAAAAAAA", 0)
			must(t, w.Close())
			await.Expiry(2 * negativeTTL)
			b.write("f", "the result of b")
			if err := os.Truncate(a.path("f"), 3); err != nil {
				must(t, os.Truncate(a.path("f"), 3)) // the first call may report the replacement
			}
			s.wantObject("f", "the")
		})
	}
}

// The kernel sends RELEASE only after close(2) has returned.
//
//soak:also filesystems
func TestTruncateUploadsRightAfterAClose(t *testing.T) {
	s, m := mountBucket(t)
	for i := range sample(1500) {
		m.write("f", fmt.Sprint("hello ", i))
		must(t, os.Truncate(m.path("f"), 2))
		if got := string(s.object("f")); got != "he" {
			t.Fatalf("%d: truncate returned 0, and the object is %q", i, got)
		}
	}
}

// truncate fails, although the server has executed it. Then the file's writer calls fsync.
func TestFsyncUploadsAfterAnInDoubtTruncate(t *testing.T) {
	s, m := mountBucket(t)
	f, err := os.Create(m.path("f"))
	must(t, err)
	defer f.Close()
	writeAt(t, f, "the work of a year", 0)
	must(t, f.Sync())
	s.fault("lost")
	if os.Truncate(m.path("f"), 3) == nil {
		t.Error("truncate succeeded without a response")
	}
	s.clearFaults()
	must(t, f.Sync())
	s.wantObject("f", "the work of a year")
}

// A loader of samples has all of them open.
func TestManyOpenFilesTakeLittleMemory(t *testing.T) {
	s := startServer(t)
	content := pattern(1 << 20)
	const files = 500
	for i := range files {
		s.put(fmt.Sprint("f", i), content)
	}
	m := start(t, s, startEndpoint(t, s.Credentials))
	for i := range files {
		f, err := os.Open(m.path(fmt.Sprint("f", i)))
		must(t, err)
		defer f.Close()
		must(t, readAt(f, content[:100], 0))
	}
	if peak := peak(m.command.Process.Pid); peak > 300<<20*race.MemoryFactor {
		t.Errorf("it takes %d MiB", peak>>20)
	}
}
