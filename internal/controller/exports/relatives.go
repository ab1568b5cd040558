package exports

import (
	"context"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/export"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// openRelative sets read.since to a checkpoint of another workspace: the parent's pinned checkpoint, or any checkpoint of
// another fork of it. The pinned checkpoint and the fork's own start stay readable after their workspaces are deleted.
func (s *Server) openRelative(ctx context.Context, o *v1alpha1.MountExport, read *read) (err error) {
	name, since, head := read.options.SinceWorkspace, *read.options.Since, read.bases.Head
	unrelated := access.Problemf(v1alpha1.ReasonCheckpointNotFound,
		"the workspace %s does not descend from %.253s: name one of its own checkpoints, or one of a workspace that it was forked from", read.stored.GetName(), name)
	parent := head.Object.Parent.CheckpointRef
	w, isWorkspace := read.stored.(*v1alpha1.Workspace)
	switch {
	case !isWorkspace || !head.IsFork():
		return unrelated
	case selects(name, since, head.Object.Origin.Fork):
		read.since, err = read.start()
		return err
	case name == parent.Name && w.Spec.UserID() != o.Spec.UserID(): // it has what the fork's origin had deleted
		return unrelated
	case selects(name, since, parent):
		read.since = read.bases
		return nil
	case name == parent.Name: // view.Compare needs equal base layers
		return access.Problemf(v1alpha1.ReasonCheckpointNotFound,
			"a fork can be compared with %s only at the checkpoint %d, which was forked: get the earlier changes from that workspace", name, parent.Checkpoint)
	}
	ofRelative := o.DeepCopy()
	ofRelative.Spec.WorkspaceName = name
	stored, err := s.authorize(ctx, ofRelative)
	if err != nil {
		return err
	}
	if read.relative, err = checkpoints.OpenBases(ctx, checkpoints.Ref{Series: s.seriesOf(stored)}); err != nil {
		return err
	}
	if read.relative.Head.Object.Parent.CheckpointRef != parent {
		return unrelated
	}
	read.since, err = checkpointOf(read.relative, since)
	return err
}

func selects(workspace string, selector export.Selector, ref records.CheckpointRef) bool {
	if selector.Digest != "" {
		return workspace == ref.Name && selector.Digest == ref.Root.String()
	}
	return workspace == ref.Name && selector.Number == ref.Checkpoint
}
