package delivery

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// helperOwner is the childNote.Owner of all helpers. No mounter adopts or stops them.
const helperOwner = "helper"

// Helper is a second process of ProcessSpec.Executable, which accesses the filesystem as the owner of
// its files. It must exit when the other end of Socket, its file descriptor 3, is closed. Its
// descriptor 4 is the root of a separate mount, so it never makes the Pod's mount busy.
type Helper struct {
	Args   []string
	UID    int
	Socket *os.File
}

// startHelper mounts the filesystem a second time, which needs Linux 5.15, and has the supervisor start the
// helper with the root of that mount.
func (d *Process) startHelper(ctx context.Context, p *process, fs mnt.Filesystem, spec *ProcessSpec) error {
	mount, err := d.Table.Mount(fs, mnt.NoExec)
	if err != nil {
		return fmt.Errorf("mounting the filesystem a second time: %w", err)
	}
	defer mount.Close()
	dir, err := mount.Root()
	if err != nil {
		return fmt.Errorf("opening the root of the second mount: %w", err)
	}
	defer dir.Close()
	fd, err := unix.FcntlInt(uintptr(dir.Fd()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("duplicating the descriptor of that root: %w", err)
	}
	root := os.NewFile(uintptr(fd), "root")
	defer root.Close()
	executable, err := os.Open(spec.Executable)
	if err != nil {
		return err
	}
	defer executable.Close()
	_, _, pidfd, err := d.Supervisor.Start(ctx, supervisor.Start{
		Use: helperOwner + ":" + p.key, Note: childNote{Owner: helperOwner}.encode(), Args: spec.Helper.Args,
		UID: spec.Helper.UID, GID: firstUID, // with another group, the node's processes of that user cannot ptrace it
		Memory: spec.MemoryLimit, Program: executable, Files: []*os.File{spec.Helper.Socket, root},
	})
	if err != nil {
		return err
	}
	return pidfd.Close()
}
