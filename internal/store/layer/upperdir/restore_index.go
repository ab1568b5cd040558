//go:build linux

package upperdir

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// errNotRestored means that an upper directory differs from the tree that it was restored from.
var errNotRestored = errors.New("the restore has left something out")

// writeIndex replaces the indexes by that of the tree that has just been restored. It reads no file's data. Without an
// index, the next save reads every file, so it ignores errors. It writes none if the restore has left something out.
func (r *restorer) writeIndex(ctx context.Context, root pack.Digest) {
	defer awaitTick(time.Now())
	openIndex(r.IndexDir, pack.Digest{}, r.stack.Tables).close() // this removes the indexes of earlier content
	if r.hasLeftOut {
		return
	}
	if err := r.tryIndex(ctx, root, true); errors.Is(err, format.ErrLinksChanged) {
		_ = r.tryIndex(ctx, root, false)
	}
}

// tryIndex takes each entry's attributes from the disk, where its owner may be another, and its stored form from the tree.
// It encodes the listings as a save would. The next save may reuse only those that turn out to be the tree's.
func (r *restorer) tryIndex(ctx context.Context, root pack.Digest, maySkip bool) error {
	w := newIndexWriter(r.IndexDir, nodeLimitsOf(r.stack).index, &reservation{})
	defer w.close()
	b := newBuilder(format.NewWriter(digester{}, r.tree.Header, r.stack.Tables), w, r.index)
	listings := map[string]format.Ref{} // of the open directories
	b.isStored = func(key string, s format.Subtree) bool {
		defer delete(listings, key)
		return s.Listing == listings[key]
	}
	saved := r.tree.Entries(ctx)
	upper := newUpper(r.stack)
	err := upper.walk(ctx, func(e *format.Entry) error {
		was := saved.Pop()
		if was == nil || !isRestoredFrom(e, was) {
			return errNotRestored
		}
		if err := adoptStoredForm(upper, e, was); err != nil {
			return err
		}
		if e.IsDir() {
			listings[e.Key] = was.Stored
		}
		if kept := r.keptAs(e); maySkip && kept.change == format.Skipped {
			e.Change, e.Indexed.Offset = format.Skipped, kept.offset
			saved.Skip(e.Key)
			if err := upper.skip(r.index, e, kept.hasLinks); err != nil {
				return err
			}
		}
		return b.add(ctx, e)
	})
	if err != nil {
		return err
	}
	if saved.Peek() != nil || saved.Err != nil {
		return errNotRestored
	}
	if _, err := b.tree.Finish(ctx); err != nil {
		return err
	}
	return w.commit(root)
}

// adoptStoredForm completes an entry of the disk that was restored from was.
func adoptStoredForm(upper *directory, e, was *format.Entry) error {
	e.Covers, e.Same = was.Covers, was.Same
	e.Inode.LacksOrigin = !e.IsDir()
	if e.HasContent() {
		e.Stored = was.Stored
	}
	if len(was.Xattrs) == 0 && was.Target == "" {
		return nil
	}
	return upper.load(e)
}

// isRestoredFrom reports whether an entry of the disk is what a restore creates for one of a tree.
func isRestoredFrom(e, was *format.Entry) bool {
	if e.Key != was.Key || e.Repeated != was.Repeated {
		return false
	}
	if was.Repeated { // the tree records the attributes only at the first name
		return true
	}
	isMerged := e.Xattr(format.XattrOpaque) == ""
	wasMerged := was.Xattr(format.XattrOpaque) == ""
	return e.Is(was.Mode&format.TypeMask) && e.Size == was.Size && isMerged == wasMerged
}

// digester is a pack.Sink that stores nothing.
type digester struct{}

func (digester) Has(pack.Digest) bool { return false }

func (digester) Put(_ context.Context, data []byte) (pack.Digest, error) { return pack.Sum(data), nil }
