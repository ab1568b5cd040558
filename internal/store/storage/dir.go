package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
)

// The modes keep the store from other Pods that mount the shared volume.
const dirMode, fileMode = 0o700, 0o600

// Dir implements Storage in a directory, which may be on NFS. No name or symlink leads outside it.
type Dir struct {
	// OpenRoot opens the directory. It is called for each operation, so the volume may be mounted again meanwhile. If it
	// returns fs.ErrNotExist, the storage is empty and no file can be created.
	OpenRoot func() (*os.Root, error)
	// Do, unless it is nil, runs each call that can hang, and may abandon it.
	Do func(ctx context.Context, call func() error) error
	// RequireLinks refuses to create files on a filesystem without hard links, such as SMB. Only link(2) is exclusive
	// among several nodes, so whoever takes a workspace's lock sets it.
	RequireLinks bool
}

var _ Storage = Dir{}

// Local returns the storage in a directory of this machine, without timeouts.
func Local(dir string) Dir {
	return Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }}
}

// do runs a call that can hang through d.Do. The result travels by a channel, because an abandoned call still returns.
func do[T any](ctx context.Context, d Dir, call func() (T, error)) (none T, _ error) {
	result := make(chan T, 1)
	err := d.run(ctx, func() error {
		value, err := call()
		result <- value
		return err
	})
	if err != nil {
		return none, err
	}
	return <-result, nil
}

// run makes a call that can hang, through d.Do if that is set. It reports ENOSPC and EDQUOT as ErrFull.
func (d Dir) run(ctx context.Context, call func() error) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	var err error
	if d.Do == nil {
		err = call()
	} else {
		err = d.Do(ctx, call)
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return ErrFull
	}
	return err
}

// inRoot opens the directory and passes it to call. Both can hang, so they run through d.Do.
func inRoot[T any](ctx context.Context, d Dir, call func(*os.Root) (T, error)) (T, error) {
	return do(ctx, d, func() (none T, _ error) {
		root, err := d.OpenRoot()
		if err != nil {
			return none, err
		}
		defer root.Close()
		return call(root)
	})
}

// change opens the directory, and passes it to a call that returns only an error.
func (d Dir) change(ctx context.Context, call func(*os.Root) error) error {
	_, err := inRoot(ctx, d, func(root *os.Root) (struct{}, error) { return struct{}{}, call(root) })
	return err
}

// ifStale turns ESTALE, which NFS returns for a file that another client has deleted, into fs.ErrNotExist.
func ifStale(err error) error {
	if errors.Is(err, syscall.ESTALE) {
		return fmt.Errorf("%w: %w", fs.ErrNotExist, err)
	}
	return err
}

// openToRead does not block if the file is a FIFO.
func openToRead(root *os.Root, name string) (*os.File, error) {
	return root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
}

// ReadAt implements Storage.
func (d Dir) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	n, err := inRoot(ctx, d, func(root *os.Root) (int, error) {
		f, err := openToRead(root, name)
		if err != nil {
			return 0, ifStale(err)
		}
		defer f.Close()
		n, err := f.ReadAt(p, offset)
		if errors.Is(err, io.EOF) {
			return n, nil
		}
		return n, ifStale(err)
	})
	if err == nil && n < len(p) {
		return n, io.EOF
	}
	return n, err
}

// List implements Storage. It leaves out what is neither a regular file nor a directory.
func (d Dir) List(ctx context.Context, dir string) ([]Entry, error) {
	return d.ListPrefix(ctx, dir, "")
}

