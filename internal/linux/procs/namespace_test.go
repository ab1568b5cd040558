package procs

import (
	"errors"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

func TestAMountNamespaceIsEnteredAtItsRootUnlessAnUnprivilegedProcessControlsIt(t *testing.T) {
	f, dir := New("/proc"), t.TempDir()
	script := []string{"tmpfs", dir, "mkdir", dir + "/inside"}
	open := func(root *beneath.Dir) error {
		inside, err := root.Open(dir[1:] + "/inside")
		inside.Close()
		return err
	}
	c := namespaced(t, script...)
	check(t, f.InMountNamespace(c.Process, open))
	c.end()
	if err := f.InMountNamespace(c.Process, open); !errors.Is(err, ErrExited) {
		t.Errorf("after its exit: %v", err)
	}
	root := []syscall.SysProcIDMap{{Size: 1}}
	c = start(t, &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS, UidMappings: root, GidMappings: root}, script...)
	if err := f.InMountNamespace(c.Process, open); !errors.Is(err, ErrForeignNamespace) {
		t.Errorf("in a user namespace: %v", err)
	}
}
