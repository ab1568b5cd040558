package layer

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"strings"
)

// ExportFile writes the content of one regular file of the changes or their base snapshot. It verifies the content
// before it writes anything, and follows no symlinks. Damage to other files does not affect it.
//
// Errors: fs.ErrNotExist if they have no such file that their owner could read, as for one that only the base has;
// ErrTooLarge if its holes exceed MaxHoles; ErrDamaged; and those of the chunks and of w.
func ExportFile(ctx context.Context, w io.Writer, c Content, path string) error {
	tables := exportMemory
	l, err := openLayers(ctx, c.Changes, c.Snapshot, &tables)
	if err != nil {
		return err
	}
	key := keyOf(path)
	file, err := l.findReadable(ctx, path)
	switch {
	case err != nil:
		return err
	case file == nil || !file.is(typeFile):
		return fmt.Errorf("the changes have no readable file %s: %w", quote(key), fs.ErrNotExist)
	case file.size == 0:
		return nil
	case file.size-file.stored.data > MaxHoles:
		return fmt.Errorf("%w: %s has more than %d bytes of holes", ErrTooLarge, quote(key), MaxHoles)
	}
	if err := file.content(func(int64, []byte) error { return nil }); err != nil {
		return pathError("read", key, err)
	}
	return pathError("export", key, writeWithHoles(w, file))
}

// findReadable looks a path up as overlayfs does, in both layers. It returns nil if the owner could not read it.
func (l *layers) findReadable(ctx context.Context, path string) (*entry, error) {
	e := l.upper.root
	key, at := "", position{}
	for name := range strings.SplitSeq(path, "/") {
		if invalidName(name) || !e.isDir() || !readable(e, l.upper.header.Owner) {
			return nil, nil
		}
		key = join(key, name)
		var err error
		e, at, err = l.step(ctx, key, at)
		if e == nil || err != nil {
			return nil, err
		}
	}
	if !readable(e, l.upper.header.Owner) {
		return nil, nil
	}
	return e, nil
}

// step returns the entry that the mount has for key, or nil, and its position if it is a directory.
func (l *layers) step(ctx context.Context, key string, parent position) (*entry, position, error) {
	e, err := opener(l.openUpper).lookup(ctx, key)
	if err != nil {
		return nil, parent, err
	}
	if e != nil && !e.isDir() {
		return e, parent, nil
	}
	_, name := split(key)
	covered, err := opener(l.openSnapshot).lookup(ctx, join(parent.snapshot, name))
	if e == nil {
		return covered, parent.step(name, covered), err
	}
	if err != nil { // the file may be in the upper layer, so only a later lookup in the snapshot must fail
		covered = &entry{key: join(parent.snapshot, name), mode: typeDir}
	}
	at, err := parent.enter(ctx, l.openSnapshot, e, covered)
	return e, at, err
}
