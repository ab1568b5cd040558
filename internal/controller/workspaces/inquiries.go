package workspaces

import (
	"context"
	"errors"
	"path"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
)

// inquiryLifetime is how long the files of an inquiry stay although its writer holds no lock in this cluster. They may
// belong to another cluster, which would need to ask again. It exceeds the time between two listings of an agent.
const inquiryLifetime = time.Hour

// logFailedInquiry logs an error of reading or creating an inquiry, unless that is nil. A failure counts as no reply, and
// the next poll tries again: a full store must not keep the controller from reporting on a workspace.
func logFailedInquiry(ctx context.Context, q inquiry.Inquiry, err error) {
	if err != nil {
		log.FromContext(ctx).Error(err, "asking an agent for a copy", "writer", q.Writer)
	}
}

// cleanInquiriesPeriodically returns when ctx is canceled. Its first interval gives the informers time to list the writers.
func (r *reconciler) cleanInquiriesPeriodically(ctx context.Context) {
	_ = wait.PollUntilContextCancel(ctx, retention.SweepInterval, false, func(ctx context.Context) (bool, error) {
		if err := r.deleteOldInquiries(ctx); err != nil {
			log.FromContext(ctx).Error(err, "deleting old inquiries")
		}
		return false, nil
	})
}

// deleteOldInquiries deletes the old inquiries about writers that no longer hold a lock.
func (r *reconciler) deleteOldInquiries(ctx context.Context) error {
	holdsLock := map[string]bool{}
	for _, w := range r.Workspaces.List() {
		if writer := w.(*catalog.Summary).Writer; writer != "" {
			holdsLock[writer] = true
		}
	}
	files := r.Store.StorageFor(inquiry.Dir)
	entries, err := files.List(ctx, inquiry.Dir)
	errs := []error{err}
	for _, entry := range entries {
		if isOld := r.Clock.Since(entry.ModTime) > inquiryLifetime; isOld && !holdsLock[inquiry.Of(entry.Name).Writer] {
			errs = append(errs, files.Delete(ctx, path.Join(inquiry.Dir, entry.Name)))
		}
	}
	return errors.Join(errs...)
}
