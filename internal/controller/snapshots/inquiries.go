package snapshots

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	storefiles "github.com/datalayer/node-mounts/internal/store/storage"
)

// inquiryLifetime is how long the files of an inquiry stay although no workspace of this cluster has their writer. They
// may belong to another cluster, which would have to ask again.
const inquiryLifetime = time.Hour

// ask returns the state of an inquiry, which it creates if necessary. A failure counts as no reply, and the next poll
// tries again: a full store must not keep the controller from reporting on a workspace.
func (st *store) ask(ctx context.Context, q inquiry.Inquiry) inquiry.State {
	state, err := inquiry.Ask(ctx, st.inquiries(), q)
	if err != nil {
		log.FromContext(ctx).Error(err, "asking an agent for a copy", "writer", q.Writer)
	}
	return state
}

// inquiries returns the whole store, for calls on inquiry.Dir.
func (st *store) inquiries() storefiles.Storage {
	files := storefiles.Local(st.root)
	files.Do = func(ctx context.Context, call func() error) error { return st.call(ctx, inquiry.Dir, call) }
	return files
}

// collectInquiries removes the old inquiries about writers that no longer have a workspace.
func (r *shared) collectInquiries(ctx context.Context) error {
	var workspaces v1alpha1.WorkspaceList
	if err := r.cache.List(ctx, &workspaces, client.UnsafeDisableDeepCopy); err != nil {
		return fmt.Errorf("listing the workspaces: %w", err)
	}
	isWriter := map[string]bool{}
	for i := range workspaces.Items {
		if writer := workspaces.Items[i].Status.Writer; writer != "" {
			isWriter[writer] = true
		}
	}
	err := r.store.do(ctx, inquiry.Dir, func(root *os.Root) error {
		entries, err := readDir(root, inquiry.Dir)
		errs := []error{err}
		for _, entry := range entries {
			q, _, _ := inquiry.Parse(entry.Name())
			info, err := entry.Info()
			isOld := err == nil && r.clock.Since(info.ModTime()) > inquiryLifetime
			if isOld && !isWriter[q.Writer] {
				errs = append(errs, root.RemoveAll(path.Join(inquiry.Dir, entry.Name())))
			}
		}
		return errors.Join(errs...)
	})
	if err != nil {
		return fmt.Errorf("removing old inquiries: %w", err)
	}
	return nil
}
