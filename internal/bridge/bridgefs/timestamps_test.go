package bridgefs_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// startOnCoarseTimeFS shares and mounts a folder whose filesystem stores times in whole seconds, and no birth times.
// Without loop devices, it falls back to this machine's own disk.
func startOnCoarseTimeFS(t *testing.T) *chain {
	t.Helper()
	image, disk := filepath.Join(t.TempDir(), "image"), t.TempDir()
	must(t, os.WriteFile(image, nil, 0o600))
	must(t, os.Truncate(image, 64<<20))
	for _, command := range [][]string{{"mkfs.ext4", "-q", "-I", "128", image}, {"mount", "-o", "loop", image, disk}} {
		if text, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Logf("this machine's own disk is used: %v: %v: %s", command, err, text)
			return startIn(t, t.TempDir(), 0, stallTimeout(0))
		}
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	return startIn(t, disk, 0, stallTimeout(0))
}

// A program keeps a number in a file, and adds to it.
func TestAFileWrittenTwiceWithinOneTimestampIsReread(t *testing.T) {
	c := startOnCoarseTimeFS(t)
	for i := range 10 {
		want := fmt.Sprint(i)
		must(t, os.WriteFile(filepath.Join(c.mount, "counter"), []byte(want), 0o644))
		if got, err := os.ReadFile(filepath.Join(c.mount, "counter")); err != nil || string(got) != want {
			t.Errorf("%s was written and closed, and %q is read, %v", want, got, err)
		}
	}
}

// The same on the laptop, while a program in the sandbox looks: by the name, and by a descriptor.
func TestAFileTheLaptopWritesTwiceWithinOneTimestampIsReread(t *testing.T) {
	c := startOnCoarseTimeFS(t)
	begun := time.Now()
	await.Expiry(begun.Truncate(time.Second).Add(1100 * time.Millisecond).Sub(begun)) // both in one second
	must(t, os.WriteFile(filepath.Join(c.laptop, "state"), []byte("one"), 0o644))
	c.waitForName(t, "state")
	f, err := os.Open(filepath.Join(c.mount, "state"))
	must(t, err)
	defer f.Close()
	got := make([]byte, 3)
	_, err = f.ReadAt(got, 0)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(c.laptop, "state"), []byte("two"), 0o644))
	c.awaitNotifications(t)
	await.Expiry(2 * time.Second) // the racy period of a timestamp with whole seconds
	if _, err = f.ReadAt(got, 0); err != nil || string(got) != "two" {
		t.Errorf("seconds later %q is read by the descriptor, %v", got, err)
	}
	if got, err := os.ReadFile(filepath.Join(c.mount, "state")); err != nil || string(got) != "two" {
		t.Errorf("seconds later %q is read, %v", got, err)
	}
}

// As TestADescriptorOfARemovedFileReachesNoOther.
func TestADescriptorOfARemovedFileReachesNoOtherWithoutBirthTimes(t *testing.T) {
	c := startOnCoarseTimeFS(t)
	scratch := c.create(t, "scratch")
	must(t, os.Remove(filepath.Join(c.mount, "scratch")))
	c.endSession(t)
	must(t, os.WriteFile(filepath.Join(c.laptop, "thesis"), []byte("a year of work"), 0o644))
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error { _, err := os.Stat(filepath.Join(c.mount, "thesis")); return err })
	_, err := scratch.WriteString("scratch")
	t.Log(err, scratch.Sync())
	if text, err := os.ReadFile(filepath.Join(c.laptop, "thesis")); err != nil || string(text) != "a year of work" {
		t.Errorf("another file has %q, %v", text, err)
	}
}
