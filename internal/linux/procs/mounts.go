package procs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Limits on reading a process's mountinfo, so that a tenant cannot make the agent do unlimited
// work. Any user can create fs.mount-max (100,000) mounts in a namespace, each with a line of 1
// MiB, and for stacked mounts the kernel walks the whole stack for every line. A typical container
// has 20 to 200 mounts.
const (
	maxTableBytes = 4 << 20
	maxMounts     = 4096
)

// ErrTooLarge is returned if a process's mountinfo exceeds the limit on size or on the number of
// mounts.
var ErrTooLarge = errors.New("the mount table is too large to inspect")

// Mounts returns the mount table of the process. Mount points are relative to its root directory,
// and mounts outside that root are omitted. For a gofer, it returns only the mounts that the
// gofer's container can reach.
//
// Errors: ErrExited, ErrTooLarge.
func (f *Finder) Mounts(p Process) ([]mnt.Mount, error) {
	ms, err := inspect(f, p.Container, p.PID, func() ([]mnt.Mount, error) { return f.mounts(p) })
	if err != nil {
		return nil, fmt.Errorf("mounts of process %d: %w", p.PID, mapExited(err))
	}
	return ms, nil
}

func (f *Finder) mounts(p Process) ([]mnt.Mount, error) {
	d, err := f.reopen(p)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	file, err := os.Open(d.path("mountinfo"))
	if errors.Is(err, unix.EINVAL) {
		// The process is exiting: it leaves its namespaces before it becomes a zombie.
		err = ErrExited
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	table, err := readTable(file)
	if err != nil {
		return nil, err
	}
	mounts, err := mnt.ParseMountinfo(bytes.NewReader(table))
	if err != nil {
		return nil, err
	}
	if p.Gofer {
		return d.visibleMounts(mounts)
	}
	return mounts, nil
}

// readTable reads a mountinfo file, and stops with ErrTooLarge as soon as it exceeds a limit.
func readTable(file io.Reader) ([]byte, error) {
	var table []byte
	part := make([]byte, 64<<10)
	for mounts := 0; len(table) <= maxTableBytes && mounts <= maxMounts; {
		n, err := file.Read(part)
		table = append(table, part[:n]...)
		mounts += bytes.Count(part[:n], []byte("\n"))
		if err == io.EOF {
			return table, nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, ErrTooLarge
}
