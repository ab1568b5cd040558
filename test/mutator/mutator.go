// Package mutator changes an existing directory tree with random operations. Package fscheck checks file data in an
// empty directory; this package is for overlay filesystems, where the hard cases are renaming, replacing and deleting
// what a lower layer contains.
package mutator

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// Scope selects the operations. Each includes those before it.
type Scope int

const (
	// Create only adds directories, files and symlinks.
	Create Scope = iota
	// Unprivileged also writes, links, renames and deletes. It leaves everything accessible to its owner.
	Unprivileged
	// Privileged also sets any mode, and creates devices, sockets and FIFOs.
	Privileged
)

// Mutator generates operations for the tree at Root. It uses few names, so that they collide.
type Mutator struct {
	*rand.Rand
	Root  string
	Scope Scope
}

// Operation is one or two system calls. Many fail, for example because the name exists.
type Operation struct {
	Description string
	// Apply performs it in the tree at root, which is the Mutator's or a copy.
	Apply func(root string) error
}

// Mutate applies the next operation to Root, and ignores its result.
func (m Mutator) Mutate() { _ = m.Next().Apply(m.Root) }

// Next returns an operation for the current state of Root.
func (m Mutator) Next() Operation {
	old, kind := m.existing(false)
	dir, _ := m.existing(true)
	fresh, content := dir+"/"+m.name(), m.content()
	op := func(name string, apply func(old, fresh string) error) Operation {
		return Operation{fmt.Sprintf("%s (old %q, new %q)", name, old, fresh), func(root string) error { return apply(root+old, root+fresh) }}
	}
	n := m.IntN(20)
	if m.Scope == Create || old == "" {
		n = m.IntN(8)
	}
	switch {
	case n < 4:
		return op("mkdir", func(_, fresh string) error { return os.Mkdir(fresh, 0o755) })
	case n < 7:
		return op("create", func(_, fresh string) error { return create(fresh, content) })
	case n == 7:
		target := []string{"a", "../b", "/missing", strings.Repeat("\xfe", 300)}[m.IntN(4)]
		return op("symlink", func(_, fresh string) error { return os.Symlink(target, fresh) })
	case n == 8 && kind.IsRegular():
		return op("overwrite", func(old, _ string) error { return os.WriteFile(old, content, 0) })
	case n == 9 && (kind.IsRegular() || kind.IsDir()):
		mode := m.mode()
		return op("chmod", func(old, _ string) error { return unix.Chmod(old, mode) })
	case n == 10 && (kind.IsRegular() || kind == fs.ModeSymlink):
		return op("link", os.Link)
	case n == 11:
		return op("remove", func(old, _ string) error { return os.RemoveAll(old) })
	case n == 12 && m.IntN(2) == 0:
		return op("replace with a directory", func(old, _ string) error { return errors.Join(os.RemoveAll(old), os.Mkdir(old, 0o755)) })
	case n == 12:
		return op("replace with a file", func(old, _ string) error { return errors.Join(os.RemoveAll(old), create(old, content)) })
	case n == 13 && m.Scope == Privileged:
		mode := []uint32{unix.S_IFIFO, unix.S_IFSOCK, unix.S_IFCHR}[m.IntN(3)] | 0o600
		return op("mknod", func(old, _ string) error {
			return errors.Join(os.Remove(old), unix.Mknod(old, mode, int(unix.Mkdev(1, 3))))
		})
	case n == 14:
		at := unix.Timespec{Sec: m.Int64N(1<<33) - 1<<30, Nsec: m.Int64N(1e9)}
		return op("utimes", func(old, _ string) error {
			return unix.UtimesNanoAt(unix.AT_FDCWD, old, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW)
		})
	case n == 15:
		fresh, _ = m.existing(false)
		return op("exchange", func(old, other string) error {
			return unix.Renameat2(unix.AT_FDCWD, old, unix.AT_FDCWD, other, unix.RENAME_EXCHANGE)
		})
	case n == 16:
		return op("rename and back", renameAndBack)
	case n == 17:
		fresh = path.Join(path.Dir(old), m.name())
	}
	return op("rename", unix.Rename)
}

func create(name string, content []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

func renameAndBack(old, fresh string) error {
	if err := unix.Rename(old, fresh); err != nil {
		return err
	}
	return unix.Rename(fresh, old)
}

func (m Mutator) name() string {
	names := []string{"a", "b", "c", "a.b"}
	if m.IntN(4) == 0 {
		names = []string{".wh.a", ".wh..wh..opq", ".wh..opq", ".wh.", ".wh..", "\xff\n é=", "a!", strings.Repeat("n", 255)}
	}
	return names[m.IntN(len(names))]
}

func (m Mutator) mode() uint32 {
	if m.Scope == Privileged {
		return []uint32{0o644, 0o755, 0, 0o1777, 0o4755}[m.IntN(5)]
	}
	return []uint32{0o700, 0o755, 0o1777}[m.IntN(3)]
}

// existing returns a random entry, or a random directory, with its type. The path starts with a slash,
// or is "" for the root.
func (m Mutator) existing(wantDir bool) (name string, kind fs.FileMode) {
	kind = fs.ModeDir
	for depth := 0; kind.IsDir() && depth < 4 && (m.IntN(3) > 0 || (depth == 0 && !wantDir)); depth++ {
		entries, _ := os.ReadDir(m.Root + name)
		if len(entries) == 0 {
			break
		}
		if e := entries[m.IntN(len(entries))]; !wantDir || e.IsDir() {
			name, kind = name+"/"+e.Name(), e.Type()
		}
	}
	return name, kind
}

// content often has the same size as another, but different bytes.
func (m Mutator) content() []byte {
	size := []int{0, 1, 1, 1, 512, 5000}[m.IntN(6)]
	if m.IntN(100) == 0 {
		size = 300_000
	}
	return []byte(strings.Repeat("x", size)[min(size, 1):] + "ab"[m.IntN(2):][:min(size, 1)])
}
