package sandbox

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file finds the calls for files that a command's permissions would not allow. sandboxd runs as the Pod's user, which
// in a root is not the image's USER, and it replaces a read-only file by renaming another. These checks prevent mistakes.
// They are no boundary, because permissions can change before the call.

// operationVariable names what a call for files does. It is no flag, because a pool's image can be older than the client.
const operationVariable = "NODE_MOUNTS_FILES_OPERATION"

// accessCheck returns an error that matches fs.ErrPermission if this process lacks a permission. sandboxd reports any
// other problem better.
type accessCheck func(path string) error

// checksOf returns one check for each path of an operation. Visiting whole trees is needless if the kernel will apply the
// same permissions to sandboxd.
func checksOf(operation string, visitsTrees bool) []accessCheck {
	readTree, removeTree := mayRead, mayUnlink
	if visitsTrees {
		readTree = forTree(mayRead)
		removeTree = forTree(mayUnlink)
	}
	return map[string][]accessCheck{
		"stat":   {mayStat},
		"read":   {mayRead},
		"write":  {mayWrite},
		"unlink": {mayUnlink},
		"delete": {removeTree},
		"copy":   {readTree, mayWrite},
		"move":   {mayUnlink, mayReplace},
	}[operation]
}

// becomeAndFindDenied makes this process a command of the user in dir. It returns the first of the paths that the command could
// not use for the operation, or "".
func becomeAndFindDenied(operation string, paths []string, dir string, as account) (string, error) {
	checks := checksOf(operation, as.Uid != os.Getuid())
	if len(checks) != len(paths) {
		return "", nil
	}
	dir, err := filepath.EvalSymlinks(dir)
	hasEntered := err == nil && os.Chdir(dir) == nil // the image's WORKDIR may not exist yet
	if err := as.become(); err != nil {
		return "", err
	}
	for i, check := range checks {
		path := paths[i]
		// A command needs no permission for the directories above its own.
		if relative, _ := filepath.Rel(dir, path); hasEntered && filepath.IsLocal(relative) {
			path = relative
		}
		if errors.Is(check(path), fs.ErrPermission) {
			return paths[i], nil
		}
	}
	return "", nil
}

func mayStat(path string) error {
	_, err := os.Lstat(path)
	return err
}

func mayRead(path string) error {
	if info, err := os.Lstat(path); err != nil || info.Mode().Type() == fs.ModeSymlink {
		return err
	}
	return unix.Access(path, unix.R_OK)
}

func mayWrite(path string) error {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return mayCreate(path)
	case err != nil, info.IsDir():
		return err
	case info.Mode().Type() == fs.ModeSymlink:
		return mayUnlink(path)
	}
	return unix.Access(path, unix.W_OK)
}

// mayCreate checks the nearest directory that exists, because sandboxd creates the others.
func mayCreate(path string) error {
	parent := filepath.Dir(path)
	err := unix.Access(parent, unix.W_OK|unix.X_OK)
	if errors.Is(err, fs.ErrNotExist) && parent != path {
		return mayCreate(parent)
	}
	return err
}

func mayReplace(path string) error { return errors.Join(mayCreate(path), mayUnlink(path)) }

func mayUnlink(path string) error {
	file, err := os.Lstat(path)
	if err != nil {
		return err
	}
	parent, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}
	owns := func(info fs.FileInfo) bool {
		return os.Getuid() == 0 || int(info.Sys().(*syscall.Stat_t).Uid) == os.Getuid()
	}
	if parent.Mode()&fs.ModeSticky != 0 && !owns(parent) && !owns(file) {
		return fs.ErrPermission
	}
	return mayCreate(path)
}

// forTree applies a check to a path and to all beneath it.
func forTree(check accessCheck) accessCheck {
	return func(top string) error {
		return filepath.WalkDir(top, func(path string, _ fs.DirEntry, err error) error {
			if err == nil {
				err = check(path)
			}
			if errors.Is(err, fs.ErrPermission) {
				return err
			}
			return nil
		})
	}
}
