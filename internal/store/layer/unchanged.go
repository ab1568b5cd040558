package layer

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Unchanged stores the tree of a copy without changes, without mounting it. Its root gets the attributes of the root of
// lower, which is a fork's pinned checkpoint or else the base snapshot. If lower is nil, the root belongs to the owner of
// any mount, and everyone may read it, as on any base but an image.
//
// Errors: ErrDamaged, and those of the chunks and of to.
func Unchanged(ctx context.Context, to pack.Sink, base grant.Base, lower *Tree) (Result, error) {
	header := Header{Base: base}
	root := format.Entry{Mode: format.TypeDir | 0o755, Seconds: time.Now().Unix()}
	if lower != nil {
		below, err := format.Open(ctx, *lower)
		if err != nil {
			return Result{}, err
		}
		header.Owner = below.Header.Owner
		root = *below.Root
		root.Xattrs = root.XattrsWithout(format.XattrImpure)
	}
	tree := format.NewWriter(to, header, table.Space{})
	if err := tree.Add(ctx, &root); err != nil {
		return Result{}, err
	}
	return tree.Finish(ctx)
}
