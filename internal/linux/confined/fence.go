package confined

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Isolation hides what a program need not see, in namespaces of its own. It sees no process
// but its own. Where the kernel has Landlock, it also opens nothing but the system's
// folders, its own file, Read and Write.
type Isolation struct {
	Hide  []string // folders that are empty for it
	Read  []string // Landlock: what it may read and execute
	Write []string // Landlock: where it may write
}

func (f *Isolation) applyMounts() error {
	for _, dir := range f.Hide {
		if err := hideDir(dir); err != nil {
			return fmt.Errorf("cover %s: %w", dir, err)
		}
	}
	if err := mountProc(); err != nil {
		return fmt.Errorf("cover the processes: %w", err)
	}
	return nil
}

// hideDir puts an empty filesystem over a folder, in this process's mount namespace.
func hideDir(dir string) error {
	// /var/run is a symbolic link on most systems.
	real, err := filepath.EvalSymlinks(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	target, err := beneath.OpenRoot(real)
	if err != nil {
		return err
	}
	defer target.Close()
	_, err = new(mnt.Kernel).NewTree(target)
	return err
}

// mountProc puts the processes of this pid namespace over those of the node: their
// arguments are everybody's to read, and of another program of the same user the memory
// too.
func mountProc() error {
	table := new(mnt.Kernel)
	procfs, err := table.Mount(mnt.Filesystem{Type: "proc", Source: "proc"}, mnt.NoExec)
	if err != nil {
		return err
	}
	defer procfs.Close()
	target, err := beneath.OpenRoot("/proc")
	if err != nil {
		return err
	}
	defer target.Close()
	_, err = table.Attach(procfs, target)
	return err
}
