package layer

import (
	"bytes"
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Diff reports how the mount differs from Snapshot over Base, sorted by the bytes of the paths. A
// file differs in its type, permissions, content or link target; times and owners do not count. A
// deleted directory is one change, and a renamed one is a deletion and additions.
//
// Diff does not block writers, so it may miss what changes while it runs.
func Diff(ctx context.Context, s Stack, report func(nodeview.Change) error) error {
	var scanner scanner
	upper, err := scanner.scan(ctx, s.Upper)
	if err != nil {
		return err
	}
	m, err := newMerger(s, upper, scanner.used)
	if err != nil {
		return err
	}
	defer m.root.close()
	d := differ{merger: m, upperFD: s.Upper.Fd(), report: report}
	return d.diffDir(ctx, "", m.root.lower(), m.root)
}

type differ struct {
	*merger
	upperFD int
	report  func(nodeview.Change) error
}

func (d *differ) change(kind nodeview.ChangeType, path string) error {
	return d.report(nodeview.Change{Type: kind, Path: []byte(path)})
}

func (d *differ) diffDir(ctx context.Context, path string, before, after directory) error {
	var lower []int
	sameLower := before.lowerPath == after.lowerPath &&
		(before.snapshot == noFD) == (after.snapshot == noFD) && (before.base == noFD) == (after.base == noFD)
	if !sameLower {
		lower = []int{before.snapshot, before.base, after.snapshot, after.base}
	}
	names, release, err := d.names(after.upper, lower...)
	if err != nil {
		return pathError("list", path, err)
	}
	defer release()

	// The directory "a/" sorts after the file "a.txt", so it waits here until its turn.
	var waiting []string
	for len(names) > 0 || len(waiting) > 0 {
		if last := len(waiting) - 1; last >= 0 && (len(names) == 0 || waiting[last]+"/" < names[0]) {
			if err := d.diffSubdir(ctx, join(path, waiting[last]), before, after); err != nil {
				return err
			}
			waiting = waiting[:last]
			continue
		}
		isDir, err := d.diffFile(ctx, join(path, names[0]), before, after)
		if err != nil {
			return err
		}
		if isDir {
			waiting = append(waiting, names[0])
		}
		names = names[1:]
	}
	return nil
}

func (d *differ) lookupBoth(path string, before, after directory) (was, is entry, err error) {
	if err := checkPath(path); err != nil {
		return was, is, err
	}
	_, name := split(path)
	if was, err = d.lookup(before, name); err == nil {
		is, err = d.lookup(after, name)
	}
	return was, is, pathError("stat", path, err)
}

// diffFile compares path on the sides where it is not a directory, and reports whether it is one on
// either side.
func (d *differ) diffFile(ctx context.Context, path string, before, after directory) (isDir bool, err error) {
	if err := context.Cause(ctx); err != nil {
		return false, err
	}
	was, is, err := d.lookupBoth(path, before, after)
	if err != nil {
		return false, err
	}
	switch wasFile, isFile := was.exists() && !was.isDir(), is.exists() && !is.isDir(); {
	case wasFile && isFile:
		var same bool
		if same, err = d.sameFile(ctx, path, was, is); err == nil && !same {
			err = d.change(nodeview.Modified, path)
		}
	case wasFile:
		err = d.change(nodeview.Deleted, path)
	case isFile:
		err = d.change(nodeview.Added, path)
	}
	return was.isDir() || is.isDir(), err
}

// diffSubdir compares path on the sides where it is a directory.
func (d *differ) diffSubdir(ctx context.Context, path string, before, after directory) error {
	was, is, err := d.lookupBoth(path, before, after)
	switch {
	case err != nil:
	case !is.isDir():
		return d.change(nodeview.Deleted, path+"/")
	case !was.isDir():
		err = d.change(nodeview.Added, path+"/")
	case was.mode != is.mode:
		err = d.change(nodeview.Modified, path+"/")
	}
	if err != nil {
		return err
	}
	if before, err = d.open(before, was); err != nil {
		return pathError("open", path, err)
	}
	defer before.close()
	if after, err = d.open(after, is); err != nil {
		return pathError("open", path, err)
	}
	defer after.close()
	return d.diffDir(ctx, path, before, after)
}

func (d *differ) sameFile(ctx context.Context, path string, was, is entry) (bool, error) {
	if was.mode != is.mode || !is.isRegular() {
		return was.mode == is.mode && was.link == is.link, nil
	}
	if was.size != is.size {
		return false, nil
	}
	var st unix.Stat_t
	old, err := openFile(was.dir, was.name, &st)
	if err != nil {
		return false, pathError("open", path, err)
	}
	defer old.close()
	dir, name := is.dir, is.name
	if is.inUpper() {
		dir, name = d.upperFD, path
	}
	current, err := openFile(dir, name, &st)
	if vanished(err) {
		return false, nil
	}
	if err != nil {
		return false, pathError("open", path, err)
	}
	defer current.close()
	same, err := sameContent(ctx, old, current, was.size, d.buf)
	return same, pathError("read", path, err)
}

// sameContent skips the holes that both files have, which may be terabytes.
func sameContent(ctx context.Context, a, b file, size int64, buf []byte) (bool, error) {
	half := len(buf) / 2
	for offset := int64(0); offset < size; offset += int64(half) {
		dataA, errA := a.seek(offset, unix.SEEK_DATA, size)
		dataB, errB := b.seek(offset, unix.SEEK_DATA, size)
		if err := errors.Join(errA, errB, context.Cause(ctx)); err != nil {
			return false, err
		}
		offset = min(dataA, dataB)
		fromA, errA := a.readAt(buf[:half], offset)
		fromB, errB := b.readAt(buf[half:], offset)
		if err := errors.Join(errA, errB); err != nil || !bytes.Equal(fromA, fromB) {
			return false, err
		}
	}
	return true, nil
}
