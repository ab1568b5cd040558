// Package link implements node-mounts-link, which symlinks each of a sandbox's mounts into its home
// folder. It runs in the sandbox as the sandbox's user.
//
// Every sandbox needs a copy, so it is a separate 3 MB binary rather than a subcommand of the 70 MB
// node-mounts.
package link

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// linker maintains the symlinks home/NAME -> mountDir/NAME.
type linker struct{ mountDir, home string }

// watchMounts creates and removes links as mounts appear and disappear. It returns only if the
// mount table cannot be read.
//
// It never lists mountDir: a mount point exists briefly before and after its mount, and accessing a
// mount with dead storage would block. The kernel signals POLLPRI on the mount table at each change
// (proc_pid_mounts(5)).
func (l linker) watchMounts(stderr io.Writer) error {
	// os.Open would register the file with Go's poller, which would consume the events.
	fd, err := unix.Open("/proc/self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open the mount table: %w", err)
	}
	table := os.NewFile(uintptr(fd), "mountinfo")
	defer table.Close()
	for {
		mounted, err := l.mounted(table)
		if err != nil {
			return err
		}
		// Keep running after errors: a full disk may have space at the next change.
		cmdline.Print(stderr, l.update(mounted), cmdline.Hint)
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLPRI}}, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for mounts: %w", err)
		}
	}
}

// mounted returns the entries of mountDir that have a mount at or below them.
func (l linker) mounted(table io.ReadSeeker) (map[string]bool, error) {
	if _, err := table.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	mounts, err := mnt.ParseMountinfo(table)
	names := map[string]bool{}
	for _, m := range mounts {
		if beneath, ok := strings.CutPrefix(m.Point, l.mountDir+"/"); ok {
			name, _, _ := strings.Cut(beneath, "/")
			names[name] = true
		}
	}
	return names, err
}

// update removes stale links, including those restored from a checkpoint, and creates missing ones.
// It leaves other files with the same name alone.
func (l linker) update(mounted map[string]bool) error {
	entries, err := os.ReadDir(l.home)
	if err != nil {
		return err
	}
	var errs []error
	for _, entry := range entries {
		file := filepath.Join(l.home, entry.Name())
		dest, _ := os.Readlink(file) // "" if it is not a symlink
		if dest == filepath.Join(l.mountDir, entry.Name()) && !mounted[entry.Name()] {
			// os.Remove would also remove an empty directory.
			if err := unix.Unlink(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
				errs = append(errs, fmt.Errorf("remove the link %s: %w", file, err))
			}
		}
	}
	for name := range mounted {
		err := os.Symlink(filepath.Join(l.mountDir, name), filepath.Join(l.home, name))
		if err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
