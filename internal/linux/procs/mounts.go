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

// How much is read of a mount table. Any user may have fs.mount-max mounts (100,000) in a
// namespace, each in a line of a MiB, and where they lie on top of each other, the kernel
// goes through all those below for each line: what a tenant makes must not be the agent's
// work. A container has 20 to 200 mounts.
const (
	maxTableBytes = 4 << 20 // bytes
	maxMounts     = 4096
)

// ErrTooLarge is returned where a process has more mounts, or longer descriptions of them,
// than are looked through.
var ErrTooLarge = errors.New("the mount table is too large to look through")

// Mounts returns the mount table as the process sees it: what its root
// directory hides is not in it, and points are as it would name them. Of a gofer it is the
// table that its container would have.
//
// Errors: ErrGone, ErrTooLarge.
func (f *Finder) Mounts(p Process) ([]mnt.Mount, error) {
	ms, err := f.mounts(p)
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
		// It has ended since: a process gives up its namespaces first.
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
	if err == nil && p.Gofer {
		return d.visibleMounts(mounts)
	}
	return mounts, err
}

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
