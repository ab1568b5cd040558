// Package chain implements workspace.Store with numbered records (package generations), whose content is a chain of
// archives (package layer): a full one, followed by the changes of each later save. No other package of the agent
// knows how a workspace is stored.
package chain

import (
	"context"
	"path"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/node/source/store"
	"github.com/datalayer/node-mounts/internal/node/source/workspace"
)

// Store implements workspace.Store. It is safe for concurrent use.
type Store struct {
	dirs store.Store
	// listingSlots is layer.Stack.ListingSlots for all workspaces of the node, whose saves can coincide.
	listingSlots *semaphore.Weighted
}

var _ workspace.Store = (*Store)(nil)

// New returns a Store for the workspaces in dirs.
func New(dirs store.Store) *Store {
	return &Store{dirs: dirs, listingSlots: semaphore.NewWeighted(1)}
}

func (s *Store) dir(ctx context.Context, w workspace.Writer) generations.Dir {
	return s.dirs.Dir(ctx, w.Pod, w.Workspace.ID)
}

// records returns the workspace's own records.
func (s *Store) records(ctx context.Context, w workspace.Writer) generations.Store {
	return generations.Store{Files: s.dir(ctx, w)}
}

// recoveredRecords returns the records of what w has saved since it was superseded.
func (s *Store) recoveredRecords(ctx context.Context, w workspace.Writer) generations.Store {
	return generations.Store{Files: s.dir(ctx, w), Recovered: w.ID}
}

func (s *Store) withListingSlots(stack layer.Stack) layer.Stack {
	stack.ListingSlots = s.listingSlots
	return stack
}

func recordedWriter(w workspace.Writer) generations.Writer {
	return generations.Writer{ID: w.ID, Node: w.Node, Pod: w.Pod.Name, PodUID: w.Pod.UID}
}

// checkpointOf returns the content of a record, which its last archive identifies.
func checkpointOf(r generations.Record) workspace.Checkpoint {
	last := r.LastSave()
	if last.Name == "" {
		return workspace.Checkpoint{}
	}
	return workspace.Checkpoint{Checkpoint: grant.Checkpoint{Digest: last.Digest, Bytes: last.Size}, Version: last.Name + "@" + last.Digest}
}

// Compare implements workspace.Store.
func (s *Store) Compare(ctx context.Context, from workspace.Layers, digest string) (workspace.Changes, error) {
	changed, total, err := layer.Changes(ctx, s.withListingSlots(from.Stack()), from.IndexDir(), digest)
	return workspace.Changes{Bytes: changed, TotalBytes: total}, err
}

// Release implements workspace.Store.
func (s *Store) Release(ctx context.Context, w workspace.Writer) error {
	if err := s.records(ctx, w).Release(w.ID); err != nil {
		return err
	}
	return s.recoveredRecords(ctx, w).Release(w.ID)
}

// IsDeleted implements workspace.Store. The proof is the tombstone that the controller leaves beside the directory.
func (s *Store) IsDeleted(ctx context.Context, w workspace.Writer) bool {
	tombstone := path.Base(storedir.Tombstone(w.Pod.Namespace, w.Workspace.ID))
	_, closeFile, err := s.dirs.Dir(ctx, w.Pod, "").Open(tombstone)
	if err != nil {
		return false
	}
	closeFile()
	return true
}
