package layer

import (
	"context"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Footprint is what a tree takes as the upper directory of a copy, on ext4 with blocks of 4 KiB. Unlike
// Header.DiskBytes, which is up to a quarter higher for small files, it is a close estimate and no upper bound.
type Footprint struct{ Bytes, Inodes int64 }

// Measure returns the footprint of the tree that [Merge] would store. It reads no file data. slots is as there.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the chunks.
func Measure(ctx context.Context, c Content, slots *semaphore.Weighted) (Footprint, error) {
	return withTables(ctx, slots, func(tables *format.Budget) (Footprint, error) {
		l, err := format.OpenLayers(ctx, c, tables)
		if err != nil {
			return Footprint{}, err
		}
		m := meter{tables: tables, xattrBlocks: map[pack.Digest]bool{}}
		err = l.Flattened(ctx, nil, m.add)
		return m.total, err
	})
}

// meter adds up the footprints of entries.
type meter struct {
	total  Footprint
	tables *format.Budget
	// xattrBlocks holds the digest of each list of extended attributes that takes a block. Equal lists share one.
	xattrBlocks map[pack.Digest]bool
}

func (m *meter) add(e *format.Entry) error {
	const (
		// The blocks of a directory may be half empty.
		nameFactor, nameOverhead = 2, 12
		// This much of a symlink's target, and this many extents, fit into an inode.
		inlineTarget, inlineExtents = 59, 4
	)
	m.total.Bytes += int64(nameFactor * (nameOverhead + len(e.Name())))
	if sharesInode := e.Repeated || e.Is(format.TypeWhiteout); sharesInode {
		return nil
	}
	m.total.Inodes++
	data := e.Stored.Blocks * format.DiskBlock
	m.total.Bytes += data
	mayHaveManyExtents := data < e.Size && e.Stored.Blocks > inlineExtents
	if e.IsDir() || len(e.Target) > inlineTarget || mayHaveManyExtents {
		m.total.Bytes += format.DiskBlock
	}
	return m.addXattrs(e.Xattrs)
}

func (m *meter) addXattrs(xattrs []format.Xattr) error {
	const roomInInode, overhead = 88, 20
	bytes := 0
	for _, x := range xattrs {
		bytes += overhead + len(x.Name) + len(x.Value)
	}
	if bytes <= roomInInode {
		return nil
	}
	digest := pack.Sum(format.AppendXattrs(nil, xattrs))
	if m.xattrBlocks[digest] {
		return nil
	}
	m.xattrBlocks[digest] = true
	m.total.Bytes += format.DiskBlock
	return m.tables.Add(len(digest))
}
