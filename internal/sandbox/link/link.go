// Package link is node-mounts-link, which shows the folders that are mounted into a
// sandbox in its home folder. It runs in the sandbox, as the sandbox's user.
//
// Each sandbox has a copy of it. So it is a program of 3 MB, and no command of
// node-mounts, which has 70.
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

// linker are those of one home folder: home/NAME leads to folders/NAME.
type linker struct{ mountDir, home string }

// watchMounts makes and removes links as folders come and go. It ends when it cannot know
// of them any more.
//
// It reads the mount table and never looks into the folders. A folder is there before
// something is mounted on it, and for a moment after; one whose storage is dead would
// not answer. The kernel wakes a reader of the table at each change
// (proc_pid_mounts(5)).
func (l linker) watchMounts(stderr io.Writer) error {
	// Not os.Open: Go would wait for the file's events too, and each comes only once.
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
		// A full disk may have room at the next change.
		cmdline.Print(stderr, l.update(mounted), cmdline.Hint)
		if _, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLPRI}}, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for mounts: %w", err)
		}
	}
}

// mounted are the names in folders at which, or beneath which, something is mounted.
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

// update removes links to what is not mounted any more, also those that a checkpoint
// brought back, and makes those that are missing. What else has such a name stays.
func (l linker) update(mounted map[string]bool) error {
	entries, err := os.ReadDir(l.home)
	if err != nil {
		return err
	}
	var errs []error
	for _, entry := range entries {
		file := filepath.Join(l.home, entry.Name())
		dest, _ := os.Readlink(file) // "" where it is no link
		if dest == filepath.Join(l.mountDir, entry.Name()) && !mounted[entry.Name()] {
			// Not os.Remove, which removes empty folders too.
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
