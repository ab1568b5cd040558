package simnode

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// dirPrefix is followed by the digits that os.MkdirTemp adds.
	dirPrefix = "node-mounts-"
	// staleAfter is the minimum age of a directory that removeStaleDirs removes. A new directory
	// looks abandoned until it is locked.
	staleAfter = 10 * time.Minute
)

// makeDir creates the node's mount point, or a temporary one if dir is empty. A temporary directory
// is locked while lock is open, because it looks empty from other mount namespaces.
func makeDir(dir string) (path string, created bool, lock *os.File, err error) {
	if dir == "" {
		removeStaleDirs(os.TempDir())
		if dir, err = os.MkdirTemp("", dirPrefix); err != nil {
			return "", false, nil, err
		}
		created = true
		if lock, err = lockDir(dir); err != nil {
			return "", false, nil, errors.Join(err, os.Remove(dir))
		}
	} else if err = os.Mkdir(dir, 0o755); err == nil {
		created = true
	} else if !errors.Is(err, fs.ErrExist) {
		return "", false, nil, err
	}
	// The mount table lists resolved paths.
	if path, err = filepath.Abs(dir); err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	return path, created, lock, err
}

// lockDir takes an flock on dir, which the kernel releases when the process exits.
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, &fs.PathError{Op: "flock", Path: dir, Err: err}
	}
	return f, nil
}

// removeStaleDirs removes the empty directories that killed processes left in temp. It skips locked
// ones: since Linux 3.18, rmdir would detach a running node's mounts in their own namespace. Errors
// are ignored.
func removeStaleDirs(temp string) {
	entries, err := os.ReadDir(temp)
	if err != nil {
		return
	}
	for _, e := range entries {
		digits, ours := strings.CutPrefix(e.Name(), dirPrefix)
		if !ours || digits == "" || strings.Trim(digits, "0123456789") != "" {
			continue
		}
		info, err := e.Info() // does not follow symlinks
		if err != nil || !info.IsDir() || time.Since(info.ModTime()) < staleAfter {
			continue
		}
		if st, ok := info.Sys().(*syscall.Stat_t); !ok || int(st.Uid) != os.Geteuid() {
			continue
		}
		dir := filepath.Join(temp, e.Name())
		lock, err := lockDir(dir)
		if err != nil {
			continue
		}
		_ = unix.Rmdir(dir)
		lock.Close()
	}
}
