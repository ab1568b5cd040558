package agent

import (
	"bytes"
	"context"
	"maps"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

// updateStatusFile brings the status file in the Pod's tree up to date, if it has a tree. A failure
// stops nothing, because no revocation may depend on the file; every reconcile retries it.
//
// Unlike the ready annotation, the file does not wait for pending mounts, nor for kubelet to report a
// container to verify: a process that can read it sees the tree.
func (r *reconciler) updateStatusFile(ctx context.Context) {
	t, uid := &r.state.tree, r.state.ref.UID
	if t.mount == nil || t.mount.Record == nil {
		return
	}
	content := r.fileStatus().Encode()
	if bytes.Equal(content, t.statusFile) {
		return
	}
	device := t.mount.Record.Dev
	err := deadline.DoWithDup(ctx, r.cfg.Budget, localTimeout, r.fs.trees, func(trees *beneath.Dir) error {
		tree, err := trees.Open(uid)
		if err != nil {
			return err
		}
		defer tree.Close()
		if info, err := r.cfg.Table.Stat(tree); err != nil || !info.MountRoot || info.Dev != device {
			return errTreeLost
		}
		return t.writer.writeStatusFile(r.cfg.Table, tree, content)
	}, treeKey(uid))
	if err != nil {
		r.log.Warn("writing the status file", "error", err)
		content = nil
	}
	t.statusFile = content
}

// fileStatus returns the mounts and failures that are known at this point of the reconcile.
func (r *reconciler) fileStatus() statusfile.Status {
	found := problems{}
	maps.Copy(found, r.problems)
	r.addMountProblems(found)
	pending, _ := r.pendingMounts()
	maps.DeleteFunc(found, func(key string, _ problem) bool { return pending[key] != "" })
	st := r.state.buildStatus("", found)
	return statusfile.Status{Mounted: st.Mounted, Failed: st.Failed}
}
