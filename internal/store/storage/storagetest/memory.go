// Package storagetest provides an in-memory volume and bucket, fault injection, and the conformance tests that every
// implementation of storage.Storage must pass.
package storagetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Memory implements storage.Storage. Like a directory, it lists partial files. The zero value is empty.
type Memory struct {
	mu       sync.Mutex // guards the fields below
	files    map[string]memoryFile
	partials int // how many there have been
	changes  int
}

type memoryFile struct {
	content []byte
	modTime time.Time
}

var _ storage.Storage = (*Memory)(nil)

// Files returns a copy of all files, by name.
func (m *Memory) Files() map[string][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	files := map[string][]byte{}
	for name, f := range m.files {
		files[name] = bytes.Clone(f.content)
	}
	return files
}

// Bytes returns the size of all files whose names start with prefix, partial ones included.
func (m *Memory) Bytes(prefix string) (total int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, f := range m.files {
		if strings.HasPrefix(name, prefix) {
			total += int64(len(f.content))
		}
	}
	return total
}

// Set creates or replaces a file, as damage or the restore of a backup does.
func (m *Memory) Set(name string, content []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.setLocked(name, bytes.Clone(content))
}

func (m *Memory) setLocked(name string, content []byte) {
	if m.files == nil {
		m.files = map[string]memoryFile{}
	}
	m.changes++ // so that no two files have the same time, although a test's clock may not advance
	m.files[name] = memoryFile{content: content, modTime: time.Now().Add(time.Duration(m.changes))}
}

// Create implements storage.Storage.
func (m *Memory) Create(ctx context.Context, name string) (storage.Writer, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.partials++
	partial := fmt.Sprintf("%s.%d%s", name, m.partials, storage.PartialSuffix)
	m.setLocked(partial, nil)
	return &memoryWriter{memory: m, name: name, partial: partial}, nil
}

// ReadAt implements storage.Storage.
func (m *Memory) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if err := context.Cause(ctx); err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	f, exists := m.files[name]
	if !exists {
		return 0, &fs.PathError{Op: "read", Path: name, Err: fs.ErrNotExist}
	}
	n := copy(p, f.content[min(offset, int64(len(f.content))):])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// List implements storage.Storage.
func (m *Memory) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	return m.ListPrefix(ctx, dir, "")
}

// ListPrefix implements storage.Storage.
func (m *Memory) ListPrefix(ctx context.Context, dir, namePrefix string) ([]storage.Entry, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	prefix := strings.TrimPrefix(dir+"/", "./")
	entries := map[string]storage.Entry{}
	for name, f := range m.files {
		rest, isBeneath := strings.CutPrefix(name, prefix)
		first, _, isDir := strings.Cut(rest, "/")
		switch {
		case !isBeneath || !strings.HasPrefix(first, namePrefix):
		case isDir:
			entries[first] = storage.Entry{Name: first, IsDir: true}
		default:
			entries[first] = storage.Entry{Name: first, Size: int64(len(f.content)), ModTime: f.modTime}
		}
	}
	return slices.SortedFunc(maps.Values(entries), byName), nil
}

// ListAll implements storage.Storage.
func (m *Memory) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	prefix := strings.TrimPrefix(dir+"/", "./")
	var files []storage.Entry
	for name, f := range m.files {
		if rest, isBeneath := strings.CutPrefix(name, prefix); isBeneath {
			files = append(files, storage.Entry{Name: rest, Size: int64(len(f.content)), ModTime: f.modTime})
		}
	}
	slices.SortFunc(files, byName)
	return files, nil
}

func byName(a, b storage.Entry) int { return strings.Compare(a.Name, b.Name) }

// Copy implements storage.Storage.
func (m *Memory) Copy(ctx context.Context, from, to string) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return m.link(from, to)
}

func (m *Memory) link(from, to string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	f, exists := m.files[from]
	if !exists {
		return &fs.PathError{Op: "link", Path: from, Err: fs.ErrNotExist}
	}
	if _, isTaken := m.files[to]; isTaken {
		return &fs.PathError{Op: "link", Path: to, Err: fs.ErrExist}
	}
	m.files[to] = f
	return nil
}

// Delete implements storage.Storage.
func (m *Memory) Delete(ctx context.Context, name string) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	m.remove(name)
	return nil
}

func (m *Memory) remove(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, name)
}

type memoryWriter struct {
	memory        *Memory
	name, partial string
}

func (w *memoryWriter) Write(p []byte) (int, error) {
	m := w.memory
	m.mu.Lock()
	defer m.mu.Unlock()
	if f, exists := m.files[w.partial]; exists { // otherwise Commit fails
		m.setLocked(w.partial, append(f.content, p...))
	}
	return len(p), nil
}

func (w *memoryWriter) Commit() error {
	defer w.Abort()
	return w.memory.link(w.partial, w.name)
}

func (w *memoryWriter) Abort() { w.memory.remove(w.partial) }
