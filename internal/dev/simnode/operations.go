package simnode

import (
	"errors"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

// Handle identifies an open file or a mapping in a container.
type Handle int

// ReadFile reads a whole file.
func (c *Container) ReadFile(path string) ([]byte, error) {
	resp, err := c.do(request{Op: opRead, Path: path})
	return resp.Data, err
}

// WriteFile creates or replaces a file in the container.
func (c *Container) WriteFile(path string, data []byte, perm fs.FileMode) error {
	_, err := c.do(request{Op: opWrite, Path: path, Data: data, Mode: uint32(perm)})
	return err
}

// ReadDir lists the names in a directory, sorted. It omits the agent's own files, which every prepared
// volume has.
func (c *Container) ReadDir(path string) ([]string, error) {
	resp, err := c.do(request{Op: opReadDir, Path: path})
	return slices.DeleteFunc(resp.Names, func(name string) bool { return name == statusfile.Name || name == statusfile.CoveredName }), err
}

// Stat describes a file in the container. It follows symlinks.
func (c *Container) Stat(path string) (FileInfo, error) {
	resp, err := c.do(request{Op: opStat, Path: path})
	if err != nil || resp.Info == nil {
		return FileInfo{}, err
	}
	return *resp.Info, nil
}

// Chmod changes a file's mode.
func (c *Container) Chmod(path string, mode fs.FileMode) error {
	_, err := c.do(request{Op: opChmod, Path: path, Mode: uint32(mode)})
	return err
}

// Symlink creates name as a symlink to target.
func (c *Container) Symlink(target, name string) error {
	_, err := c.do(request{Op: opSymlink, Path: target, To: name})
	return err
}

// Mkdir creates one directory.
func (c *Container) Mkdir(path string, perm fs.FileMode) error {
	_, err := c.do(request{Op: opMkdir, Path: path, Mode: uint32(perm)})
	return err
}

// Remove removes a file or an empty directory.
func (c *Container) Remove(path string) error {
	_, err := c.do(request{Op: opRemove, Path: path})
	return err
}

// OpenDevice opens a device node read-write and closes it. It fails with unix.EACCES on a nodev
// mount.
func (c *Container) OpenDevice(path string) error {
	_, err := c.do(request{Op: opDevice, Path: path})
	return err
}

// Exec runs the executable at argv[0] and waits for it. exit is its exit code, or 128 plus the
// signal that killed it. output is its combined stdout and stderr. err is set if it could not be
// started, such as unix.EACCES on a noexec mount.
//
// A copy of the running binary prints its IDs, such as "uid=1000 euid=0 gid=100 egid=100". With the
// setuid bit, that shows whether the mount honors setuid.
func (c *Container) Exec(argv ...string) (exit int, output string, err error) {
	if len(argv) == 0 {
		return 0, "", c.shared.errorf(errors.New("exec without a program"))
	}
	resp, err := c.do(request{Op: opPrepare, Argv: argv})
	if err != nil {
		return 0, "", err
	}
	if _, err := c.shared.bindCgroupFileInner(resp.N); err != nil {
		return 0, "", c.shared.errorf(err)
	}
	resp, err = c.do(request{Op: opExec, Argv: argv, Handle: resp.N})
	return resp.N, resp.Text, err
}

// Hold opens a file or directory, read-write if allowed, and keeps it open.
func (c *Container) Hold(path string) (Handle, error) {
	resp, err := c.do(request{Op: opHold, Path: path})
	return Handle(resp.N), err
}

// Mmap maps a non-empty file and closes it, so that only the mapping references it.
func (c *Container) Mmap(path string) (Handle, error) {
	resp, err := c.do(request{Op: opMap, Path: path})
	return Handle(resp.N), err
}

// HeldRead returns the whole content of the file or mapping h.
func (c *Container) HeldRead(h Handle) ([]byte, error) {
	resp, err := c.do(request{Op: opHeldRead, Handle: int(h)})
	return resp.Data, err
}

// HeldWrite writes data at offset 0 of the open file h.
func (c *Container) HeldWrite(h Handle, data []byte) error {
	_, err := c.do(request{Op: opHeldWrite, Handle: int(h), Data: data})
	return err
}

// Drop closes or unmaps h.
func (c *Container) Drop(h Handle) error {
	_, err := c.do(request{Op: opDrop, Handle: int(h)})
	return err
}

// Chdir changes the working directory of this view's process.
func (c *Container) Chdir(path string) error {
	_, err := c.do(request{Op: opChdir, Path: path})
	return err
}

// Mount mounts a new filesystem of a type that needs no device ("tmpfs").
func (c *Container) Mount(fstype, path string) error {
	_, err := c.do(request{Op: opMount, Path: path, To: fstype})
	return err
}

// BindMount bind-mounts src on dst, non-recursively.
func (c *Container) BindMount(src, dst string) error {
	_, err := c.do(request{Op: opBind, Path: src, To: dst})
	return err
}

// RemountWritable clears the read-only flag of the mount at path, and keeps its other flags.
func (c *Container) RemountWritable(path string) error {
	_, err := c.do(request{Op: opRemount, Path: path})
	return err
}

// Unmount unmounts the topmost mount at path, without MNT_DETACH.
func (c *Container) Unmount(path string) error {
	_, err := c.do(request{Op: opUnmount, Path: path})
	return err
}
