//go:build linux

package upperdir

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// differences receives the results of restorer.compare, in the order of their keys.
type differences struct {
	// equal gets an entry of the disk that can stay, extra one that cannot, and missing one of the tree that must be created.
	equal, extra, missing format.Sink
}

// compare walks the directory and the tree together. Only the index vouches for the content of a file on the disk.
func (r *restorer) compare(ctx context.Context, report differences) error {
	wanted := r.tree.Entries(ctx)
	if r.OnDamage != nil {
		wanted = r.tree.Scan(ctx, "")
	}
	reportMissingBefore := func(key string) error {
		for wanted.Peek() != nil && wanted.Peek().Key < key {
			if err := report.missing(wanted.Pop()); err != nil {
				return err
			}
		}
		return wanted.Err
	}

	c := &comparison{upper: newUpper(r.stack), index: openNewestIndex(r.IndexDir, r.stack.Tables)}
	defer c.index.close()
	var omittedErr error
	c.upper.omitted = func(path string, why layer.Reason) {
		if why == layer.PathTooLong && omittedErr == nil { // the walk has no entry for it
			omittedErr = report.extra(&format.Entry{Key: format.KeyOf(path)})
		}
	}
	err := c.run(ctx, func(onDisk *format.Entry) error {
		if err := reportMissingBefore(onDisk.Key); err != nil {
			return err
		}
		if !wanted.NextIs(onDisk.Key) || !r.canStay(onDisk, wanted.Peek()) {
			return report.extra(onDisk)
		}
		wanted.Pop()
		return report.equal(onDisk)
	})
	if err == nil {
		err = reportMissingBefore(format.Nowhere) // nowhere sorts after every key
	}
	return errors.Join(err, omittedErr)
}

// canStay reports whether an entry of the disk can serve for one of the tree. A directory gets its attributes again in
// any case. The further names of a file never stay, because linking them again is cheap, and right for any change of links.
func (r *restorer) canStay(onDisk, wanted *format.Entry) bool {
	switch {
	case onDisk.IsDir(), onDisk.Is(format.TypeWhiteout):
		return wanted.Is(onDisk.Mode & format.TypeMask)
	case onDisk.Change == format.Changed, onDisk.Repeated, wanted.Repeated:
		return false
	}
	local := *wanted
	local.Xattrs = slices.Clone(wanted.Xattrs)
	r.localize(&local)
	local.Inode, local.Link = onDisk.Inode, onDisk.Link
	hasSameContent := onDisk.Stored == local.Stored && onDisk.Target == local.Target
	return hasSameContent && stampOf(onDisk) == stampOf(&local) && slices.Equal(onDisk.Xattrs, local.Xattrs)
}

// removeDiffering removes the entries that cannot stay, and announces the chunks of the missing ones to their source.
func (r *restorer) removeDiffering(ctx context.Context, chunks pack.Source) error {
	r.kept = table.NewMap[pack.Digest, struct{}](r.stack.Tables)
	return pack.Prefetch(ctx, chunks, func(want func(pack.Digest)) error {
		const maxOverestimate = 8 // of format.DiskUsage
		room := sizeOfFilesystem(r.stack)
		return r.compare(ctx, differences{
			equal: func(onDisk *format.Entry) error {
				r.kept.Set(pack.Sum([]byte(onDisk.Key)), struct{}{})
				return format.PathError("update", onDisk.Key, r.keep(onDisk))
			},
			extra: func(onDisk *format.Entry) error {
				err := r.stack.Upper.RemoveAll(ctx, format.PathOf(onDisk.Key))
				return format.PathError("update", onDisk.Key, format.FileError("remove it", err))
			},
			missing: func(e *format.Entry) error {
				// A few chunks can describe a tree whose walk would take years.
				if room -= format.DiskUsage(e) / maxOverestimate; room < 0 {
					return format.PathError("restore", e.Key, unix.ENOSPC)
				}
				return r.announce(ctx, e, want)
			},
		})
	})
}

// announce passes the chunks of a file to want. It leaves damage to the read of that file.
func (r *restorer) announce(ctx context.Context, e *format.Entry, want func(pack.Digest)) error {
	err := r.eachExtent(ctx, e, func(x format.Extent) { want(x.Digest) })
	if errors.Is(err, layer.ErrDamaged) {
		return nil
	}
	return err
}

func (r *restorer) eachExtent(ctx context.Context, e *format.Entry, visit func(format.Extent)) error {
	if !e.HasContent() {
		return nil
	}
	err := r.tree.Extents(ctx, e, func(x format.Extent) error {
		visit(x)
		return nil
	})
	return format.PathError("read", e.Key, err)
}

// keep makes an entry that stays like one that has just been created.
func (r *restorer) keep(onDisk *format.Entry) error {
	if onDisk.Is(format.TypeWhiteout) || onDisk.Inode.LacksOrigin {
		return nil
	}
	if onDisk.IsDir() { // its new entries would inherit a default ACL
		fd, err := openat(r.stack.Upper.Fd(), format.PathOf(onDisk.Key), unix.O_PATH|unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return clearXattrs(fd)
	}
	// Overlayfs gives a file the inode number of the lower one that it was copied from. That one may become visible again.
	err := unix.Lremovexattr(procPath(onDisk.Inode.Dir, onDisk.Name()), format.XattrOrigin)
	if errors.Is(err, unix.ENODATA) {
		return nil
	}
	return err
}

// CheckRestore reads all chunks that [Restore] would read for the tree to, and those that it needs to return to present,
// which is the content of the directory. So its caller can find damage before it changes anything, and removes no file
// that is intact only on the disk. It changes nothing, and ignores o.OnDamage.
//
// Errors: ErrDamaged, and those of the chunks and the disk.
func CheckRestore(ctx context.Context, present pack.Digest, to layer.Tree, s Stack, o RestoreOptions) error {
	o.OnDamage = nil
	tree, err := format.Open(ctx, to)
	if err != nil {
		return err
	}
	undo, err := format.Open(ctx, layer.Tree{Chunks: to.Chunks, Root: present})
	if err != nil {
		return err
	}
	r := &restorer{RestoreOptions: o, stack: s, tree: tree, owner: format.NewOwnerMap(tree.Header, o.Owner)}
	needed := table.NewDense[format.Extent](s.Tables)
	var count uint64
	err = pack.Prefetch(ctx, to.Chunks, func(want func(pack.Digest)) error {
		return r.eachChanging(ctx, undo, func(e *format.Entry) error {
			return r.eachExtent(ctx, e, func(x format.Extent) {
				want(x.Digest)
				needed.Set(count, x)
				count++
			})
		})
	})
	var buf []byte
	for i := uint64(0); i < count && err == nil; i++ {
		buf, err = tree.ReadExtent(ctx, needed.Get(i), buf)
	}
	return err
}

// eachChanging visits the entries of the tree that a restore would create, and those of present that it would remove. It
// reads all listings of both.
func (r *restorer) eachChanging(ctx context.Context, present *format.Reader, visit format.Sink) error {
	saved := present.Entries(ctx)
	skipUntil := func(key string) {
		for saved.Peek() != nil && saved.Peek().Key < key {
			saved.Pop()
		}
	}
	err := r.compare(ctx, differences{
		equal:   func(*format.Entry) error { return nil },
		missing: visit,
		extra: func(onDisk *format.Entry) error {
			if skipUntil(onDisk.Key); !saved.NextIs(onDisk.Key) {
				return saved.Err
			}
			return visit(saved.Pop())
		},
	})
	if err != nil {
		return err
	}
	skipUntil(format.Nowhere)
	return saved.Err
}
