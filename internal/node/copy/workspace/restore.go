package workspace

import (
	"context"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// partlyUpdated is the version of a kept image that equals no checkpoint.
const partlyUpdated = "partly updated"

// fill gives a new copy the offered checkpoint, and mounts it.
func (w *workspace) fill(ctx context.Context, draft Draft, offer *stored.Offer) (err error) {
	m, wanted := w.manager, offer.Checkpoint().Digest
	timing.Enter(ctx, timing.Attach)
	if wanted != "" && wanted == draft.Version() {
		w.imageVersion = "" // an image that cannot be mounted must not return
		err = draft.Mount(ctx)
		m.count(&m.counts.Resumes, err)
		return err
	}
	endTurn, err := w.waitForPod(ctx)
	if err != nil {
		return err
	}
	defer endTurn()
	if wanted == "" {
		w.imageVersion = ""
		err = draft.Initialize(ctx)
		m.count(&m.counts.Restores, err)
		return err
	}
	defer w.changeStatus(func(s *Status) { s.Progress = grant.Progress{} })
	content := offer.Content(w.reportProgress(grant.Progress{Restoring: true}))
	defer content.Close()
	err = w.restore(ctx, draft, content, draft.Version() != "")
	w.imageVersion = ""
	if err != nil && draft.Version() != "" { // it may have the only intact files, and the next update completes it
		w.imageVersion = partlyUpdated
	}
	if err != nil {
		return err
	}
	timing.Enter(ctx, timing.Attach)
	return draft.Mount(ctx)
}

// restore is the one way in which a copy gets a checkpoint. If its image holds another one, it changes only the files that
// differ. Otherwise, or if the image has no room for that or is damaged, it writes into a new one.
func (w *workspace) restore(ctx context.Context, draft Draft, content *stored.Content, holdsCheckpoint bool) error {
	m := w.manager
	timing.Enter(ctx, timing.Restore)
	if holdsCheckpoint {
		err := draft.Update(ctx, content.Write)
		if err == nil || ctx.Err() != nil || stored.IsOfStore(err) {
			m.count(&m.counts.Updates, err)
			return err
		}
		m.cfg.Log.Info("restoring a workspace that cannot be updated in place", "pod", w.pod, "workspace", w.currentKey().Workspace, "error", err)
	}
	err := draft.Replace(ctx, content.Write)
	m.count(&m.counts.Restores, err)
	return err
}

// countOpen counts an open by what the node had of the offered files. kept is Draft.Version.
func (m *Manager) countOpen(offer *stored.Offer, kept string, hadPacks bool) {
	wanted := offer.Checkpoint().Digest
	m.mu.Lock()
	defer m.mu.Unlock()
	switch found := &m.counts.Found; {
	case wanted == "" && !offer.Record().IsFork(): // there are no files yet
	case kept != "" && kept == wanted:
		found.Copy++
	case kept != "":
		found.OutdatedCopy++
	case hadPacks:
		found.Packs++
	default:
		found.Nothing++
	}
}
