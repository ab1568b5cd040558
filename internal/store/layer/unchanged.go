package layer

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Unchanged stores the tree of a copy that has no changes, without mounting it. Its root has the attributes of the base
// snapshot's, unless that is nil. Otherwise it belongs to the owner of any mount, and everyone may read it, as on any base
// but an image.
//
// Errors: ErrDamaged, and those of the snapshot's chunks and of to.
func Unchanged(ctx context.Context, to pack.Sink, base grant.Base, snapshot *Tree) (Result, error) {
	header := Header{Base: base}
	root := entry{mode: typeDir | 0o755, seconds: time.Now().Unix()}
	if snapshot != nil {
		below, err := openTree(ctx, *snapshot)
		if err != nil {
			return Result{}, err
		}
		header.Owner = below.header.Owner
		root = *below.root
		root.xattrs = root.xattrsWithout(xattrImpure)
	}
	tree := newTreeWriter(to, header, table.Space{})
	if err := tree.add(ctx, &root); err != nil {
		return Result{}, err
	}
	return tree.finish(ctx)
}
