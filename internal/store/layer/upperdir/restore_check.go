//go:build linux

package upperdir

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// CheckRestore reads all chunks that [Restore] would read for the tree to, and those that it needs to return to present,
// which is the content of the directory. So its caller can find damage before it changes anything, and removes no file
// that is intact only on the disk. It changes nothing, and ignores o.OnDamage.
//
// Errors: ErrDamaged, and those of the chunks and the disk.
func CheckRestore(ctx context.Context, present pack.Digest, to layer.Tree, s Stack, o RestoreOptions) error {
	o.OnDamage = nil
	_, err := orWalking(s, func(s Stack) (struct{}, error) { return struct{}{}, checkRestore(ctx, present, to, s, o) })
	return err
}

func checkRestore(ctx context.Context, present pack.Digest, to layer.Tree, s Stack, o RestoreOptions) error {
	r, err := newRestorer(ctx, to, s, o)
	if err != nil {
		return err
	}
	defer r.index.close()
	undo, err := format.Open(ctx, layer.Tree{Chunks: to.Chunks, Root: present})
	if err != nil {
		return err
	}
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
		buf, err = r.tree.ReadExtent(ctx, needed.Get(i), buf)
	}
	return err
}

// eachChanging visits the entries of the tree that a restore would create, and those of present that it would remove. It
// reads the listings of both in each directory that is not skipped, because the way back needs those of present.
func (r *restorer) eachChanging(ctx context.Context, present *format.Reader, visit format.Sink) error {
	saved := present.Entries(ctx)
	take := func(key string) *format.Entry {
		for saved.Peek() != nil && saved.Peek().Key < key {
			saved.Pop()
		}
		if !saved.NextIs(key) {
			return nil
		}
		return saved.Pop()
	}
	err := r.compare(ctx, differences{
		equal: func(onDisk *format.Entry, as keptEntry) error {
			if take(onDisk.Key) != nil && as.change == format.Skipped {
				saved.Skip(onDisk.Key)
			}
			return saved.Err
		},
		missing: visit,
		extra: func(onDisk *format.Entry) error {
			if e := take(onDisk.Key); e != nil {
				return visit(e)
			}
			return saved.Err
		},
	})
	if err != nil {
		return err
	}
	take(format.Nowhere) // nowhere sorts after every key
	return saved.Err
}
