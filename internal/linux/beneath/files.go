package beneath

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path"

	"golang.org/x/sys/unix"
)

// ReplaceFile atomically replaces the entry name of d by a file that everyone can read. It opens no
// existing entry, so it is safe in a directory that a tenant can write to.
func (d *Dir) ReplaceFile(name string, content []byte) error {
	temp := name + ".new" // fixed, so that the next call removes what a killed one has left
	if err := d.Unlink(temp); err != nil {
		temp += rand.Text() // a tenant has made a directory there
	}
	fd, err := unix.Openat(d.fd, temp, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return &fs.PathError{Op: "openat", Path: path.Join(d.path, temp), Err: err}
	}
	file := os.NewFile(uintptr(fd), path.Join(d.path, temp))
	if err := writeAndClose(file, content); err != nil {
		return errors.Join(err, d.Unlink(temp))
	}
	if err := unix.Renameat(d.fd, temp, d.fd, name); err != nil {
		return errors.Join(d.pathError("renameat", name, err), d.Unlink(temp))
	}
	return nil
}

// writeAndClose fills a new file and lets everyone read it. It closes the file even after an error.
func writeAndClose(file *os.File, content []byte) error {
	_, writeErr := file.Write(content)
	chmodErr := file.Chmod(0o644) // overrides the umask
	closeErr := file.Close()
	return errors.Join(writeErr, chmodErr, closeErr)
}

// Touch creates the empty file name in d, unless an entry of that name exists. It opens nothing, so
// it is safe in a directory that a tenant can write to.
func (d *Dir) Touch(name string) error {
	if err := unix.Mknodat(d.fd, name, unix.S_IFREG|0o444, 0); !errors.Is(err, unix.EEXIST) {
		return d.pathError("mknodat", name, err)
	}
	return nil
}

// Unlink removes the entry name of d, which must not be a directory. A missing one is not an error.
func (d *Dir) Unlink(name string) error {
	if err := unix.Unlinkat(d.fd, name, 0); !errors.Is(err, unix.ENOENT) {
		return d.pathError("unlinkat", name, err)
	}
	return nil
}

// pathError describes a failed call on the entry name of d. It returns nil if err is nil.
func (d *Dir) pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path.Join(d.path, name), Err: err}
}
