package loop_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/loop"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(device *os.File, block []byte) error {
	if _, err := device.WriteAt(block, 0); err != nil {
		return err
	}
	return device.Sync()
}

func TestOnlyOneDeviceAtATimeCanWriteToAFile(t *testing.T) {
	const blockSize = 4096
	image := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(image, make([]byte, 16*blockSize), 0o600))
	wantRefused := func(when string) {
		t.Helper()
		if _, err := loop.Attach(image); !errors.Is(err, loop.ErrAttached) {
			t.Fatalf("attaching a second device %s: %v", when, err)
		}
	}
	// In the later rounds, the file also has fenced devices.
	for round := range byte(3) {
		device, err := loop.Attach(image)
		must(t, err)
		defer device.Close()
		var st unix.Stat_t
		must(t, unix.Fstat(int(device.Fd()), &st))
		minor := unix.Minor(st.Rdev)
		wantRefused("at first")
		if loop.IsFencePrepared(minor) {
			t.Error("a new device counts as prepared")
		}

		must(t, loop.PrepareFence(minor))
		wantRefused("after PrepareFence")
		block := bytes.Repeat([]byte{round + 1}, blockSize)
		must(t, write(device, block))

		must(t, loop.Fence(minor))
		if write(device, make([]byte, blockSize)) == nil {
			t.Error("a fenced device accepts a write")
		}
		content, err := os.ReadFile(image)
		must(t, err)
		if !bytes.HasPrefix(content, block) {
			t.Error("a fenced device has changed its file")
		}
	}
}
