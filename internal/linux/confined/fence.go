package confined

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Fence hides what a program need not see, in namespaces of its own. It sees no process
// but its own. Where the kernel has Landlock, it also opens nothing but the system's
// folders, its own file, Read and Write.
type Fence struct {
	Hide  []string // folders that are empty for it
	Read  []string // Landlock: what it may read and execute
	Write []string // Landlock: where it may write
}

func (f *Fence) cover() error {
	for _, dir := range f.Hide {
		if err := hide(dir); err != nil {
			return fmt.Errorf("cover %s: %w", dir, err)
		}
	}
	if err := hideProcesses(); err != nil {
		return fmt.Errorf("cover the processes: %w", err)
	}
	return nil
}

// hide puts an empty filesystem over a folder, in this process's mount namespace.
func hide(dir string) error {
	// /var/run is a symbolic link on most systems.
	real, err := filepath.EvalSymlinks(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	on, err := beneath.OpenRoot(real)
	if err != nil {
		return err
	}
	defer on.Close()
	_, err = new(mnt.Kernel).NewTree(on)
	return err
}

// hideProcesses puts the processes of this pid namespace over those of the node: their
// arguments are everybody's to read, and of another program of the same user the memory
// too.
func hideProcesses() error {
	table := new(mnt.Kernel)
	own, err := table.Mount(mnt.Filesystem{Type: "proc", Source: "proc"}, mnt.NoExec)
	if err != nil {
		return err
	}
	defer own.Close()
	on, err := beneath.OpenRoot("/proc")
	if err != nil {
		return err
	}
	defer on.Close()
	_, err = table.Attach(own, on)
	return err
}