// ListPrefix implements Storage.
func (d Dir) ListPrefix(ctx context.Context, dir, prefix string) ([]Entry, error) {
	entries, err := inRoot(ctx, d, func(root *os.Root) ([]Entry, error) { return list(root, dir, prefix) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// ListAll implements Storage.
func (d Dir) ListAll(ctx context.Context, dir string) ([]Entry, error) {
	files, err := inRoot(ctx, d, func(root *os.Root) ([]Entry, error) { return listAll(root, dir) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	slices.SortFunc(files, byName)
	return files, err
}

func listAll(root *os.Root, dir string) ([]Entry, error) {
	entries, err := list(root, dir, "")
	if err != nil {
		return nil, err
	}
	var files []Entry
	for _, entry := range entries {
		if !entry.IsDir {
			files = append(files, entry)
			continue
		}
		beneath, err := listAll(root, path.Join(dir, entry.Name))
		if wasDeleted := errors.Is(ifStale(err), fs.ErrNotExist); err != nil && !wasDeleted {
			return nil, err
		}
		for _, file := range beneath {
			file.Name = path.Join(entry.Name, file.Name)
			files = append(files, file)
		}
	}
	return files, nil
}

func byName(a, b Entry) int { return strings.Compare(a.Name, b.Name) }

func list(root *os.Root, name, prefix string) ([]Entry, error) {
	dir, err := openCurrentDir(root, name)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := readNames(dir, prefix)
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for _, found := range names {
		if found.IsDir() {
			entries = append(entries, Entry{Name: found.Name(), IsDir: true})
			continue
		}
		info, err := dir.Lstat(found.Name())
		switch {
		case errors.Is(ifStale(err), fs.ErrNotExist): // it was deleted meanwhile
		case err != nil:
			return nil, err
		case info.Mode().IsRegular():
			entries = append(entries, Entry{Name: found.Name(), Size: info.Size(), ModTime: info.ModTime()})
		}
	}
	slices.SortFunc(entries, byName)
	return entries, nil
}

// readNames returns the names in a directory that start with prefix, and their types.
func readNames(dir *os.Root, prefix string) ([]fs.DirEntry, error) {
	const batchSize = 1024
	file, err := openForNames(dir)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var matches []fs.DirEntry
	for {
		batch, err := file.ReadDir(batchSize)
		if errors.Is(err, io.EOF) {
			return matches, nil
		}
		if err != nil {
			return nil, err
		}
		for _, entry := range batch {
			if strings.HasPrefix(entry.Name(), prefix) {
				matches = append(matches, entry)
			}
		}
	}
}

// openCurrentDir opens a directory, whose listing is then up to date. NFS caches a listing, and that a name is missing,
// until it sees new attributes of the directory.
func openCurrentDir(root *os.Root, name string) (*os.Root, error) {
	dir, err := root.OpenRoot(name)
	if errors.Is(err, fs.ErrNotExist) && name != "." {
		parent, parentErr := openCurrentDir(root, path.Dir(name))
		if parentErr != nil {
			return nil, parentErr
		}
		defer parent.Close()
		dir, err = parent.OpenRoot(path.Base(name))
	}
	if err != nil {
		return nil, err
	}
	if self, err := dir.Open("."); err == nil { // the caller's own open reports an error
		refreshAttributes(self)
		self.Close()
	}
	return dir, nil
}

// Delete implements Storage. It does not sync, because whatever is deleted is already obsolete.
func (d Dir) Delete(ctx context.Context, name string) error {
	err := d.change(ctx, func(root *os.Root) error { return ifStale(root.Remove(name)) })
	hasFiles := errors.Is(err, syscall.ENOTEMPTY)
	if hasFiles || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Copy implements Storage with a hard link, where that is possible.
func (d Dir) Copy(ctx context.Context, from, to string) error {
	err := d.change(ctx, func(root *os.Root) error {
		if err := makeParents(root, to); err != nil {
			return err
		}
		if err := root.Link(from, to); err != nil && !isSameFile(root, from, to, err) {
			return ifStale(err)
		}
		return syncDir(root, path.Dir(to))
	})
	hasMostLinks := errors.Is(err, syscall.EMLINK)
	isOtherFilesystem := errors.Is(err, syscall.EXDEV) // also returned for another project quota
	if lacksLinks(err) || hasMostLinks || isOtherFilesystem {
		return CopyBetween(ctx, d, from, d, to)
	}
	return err
}

// CopyBetween creates a file with the content of one in another storage. Errors: those of Storage.Copy.
func CopyBetween(ctx context.Context, source Storage, from string, target Storage, to string) error {
	w, err := target.Create(ctx, to)
	if err != nil {
		return err
	}
	defer w.Abort()
	buffer := make([]byte, 1<<20)
	for offset := int64(0); ; {
		n, readErr := source.ReadAt(ctx, from, buffer, offset)
		if readErr != nil && !errors.Is(readErr, io.EOF) {
			return readErr
		}
		if _, err := w.Write(buffer[:n]); err != nil {
			return err
		}
		if readErr != nil {
			return w.Commit()
		}
		offset += int64(n)
	}
}

func lacksLinks(err error) bool {
	return errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported)
}

// isSameFile reports whether a link that has failed with linkErr exists all the same. NFS repeats a request whose
// response was lost, and the repetition fails although the link is ours.
func isSameFile(root *os.Root, a, b string, linkErr error) bool {
	if lacksLinks(linkErr) {
		return false
	}
	first, errA := root.Lstat(a)
	second, errB := root.Lstat(b)
	return errA == nil && errB == nil && os.SameFile(first, second)
}

// makeParents durably creates the directories that a file is in.
func makeParents(root *os.Root, name string) error {
	dir := path.Dir(name)
	if _, err := root.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if dir == "." {
		return fs.ErrNotExist // the root has been deleted
	}
	if err := makeParents(root, dir); err != nil {
		return err
	}
	if err := root.Mkdir(dir, dirMode); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(root, path.Dir(dir))
}
