package chain

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
	"github.com/datalayer/node-mounts/internal/node/source/workspace"
)

const (
	// maxChain limits the archives of a chain, because a restore holds all of them open.
	maxChain = 64
	// minObsolete is how many bytes of a chain may be obsolete in any case, so that a small workspace is not saved in full
	// each time.
	minObsolete = 1 << 20
)

// head implements workspace.Head.
type head struct {
	store  *Store
	writer workspace.Writer
	record generations.Record
	// recovered is true if record is one of the writer's recovered changes, and not of the workspace itself.
	recovered bool
	// continuedFrom is the digest of the checkpoint that the writer's successor has continued from. Without changes
	// since then, there is nothing to recover.
	continuedFrom string
}

// Head implements workspace.Store.
func (s *Store) Head(ctx context.Context, w workspace.Writer) (workspace.Head, error) {
	record, err := s.records(ctx, w).Head()
	if err != nil {
		return nil, err
	}
	return head{store: s, writer: w, record: record}, nil
}

func (h head) Number() int64 { return h.record.Number }

func (h head) Checkpoint() workspace.Checkpoint { return checkpointOf(h.record) }

func (h head) IsSuperseded() bool { return h.recovered || h.record.Writer.ID != h.writer.ID }

func (h head) Parent() string {
	if h.record.Incomplete {
		return "" // the comparison then deletes every index, and a full save replaces the missing archive
	}
	return cmp.Or(h.record.LastSave().Digest, h.continuedFrom)
}

func (h head) Recovered(ctx context.Context) (workspace.Head, error) {
	record, err := h.store.recoveredRecords(ctx, h.writer).Head()
	if err != nil {
		return nil, err
	}
	record.Writer = recordedWriter(h.writer)
	record.Base = h.writer.Base
	recovered := head{store: h.store, writer: h.writer, record: record, recovered: true}
	for _, takeover := range h.record.Takeovers {
		if takeover.From.ID == h.writer.ID {
			recovered.continuedFrom = takeover.Save.Digest
		}
	}
	return recovered, nil
}

// records returns where a save on top of h goes. For a superseded writer, that is never the workspace itself.
func (h head) records(ctx context.Context) (generations.Store, error) {
	if h.recovered {
		return h.store.recoveredRecords(ctx, h.writer), nil
	}
	if h.IsSuperseded() {
		return generations.Store{}, generations.ErrConflict
	}
	return h.store.records(ctx, h.writer), nil
}

// needsFullSave reports whether the chain is to be replaced: a restore also reads what is obsolete in it.
func (h head) needsFullSave(changes workspace.Changes) bool {
	if length := len(h.record.Chain); length == 0 || length >= maxChain {
		return true
	}
	return h.record.ChainSize()+changes.Bytes > 2*changes.TotalBytes+minObsolete
}

func (h head) Save(ctx context.Context, from workspace.Layers, o workspace.SaveOptions) (workspace.Head, error) {
	records, err := h.records(ctx)
	if err != nil {
		return nil, err
	}
	options := layer.SaveOptions{
		Header:   layer.Header{Parent: h.record.LastSave().Digest, Base: h.writer.Base, Owner: h.writer.Owner},
		IndexDir: from.IndexDir(), Full: h.needsFullSave(o.Changes), Progress: o.Progress,
	}
	write := h.writeFrozen
	if o.ReadOnly {
		write = h.write
	}
	h.record, err = records.Save(h.record, func(to io.Writer, next *generations.Record) (layer.Result, error) {
		next.Omitted = ""
		options.Omitted = func(path string, why layer.Reason) {
			next.Omitted = fmt.Sprintf("%.100q was omitted because %s", path, why)
		}
		result, err := write(ctx, to, from, options)
		next.Used = from.Used()
		if baseErr := from.CheckBase(); baseErr != nil { // it also explains any other error
			return result, baseErr
		}
		return result, err
	})
	if err != nil {
		return nil, err
	}
	return h, nil
}

// write writes one archive.
func (h head) write(ctx context.Context, to io.Writer, from workspace.Layers, o layer.SaveOptions) (layer.Result, error) {
	return layer.Save(ctx, to, h.store.withListingSlots(from.Stack()), o)
}

// writeFrozen is write for a copy that may have writers. Its spool is on the node's disk. If that is full, it uses the
// store, so that no other Pod can keep the workspace from being saved.
func (h head) writeFrozen(ctx context.Context, to io.Writer, from workspace.Layers, o layer.SaveOptions) (result layer.Result, err error) {
	err = from.WithFreeze(ctx, func(freeze *layer.Freeze, reserve func(int64) error) (err error) {
		onNode := o
		onNode.Freeze, onNode.Reserve = freeze, reserve
		result, err = h.write(ctx, to, from, onNode)
		return err
	})
	if !overlay.IsFull(err) {
		return result, err
	}
	dir, err := h.openDir(ctx)
	if err != nil {
		return layer.Result{}, fmt.Errorf("opening the store for a temporary file: %w", err)
	}
	defer dir.Close()
	// The watchdog of the freeze still limits the pause if the store hangs.
	err = from.WithFreeze(ctx, func(freeze *layer.Freeze, _ func(int64) error) (err error) {
		// The name belongs to generation 0, whose files the next commit deletes.
		freeze.Spool = fmt.Sprintf("/proc/self/fd/%d/0.%s.spool", dir.Fd(), h.writer.ID)
		o.Freeze = freeze
		result, err = h.write(ctx, to, from, o)
		return err
	})
	return result, err
}

func (h head) openDir(ctx context.Context) (*os.File, error) {
	root, err := h.store.dir(ctx, h.writer).OpenRoot()
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.Open(".")
}
