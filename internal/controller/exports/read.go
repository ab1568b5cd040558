package exports

import (
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// read is the state of one request. Server.open fills it in from the top.
type read struct {
	format  export.Format
	options export.Options
	stored  v1alpha1.Checked
	// bases has the head and the base layers.
	bases *checkpoints.Opened
	// relative is like bases, for the workspace in options.SinceWorkspace. It is nil unless that is read.
	relative *checkpoints.Opened
	// content is what to read, and is nil if readsHistory is true. since is nil for the bare base.
	content, since *checkpoints.Opened
	releaseMemory  func()

	// warnings become the Message of result.
	warnings []string
	result   export.Result
}

func (r *read) close() {
	if r.bases != nil {
		r.bases.Close()
	}
	if r.relative != nil {
		r.relative.Close()
	}
	if r.releaseMemory != nil {
		r.releaseMemory()
	}
}

func (r *read) warnf(format string, args ...any) {
	r.warnings = append(r.warnings, fmt.Sprintf(format, args...))
}

// selectContent sets r.content and r.since.
func (r *read) selectContent() error {
	if snapshot, ok := r.stored.(*v1alpha1.MountSnapshot); ok {
		return r.selectSnapshot(snapshot)
	}
	return r.selectCheckpoints(r.stored.(*v1alpha1.Workspace))
}

// selectSnapshot selects the one state of a snapshot. Those who may read it learn nothing of its source's history, not
// even the number or the note of the checkpoint that it was taken of.
func (r *read) selectSnapshot(snapshot *v1alpha1.MountSnapshot) (err error) {
	if r.readsHistory() || r.options.Checkpoint != nil || r.options.Since != nil {
		return errors.New("only a workspace has checkpoints")
	}
	r.content, err = r.bases.Other(0, pack.Digest{})
	if err != nil {
		return err
	}
	if r.content.Checkpoint.Root.String() != snapshot.Status.Digest {
		return errors.New("the store has other content than it was taken with: restore its directory from a backup")
	}
	return nil
}

func (r *read) selectCheckpoints(w *v1alpha1.Workspace) (err error) {
	if !showsURL(w, r.bases.Head.Base) {
		return errors.New("its status does not show the URL of its base yet: repeat the call")
	}
	if r.readsHistory() {
		return nil
	}
	switch {
	case r.since != nil: // of a relative
	case r.options.Since != nil:
		r.since, err = r.find(*r.options.Since)
	case r.bases.Head.IsFork() && !r.readsPath():
		r.since, err = r.start()
	}
	if err != nil {
		return err
	}
	if r.options.Checkpoint != nil {
		r.content, err = r.find(*r.options.Checkpoint)
		return err
	}
	if !r.bases.Head.Newest().Exists() {
		return r.selectUnsaved(w)
	}
	r.content, err = r.bases.Other(0, pack.Digest{})
	if err == nil && r.bases.Head.IsOpen() {
		savedAt := r.content.Checkpoint.SavedAt.Format(time.RFC3339)
		r.warnf("this is the save of %s, and the Pod %s may have later changes", savedAt, r.bases.Head.Writer.Pod)
	}
	return err
}

// readsHistory reports whether the request is for a part of a workspace's record, and so reads no pack.
func (r *read) readsHistory() bool {
	return r.format == export.Checkpoints || r.format == export.Promotion
}

// readsPath reports whether the request is for one file or directory, and so compares nothing.
func (r *read) readsPath() bool {
	return r.format == export.Directory || r.format == export.File || r.format == export.Archive
}

// start returns the checkpoint 0.
func (r *read) start() (*checkpoints.Opened, error) {
	start, err := r.bases.Start()
	if err != nil {
		return nil, access.Problemf(v1alpha1.ReasonCheckpointNotFound,
			"the fork %s does not keep the state that it started from: name a checkpoint that it keeps, or export a snapshot of it", r.stored.GetName())
	}
	return start, nil
}

// selectUnsaved selects the base layers of a workspace that has no checkpoint.
func (r *read) selectUnsaved(w *v1alpha1.Workspace) (err error) {
	head := r.bases.Head
	hasStoredBase := head.Git.Exists() || head.Snapshot.Exists() || head.IsFork()
	// An empty workspace can be listed, but no empty tar or patch may pass for the work that a Pod has not saved.
	readsEmptyBase := r.readsPath() && r.format != export.Archive && r.base().Kind == grant.KindEmpty
	switch {
	case w.Status.SavedAt != nil: // the base must not pass for its content
		return errors.New("it has been saved, but the store has no checkpoint: check its conditions, and repeat the call")
	case !hasStoredBase && !readsEmptyBase:
		return errors.New("it has never been saved: mount it, and run `node-mounts save`")
	case head.IsOpen():
		r.warnf("the workspace has not been saved yet, and the Pod %s may have changes", head.Writer.Pod)
	}
	r.content, err = r.start()
	return err
}

// find returns the checkpoint that a selector names.
func (r *read) find(selector export.Selector) (*checkpoints.Opened, error) {
	if selector.Number == 0 {
		return r.start()
	}
	return checkpointOf(r.bases, selector)
}

func checkpointOf(bases *checkpoints.Opened, selector export.Selector) (*checkpoints.Opened, error) {
	digest, err := pack.ParseDigest(selector.Digest)
	if err != nil {
		return nil, fmt.Errorf("selecting the checkpoint %d: %w", selector.Number, err)
	}
	return bases.Other(selector.Number, digest)
}

// showsURL reports whether the policy was checked against the URL that has served a stored base.
func showsURL(w *v1alpha1.Workspace, stored grant.Base) bool {
	if stored.Kind != grant.KindGit {
		return true
	}
	shown := w.Status.Base
	return shown != nil && shown.Git != nil && shown.Git.URL == stored.Source
}
