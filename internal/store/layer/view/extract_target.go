package view

import (
	"archive/tar"
	"bufio"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// ToTar returns a Target that writes a tar. After an error, that has no end marker.
func ToTar(w io.Writer) Target {
	out := bufio.NewWriterSize(w, format.BufferSize)
	return &tarTarget{out: out, tar: tar.NewWriter(out)}
}

type tarTarget struct {
	out *bufio.Writer
	tar *tar.Writer
}

func (t *tarTarget) writeHeader(e *format.Entry, mode fs.FileMode, h tar.Header) error {
	h.Format = tar.FormatGNU // it allows names that are not UTF-8
	h.Name = e.DisplayPath()
	h.Mode = int64(mode)
	h.ModTime = modTime(e)
	return t.tar.WriteHeader(&h)
}

// addFile reads the file twice, because a member cannot be taken back.
func (t *tarTarget) addFile(e *format.Entry, mode fs.FileMode) error {
	if e.Size == 0 {
		return t.writeHeader(e, mode, tar.Header{Typeflag: tar.TypeReg})
	}
	if err := e.Content(func(int64, []byte) error { return nil }); err != nil {
		return err
	}
	if err := t.writeHeader(e, mode, tar.Header{Typeflag: tar.TypeReg, Size: e.Size}); err != nil {
		return err
	}
	err := format.WriteWithHoles(t.tar, e)
	if errors.Is(err, layer.ErrDamaged) {
		return errors.New("it has become damaged between two reads")
	}
	return err
}

func (t *tarTarget) addDir(e *format.Entry, mode fs.FileMode) error {
	return t.writeHeader(e, mode, tar.Header{Typeflag: tar.TypeDir})
}

func (t *tarTarget) addLink(e *format.Entry, mode fs.FileMode, firstKey string) error {
	return t.writeHeader(e, mode, tar.Header{Typeflag: tar.TypeLink, Linkname: format.PathOf(firstKey)})
}

func (t *tarTarget) addSymlink(e *format.Entry) error {
	if strings.Contains(e.Target, "\x00") {
		return errRefused
	}
	return t.writeHeader(e, fs.ModePerm, tar.Header{Typeflag: tar.TypeSymlink, Linkname: e.Target})
}

func (t *tarTarget) finish() error {
	if err := t.tar.Close(); err != nil {
		return err
	}
	return t.out.Flush()
}

// ToDirectory returns a Target that fills an empty directory, and needs no privileges. It creates every name
// exclusively, so a filesystem that takes two names for one refuses the second. Holes stay holes.
func ToDirectory(root *os.Root) Target { return &dirTarget{root: root, current: root} }

type dirTarget struct {
	root *os.Root
	dirs []dirTime // set last, because each new entry changes the time
	// current is the directory that was used last, and currentKey is its key.
	current    *os.Root
	currentKey string
}

// openParent returns the directory of a key, which is valid until the next call, and the name in it. os.Root makes a
// system call for each name of a path, so starting at the root each time would be quadratic in the depth.
func (t *dirTarget) openParent(key string) (_ *os.Root, name string, _ error) {
	parentKey, name := format.Split(key)
	if !format.IsInside(key, t.currentKey) {
		t.setCurrent(t.root, "")
	}
	if parentKey != t.currentKey {
		parent, err := t.current.OpenRoot(format.PathOf(parentKey[len(t.currentKey):]))
		if err != nil {
			return nil, "", refused(err)
		}
		t.setCurrent(parent, parentKey)
	}
	return t.current, name, nil
}

func (t *dirTarget) setCurrent(dir *os.Root, key string) {
	if t.current != t.root {
		t.current.Close()
	}
	t.current, t.currentKey = dir, key
}

type dirTime struct {
	key     string
	modTime time.Time
}

// refused returns errRefused for an error of creating one name, unless it would also hit all others.
func refused(err error) error {
	for _, general := range []error{nil, syscall.ENOSPC, syscall.EDQUOT, syscall.EIO, syscall.EROFS} {
		if errors.Is(err, general) {
			return format.FileError("create it", err)
		}
	}
	return errRefused
}

func (t *dirTarget) addFile(e *format.Entry, mode fs.FileMode) error {
	dir, name, err := t.openParent(e.Key)
	if err != nil {
		return err
	}
	f, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return refused(err)
	}
	writeErr := writeSparse(f, e)
	_ = f.Chmod(mode) // not every filesystem has modes
	closeErr := format.FileError("write it", f.Close())
	if writeErr == nil && closeErr == nil {
		_ = dir.Chtimes(name, time.Time{}, modTime(e)) // or times
		return nil
	}
	if err := dir.Remove(name); err != nil {
		return format.FileError("remove the incomplete file", err)
	}
	if writeErr != nil {
		return writeErr
	}
	return closeErr
}

func writeSparse(f *os.File, e *format.Entry) error {
	if e.Size == 0 {
		return nil
	}
	if hasHoles := e.Stored.Data < e.Size; hasHoles {
		if err := f.Truncate(e.Size); err != nil {
			return refused(err)
		}
	}
	return e.Content(func(offset int64, data []byte) error {
		_, err := f.WriteAt(data, offset)
		return format.FileError("write it", err)
	})
}

func (t *dirTarget) addDir(e *format.Entry, mode fs.FileMode) error {
	dir, name, err := t.openParent(e.Key)
	if err != nil {
		return err
	}
	if err := dir.Mkdir(name, mode); err != nil {
		return refused(err)
	}
	_ = dir.Chmod(name, mode) // against the umask
	t.dirs = append(t.dirs, dirTime{e.Key, modTime(e)})
	return nil
}

func (t *dirTarget) addLink(e *format.Entry, _ fs.FileMode, firstKey string) error {
	return refused(t.root.Link(format.PathOf(firstKey), format.PathOf(e.Key)))
}

func (t *dirTarget) addSymlink(e *format.Entry) error {
	dir, name, err := t.openParent(e.Key)
	if err != nil {
		return err
	}
	return refused(dir.Symlink(e.Target, name))
}

func (t *dirTarget) finish() error {
	for _, d := range t.dirs {
		if dir, name, err := t.openParent(d.key); err == nil {
			_ = dir.Chtimes(name, time.Time{}, d.modTime)
		}
	}
	t.setCurrent(t.root, "")
	return nil
}
