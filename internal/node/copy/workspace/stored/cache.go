package stored

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// CacheChecker replaces a Pod's UID in the calls that check the node's caches, so that they share one Pod's limit on a hung
// store.
const CacheChecker = "caches"

// CacheChecks returns a check for each directory with cached packs, except for those of these writers, who read their
// heads in any case.
func (s *Store) CacheChecks(except []Writer) (checks []func(context.Context) error) {
	for _, dir := range s.dirs.Cache().Directories() {
		if !slices.ContainsFunc(except, func(w Writer) bool { return w.directory() == dir }) {
			checks = append(checks, func(ctx context.Context) error { return s.checkCached(ctx, dir) })
		}
	}
	return checks
}

func (w Writer) directory() store.Directory {
	return store.Directory{Namespace: w.Pod.Namespace, ID: w.Workspace.ID}
}

// checkCached deletes the cached packs of a directory that its head no longer lists. A purge leaves none, and a drop of
// history replaces all that have a dropped chunk.
func (s *Store) checkCached(ctx context.Context, dir store.Directory) error {
	head, err := s.dirs.Series(plan.Ref{Namespace: dir.Namespace, UID: CacheChecker}, records.KindWorkspace, dir.ID).Head(ctx)
	isGone := errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist)
	if err != nil && !isGone {
		return err
	}
	s.dirs.Cache().Retain(dir, head.AllPacks())
	return nil
}

// trimCache deletes the cached packs of a workspace that its head no longer lists. A running save would lose its new ones.
func (s *Store) trimCache(w Writer, head records.Record) {
	s.dirs.Cache().Retain(w.directory(), head.AllPacks())
}

// UseCached reports whether the node has cached packs of the workspace or of its parent, and keeps those for longer. The
// forks of one parent would otherwise displace it.
func (h Head) UseCached() bool {
	cache := h.store.dirs.Cache()
	hasParent := cache.Use(store.Directory{Namespace: h.writer.Pod.Namespace, ID: h.record.Object.Parent.ID})
	return cache.Use(h.writer.directory()) || hasParent
}
