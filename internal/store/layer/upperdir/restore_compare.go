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
	equal          func(onDisk *format.Entry, as keptEntry) error
	extra, missing format.Sink
}

// keptEntry is an entry of the disk that stays. It is the zero value for any other.
type keptEntry struct {
	change format.Change // format.Unchanged or format.Skipped
	// These describe a directory that is skipped.
	offset, bytes, diskBytes int64
	hasLinks                 bool
}

func (r *restorer) keptAs(e *format.Entry) keptEntry {
	kept, _ := r.kept.Get(pack.Sum([]byte(e.Key)))
	return kept
}

// compare walks the directory and the tree together. Only the index vouches for the content of a file on the disk.
func (r *restorer) compare(ctx context.Context, report differences) error {
	wanted := r.tree.Entries(ctx)
	if r.OnDamage != nil {
		wanted = r.tree.Scan(ctx, "")
	}
	reportMissingBefore := func(key string) error {
		for wanted.Peek() != nil && wanted.Peek().Key < key {
			e := wanted.Pop()
			if err := errors.Join(r.links.change(uint32(e.Link)), report.missing(e)); err != nil {
				return err
			}
		}
		return wanted.Err
	}

	c := &comparison{upper: newUpper(r.stack), index: r.index, survey: r.survey}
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
			onDisk.Change = min(onDisk.Change, format.Unchanged)
			return errors.Join(r.links.change(onDisk.Indexed.Link), report.extra(onDisk))
		}
		kept, err := r.decideOnKept(c, onDisk, wanted.Pop())
		if err != nil {
			return err
		}
		if kept.change == format.Skipped {
			wanted.Skip(onDisk.Key)
		}
		return report.equal(onDisk, kept)
	})
	if err == nil {
		err = reportMissingBefore(format.Nowhere) // nowhere sorts after every key
	}
	return errors.Join(err, omittedErr)
}

// canStay reports whether an entry of the disk can serve for one of the tree. A directory gets its attributes again in
// any case. The further names of a file stay only if nothing about it changes, because linking them again is right for any
// change of links.
func (r *restorer) canStay(onDisk, wanted *format.Entry) bool {
	switch {
	case onDisk.IsDir(), onDisk.Is(format.TypeWhiteout):
		return wanted.Is(onDisk.Mode & format.TypeMask)
	case onDisk.Change == format.Changed, onDisk.Repeated != wanted.Repeated:
		return false
	case onDisk.Repeated:
		return onDisk.Indexed.Link == uint32(wanted.Link) && !r.links.changes(onDisk.Indexed.Link)
	}
	local := *wanted
	local.Xattrs = slices.Clone(wanted.Xattrs)
	r.localize(&local)
	local.Inode, local.Link = onDisk.Inode, onDisk.Link
	hasSameContent := onDisk.Stored == local.Stored && onDisk.Target == local.Target
	return hasSameContent && stampOf(onDisk) == stampOf(&local) && slices.Equal(onDisk.Xattrs, local.Xattrs)
}

// decideOnKept takes an entry that can stay. It lets the walk skip a directory only if that has the wanted listing.
func (r *restorer) decideOnKept(c *comparison, onDisk, wanted *format.Entry) (keptEntry, error) {
	kept := keptEntry{change: format.Unchanged}
	losesOrigin := hasOwnRecord(onDisk) && !onDisk.Inode.LacksOrigin // which gives all its names a new ctime
	if onDisk.Indexed.Link != uint32(wanted.Link) || losesOrigin {
		return kept, errors.Join(r.links.change(onDisk.Indexed.Link), r.links.change(uint32(wanted.Link)))
	}
	if onDisk.Change != format.Skipped {
		return kept, nil
	}
	span, _ := c.survey.spanOf(onDisk)
	s, err := r.index.subtreeAt(span.end)
	if err != nil || s.Listing != wanted.Stored {
		onDisk.Change = format.Unchanged
		return kept, err
	}
	return keptEntry{format.Skipped, onDisk.Indexed.Offset, s.Bytes, s.DiskBytes, span.hasLinks}, nil
}

// removeDiffering removes the entries that cannot stay, and announces the chunks of the missing ones to their source.
func (r *restorer) removeDiffering(ctx context.Context, chunks pack.Source) error {
	r.kept = table.NewMap[pack.Digest, keptEntry](r.stack.Tables)
	return pack.Prefetch(ctx, chunks, func(want func(pack.Digest)) error {
		checkSize := r.newSizeCheck()
		return r.compare(ctx, differences{
			equal: func(onDisk *format.Entry, as keptEntry) error {
				r.kept.Set(pack.Sum([]byte(onDisk.Key)), as)
				return format.PathError("update", onDisk.Key, r.keep(onDisk))
			},
			extra: func(onDisk *format.Entry) error {
				r.noteChange(onDisk)
				err := r.stack.Upper.RemoveAll(ctx, format.PathOf(onDisk.Key))
				return format.PathError("update", onDisk.Key, format.FileError("remove it", err))
			},
			missing: func(e *format.Entry) error {
				if err := checkSize(e); err != nil {
					return err
				}
				return r.announce(ctx, e, want)
			},
		})
	})
}

// newSizeCheck returns a sink that fails once its entries cannot fit. A few chunks can describe a tree whose walk would take
// years.
func (r *restorer) newSizeCheck() format.Sink {
	const maxOverestimate = 8 // of format.DiskUsage
	room := sizeOfFilesystem(r.stack)
	return func(e *format.Entry) error {
		if room -= format.DiskUsage(e) / maxOverestimate; room < 0 {
			return format.PathError("restore", e.Key, unix.ENOSPC)
		}
		return nil
	}
}

func (r *restorer) noteChange(e *format.Entry) {
	if r.OnChange != nil {
		r.OnChange(format.PathOf(e.Key))
	}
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
	if isOnlyAName(onDisk) || onDisk.Inode.LacksOrigin {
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
