package checkpointstest

import (
	"context"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// History is the content of a workspace on a Git base. Files are given by their paths.
type History struct {
	URL, Commit string
	// Git is the files of the base. If it is nil, the base is not stored.
	Git   map[string]string
	Turns []Turn
}

// Turn is one checkpoint.
type Turn struct {
	Note string
	// Files are all that differ from the base, and not only those that the turn has changed.
	Files map[string]string
}

// Save replaces the content of a series that exists, and returns its new head. It ignores the lock.
func (h History) Save(ctx context.Context, series records.Series) (records.Record, error) {
	head, err := series.Head(ctx)
	if err != nil {
		return head, err
	}
	base := grant.Base{Kind: grant.KindGit, Source: h.URL, Revision: h.Commit}
	var git records.Layer
	if h.Git != nil {
		result, packs, err := saveTree(ctx, series, head, tree{upper: h.Git, base: base})
		if err != nil {
			return head, err
		}
		git = records.Layer{Root: result.Root, Packs: packs}
	}
	head, err = series.Update(ctx, func(r *records.Record) error {
		r.Base = base
		r.Git = git
		r.Checkpoints = nil
		return nil
	})
	if err != nil {
		return head, err
	}
	for _, turn := range h.Turns {
		result, packs, err := saveTree(ctx, series, head, tree{upper: turn.Files, lower: h.Git, base: base})
		if err != nil {
			return head, err
		}
		head, err = series.Update(ctx, func(r *records.Record) error {
			r.Packs = append(r.Packs, packs...)
			r.AddCheckpoint(records.Checkpoint{Root: result.Root, SavedAt: time.Now(), Note: turn.Note, Added: pack.TotalSize(packs)})
			return nil
		})
		if err != nil {
			return head, err
		}
	}
	return head, nil
}
