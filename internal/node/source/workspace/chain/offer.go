package chain

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/store"
	"github.com/datalayer/node-mounts/internal/node/source/workspace"
)

// offer implements workspace.Offer.
type offer struct {
	store  *Store
	writer workspace.Writer
	// record is the one that gives the writer the workspace. Lock commits it.
	record generations.Record
	loss   grant.Loss
}

// Offer implements workspace.Store.
func (s *Store) Offer(ctx context.Context, w workspace.Writer, o workspace.OpenOptions) (workspace.Offer, error) {
	newest, err := s.records(ctx, w).Head()
	if err != nil {
		return nil, err
	}
	next, ok := newest.OpenFor(recordedWriter(w), o.Takeover)
	if !ok {
		return nil, &workspace.LockedError{WriterID: newest.Writer.ID, Node: newest.Writer.Node, Pod: newest.Writer.Pod}
	}
	return &offer{store: s, writer: w, record: next, loss: next.Loss(o.MinRecord)}, nil
}

func (o *offer) Checkpoint() workspace.Checkpoint { return checkpointOf(o.record) }

func (o *offer) Base() grant.Base { return o.record.Base }

func (o *offer) Loss() grant.Loss { return o.loss }

func (o *offer) Lock(ctx context.Context, base grant.Base) (int64, error) {
	next := o.record
	next.Base = base
	committed, err := o.store.records(ctx, o.writer).Commit(next)
	if err != nil {
		return 0, err
	}
	o.record = committed
	return committed.Number, nil
}

func (o *offer) MarkResumed(ctx context.Context) (int64, error) {
	marked, err := o.store.records(ctx, o.writer).MarkResumed(o.record)
	return marked.Number, err
}

func (o *offer) Content(progress func(read, total int64)) overlay.Content {
	return content{offer: o, progress: progress}
}

// content implements overlay.Content for the chain of an offer.
type content struct {
	*offer
	progress func(read, total int64)
}

func (c content) Write(ctx context.Context, upper *beneath.Dir) error {
	records := c.store.records(ctx, c.writer)
	err := c.restore(ctx, records, upper)
	if errors.Is(err, layer.ErrDamaged) {
		return errors.Join(store.ErrDamaged, explainDamage(records, c.record, err))
	}
	if err != nil {
		return fmt.Errorf("restoring the workspace: %w", err)
	}
	return nil
}

func (c content) restore(ctx context.Context, records generations.Store, upper *beneath.Dir) error {
	archives, closeArchives, err := records.OpenChain(c.record.Chain)
	defer closeArchives()
	if err != nil {
		return err
	}
	_, err = layer.Restore(ctx, archives, upper, layer.RestoreOptions{Owner: c.writer.Owner, SetID: true, Progress: c.progress})
	return err
}

func (c content) Index(ctx context.Context, upper *beneath.Dir, dir string) {
	stack := c.store.withListingSlots(layer.Stack{Upper: upper})
	_ = layer.WriteIndex(ctx, stack, dir, c.record.LastSave().Digest) // without it, the next save is full
}

// explainDamage names the first damaged archive of a record, and what the user can continue from.
func explainDamage(records generations.Store, r generations.Record, cause error) error {
	i := slices.IndexFunc(r.Chain, func(a generations.Archive) bool { return isDamaged(records.Files, a) })
	if i < 0 {
		return &grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: fmt.Sprintf("the workspace cannot be restored: %v", cause)}
	}
	intact := "the bare base"
	if save := r.Before(i).LastSave(); save.Name != "" {
		intact = "the save of " + save.SavedAt.Format(time.RFC3339)
	}
	return &grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: fmt.Sprintf("the workspace's file %s on the shared volume is damaged or missing: "+
		"restore it from a backup, or set the takeover %[1]s to lose all changes since %s", r.Chain[i].Name, intact)}
}

// isDamaged reports whether an archive is missing or has another digest. One that cannot be read may be intact.
func isDamaged(files generations.Files, a generations.Archive) bool {
	file, closeFile, err := files.Open(a.Name)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	defer closeFile()
	digest := sha256.New()
	if _, err := io.CopyBuffer(digest, io.NewSectionReader(file, 0, file.Size), make([]byte, 1<<20)); err != nil {
		return false
	}
	return fmt.Sprintf("sha256:%x", digest.Sum(nil)) != a.Digest
}
