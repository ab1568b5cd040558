package confined

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Isolation runs a process in its own mount, PID and IPC namespaces, so that it sees no other
// processes and none of the directories in Hide. If the kernel supports Landlock, the process can
// also open only the system directories, its own executable, and the paths in Read and Write.
type Isolation struct {
	Hide  []string // directories to cover with an empty tmpfs
	Read  []string // paths that Landlock allows reading and executing
	Write []string // paths that Landlock allows full access to
}

func (iso *Isolation) applyMounts() error {
	for _, dir := range iso.Hide {
		if err := hideDir(dir); err != nil {
			return fmt.Errorf("hide %s: %w", dir, err)
		}
	}
	if err := mountProc(); err != nil {
		return fmt.Errorf("mount a private /proc: %w", err)
	}
	return nil
}

// hideDir mounts an empty tmpfs over dir in this process's mount namespace.
func hideDir(dir string) error {
	target, err := beneath.OpenRoot(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer target.Close()
	_, err = new(mnt.Kernel).NewTree(target)
	return err
}

// mountProc mounts the procfs of this PID namespace over /proc. The node's procfs would expose the
// command line of every process, and the memory of other processes of the same user.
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
