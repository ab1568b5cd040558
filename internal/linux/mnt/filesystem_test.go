package mnt_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
)

// tempDir returns a new temporary directory.
func tempDir(t *testing.T) *beneath.Dir {
	t.Helper()
	dir, err := beneath.OpenRoot(t.TempDir())
	must(t, err)
	t.Cleanup(dir.Close)
	return dir
}

func TestAReadOnlyFilesystemCannotBeWrittenThroughAnotherMountOfItEither(t *testing.T) {
	table := &mnt.Kernel{}
	for _, readOnly := range []bool{true, false} {
		parent, other := tempDir(t), t.TempDir()
		must(t, parent.Mkdir("target", 0o755))
		on, err := parent.OpenTarget("target")
		must(t, err)
		m, err := table.Mount(mnt.Filesystem{Type: "tmpfs", Source: "test", ReadOnly: readOnly}, 0)
		must(t, err)
		_, err = table.Attach(m, on)
		m.Close()
		on.Close()
		must(t, err)
		at := filepath.Join(parent.Path(), "target")
		must(t, unix.Mount(at, other, "", unix.MS_BIND, ""))
		// What root in a sandbox with a namespace of its own might try.
		must(t, unix.Mount("", other, "", unix.MS_REMOUNT|unix.MS_BIND, ""))
		err = os.WriteFile(filepath.Join(other, "file"), nil, 0o644)
		if errors.Is(err, unix.EROFS) != readOnly {
			t.Errorf("read-only %v: write returned %v", readOnly, err)
		}
		must(t, unix.Unmount(other, 0))
		must(t, table.Unmount(parent, "target", false))
	}
}

func TestSwapNeverLeavesTheMountPointEmpty(t *testing.T) {
	if !mnttest.SupportsMountBeneath() {
		t.Skip("this kernel puts no mount beneath another (Linux 6.5)")
	}
	table, parent := &mnt.Kernel{}, tempDir(t)
	must(t, parent.Mkdir("target", 0o755))
	at := filepath.Join(parent.Path(), "target")
	must(t, os.WriteFile(filepath.Join(at, "beneath"), nil, 0o644))
	made := func() mnt.Detached {
		m, err := table.Mount(mnt.Filesystem{Type: "tmpfs", Source: "test"}, 0)
		must(t, err)
		return m
	}
	on, err := parent.OpenTarget("target")
	must(t, err)
	m := made()
	_, err = table.Attach(m, on)
	m.Close()
	on.Close()
	must(t, err)

	stopping, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			if _, err := os.Lstat(filepath.Join(at, "beneath")); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("what is beneath was seen: %v", err)
				return
			}
			select {
			case <-stopping:
				return
			default:
			}
		}
	}()
	stop := sync.OnceFunc(func() {
		close(stopping)
		<-ended
	})
	defer stop()
	for range 200 {
		m := made()
		_, err := table.Swap(m, parent, "target")
		m.Close()
		must(t, err)
	}
	stop()
	must(t, table.Unmount(parent, "target", false))
	if _, err := os.Lstat(filepath.Join(at, "beneath")); err != nil {
		t.Errorf("mounts piled up: %v", err)
	}
}

func TestTheErrorIncludesTheDriversMessage(t *testing.T) {
	_, err := (&mnt.Kernel{}).Mount(mnt.Filesystem{Type: "tmpfs", Source: "test", Options: []mnt.Option{{"no-such-option", "x"}}}, 0)
	var kernel *mnt.KernelError
	if !errors.As(err, &kernel) || !errors.Is(err, unix.EINVAL) || kernel.Step != "no-such-option" || !strings.Contains(kernel.Message, "Unknown parameter 'no-such-option'") {
		t.Errorf("%v", err)
	}
	if !strings.Contains(err.Error(), "no-such-option: tmpfs: Unknown parameter") {
		t.Errorf("it reads %q", err)
	}
}

// mountFUSE creates a FUSE mount without a server: its first request waits in the
// device.
func mountFUSE(t *testing.T, table *mnt.Kernel) (mnt.Detached, *os.File, mnt.Dev) {
	t.Helper()
	fs, device, err := mnt.OpenFUSE("test", "test")
	must(t, err)
	m, err := table.Mount(fs, 0)
	must(t, err)
	root, err := m.Root()
	must(t, err)
	defer root.Close()
	info, err := table.Stat(root)
	must(t, err)
	return m, device, info.Dev
}

// isConnected reports whether the connection of a device has not been aborted.
func isConnected(t *testing.T, device *os.File) bool {
	t.Helper()
	_, err := unix.Read(int(device.Fd()), make([]byte, 1<<17))
	if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ECONNABORTED) {
		t.Fatal(err)
	}
	return err == nil
}

func TestAConnectionIsAborted(t *testing.T) {
	table := &mnt.Kernel{}
	m, device, dev := mountFUSE(t, table)
	defer m.Close()
	defer device.Close()
	conn, err := table.OpenFUSEConnection(dev)
	must(t, err)
	defer conn.Close()
	must(t, conn.Abort())
	if isConnected(t, device) {
		t.Error("it can be served on")
	}
	must(t, conn.Abort())
}

func TestAbortDoesNotAffectAConnectionThatReusesTheDeviceNumber(t *testing.T) {
	table := &mnt.Kernel{}
	for range 100 {
		m, device, dev := mountFUSE(t, table)
		conn, err := table.OpenFUSEConnection(dev)
		must(t, err)
		m.Close()
		device.Close()
		next, other, number := mountFUSE(t, table)
		must(t, conn.Abort())
		conn.Close()
		alive := isConnected(t, other)
		next.Close()
		other.Close()
		if !alive {
			t.Fatalf("%v was aborted with %v", number, dev)
		}
		if number == dev {
			return
		}
	}
	t.Skip("others on this machine got the number each time")
}

func TestOpenFUSEConnectionFailsForOtherFilesystems(t *testing.T) {
	if _, err := (&mnt.Kernel{}).OpenFUSEConnection(mnt.Dev{Minor: 1 << 19}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}
