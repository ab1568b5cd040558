package snapshots

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file charges the Git base of a workspace, whose size only a node can know (docs/adr/0059). The node never stores
// more than the record's BaseLimit. That starts as a guess, rises to what the node asks for if the user has room, and
// falls to the real size once the base is stored.

const (
	// noRoomForBase is the BaseLimit under which nothing can be stored, because 0 means no limit. It is not charged.
	noRoomForBase = 1
	// maxBaseGuess limits the room that is reserved for a base of unknown size, and that the user lacks meanwhile.
	maxBaseGuess = 256 << 20
)

// firstRecord returns the record with which a directory is created.
func firstRecord(o records.Object) records.Record {
	if hasChargedBase(o) {
		return records.Record{Object: o, BaseLimit: noRoomForBase}
	}
	return records.Record{Object: o}
}

// hasChargedBase is false for a snapshot, whose limit covers its base.
func hasChargedBase(o records.Object) bool {
	return o.Kind == records.KindWorkspace && o.Origin.Base.Kind == grant.KindGit
}

func hasIntactGit(head records.Record) bool { return head.Git.Exists() && !head.HasDamagedGit() }

// baseBytes returns what the Git base of a workspace counts against limits.stored.
func baseBytes(head records.Record) int64 {
	if head.BaseLimit == noRoomForBase {
		return pack.TotalSize(head.Git.Packs)
	}
	return max(pack.TotalSize(head.Git.Packs), head.BaseLimit)
}

// setGitBase copies what the head says about a Git base to the status.
func setGitBase(status *v1alpha1.WorkspaceStatus, head records.Record) {
	status.BaseBytes = baseBytes(head)
	if head.Base.Kind != grant.KindGit || status.Base == nil || status.Base.Git == nil {
		return
	}
	// The policy is checked against this URL, so it must be the one that has served the files, and not that of the spec.
	status.Base = v1alpha1.BaseOf(head.Base, status.Base.Git.SecretName)
	status.Base.Stored = head.Git.Exists()
}

// snapshotBase describes the base of a stored snapshot. Its forks do not inherit a Secret that they do not need.
func snapshotBase(report grant.SnapshotStatus, secretName string) *v1alpha1.SnapshotBase {
	if report.BaseIsStored {
		secretName = ""
	}
	base := v1alpha1.BaseOf(report.Base, secretName)
	base.Stored = report.BaseIsStored
	return base
}

// updateBaseLimit takes the next step for the BaseLimit of a prepared workspace. It returns the newest head that it
// knows, also with an error. A problem is why the node cannot have the room that it has asked for.
func (r *workspaceReconciler) updateBaseLimit(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (records.Record, error) {
	switch {
	case !hasChargedBase(head.Object):
		return head, nil
	case hasIntactGit(head):
		return r.lowerBaseLimit(ctx, w, head)
	case head.AwaitsBaseLimit():
		return r.raiseBaseLimit(ctx, w, head, head.BaseNeeds)
	case head.BaseLimit <= noRoomForBase:
		return r.guessBaseLimit(ctx, w, head)
	}
	return head, nil
}

// lowerBaseLimit gives back the room that a stored base does not take.
func (r *workspaceReconciler) lowerBaseLimit(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (records.Record, error) {
	lower := func(record *records.Record) error {
		size := pack.TotalSize(record.Git.Packs)
		isExact := record.BaseLimit == size && record.BaseNeeds == 0
		if isExact || record.BaseLimit == 0 || !hasIntactGit(*record) {
			return records.ErrUnchanged
		}
		record.BaseLimit = size
		record.BaseNeeds = 0
		return nil
	}
	if probe := head; lower(&probe) != nil {
		return head, nil
	}
	return r.commitBaseLimit(ctx, w, head, lower)
}

// guessBaseLimit reserves room before a node has asked for it, so that most bases are stored at the first attempt.
func (r *workspaceReconciler) guessBaseLimit(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (records.Record, error) {
	limits, err := r.limitsOf(ctx, w)
	if err != nil {
		return head, err
	}
	var fallback int64
	if limits.Stored != policy.Unlimited {
		guess := pack.TotalSize(head.Git.Packs) + min(w.Status.Size.Value(), maxBaseGuess)
		raised, err := r.raiseBaseLimit(ctx, w, head, guess)
		if !isProblem(err) {
			return raised, err
		}
		fallback = noRoomForBase // the real size may still fit
	}
	if head.BaseLimit == fallback {
		return head, nil
	}
	return r.commitBaseLimit(ctx, w, head, setBaseLimit(fallback))
}

// raiseBaseLimit charges a higher limit, and commits it.
func (r *workspaceReconciler) raiseBaseLimit(ctx context.Context, w *v1alpha1.Workspace, head records.Record, limit int64) (records.Record, error) {
	here, err := r.locate(ctx, w.Namespace)
	if err != nil {
		return head, err
	}
	next := w.DeepCopy()
	next.Status.BaseBytes = min(limit, maxStatusNumber)
	_, err = r.charge(ctx, next, here, next.StoredBytes(), func() (err error) {
		r.charged.Store(client.ObjectKeyFromObject(w), next.StoredBytes())
		head, err = r.commitBaseLimit(ctx, w, head, setBaseLimit(next.Status.BaseBytes))
		return err
	})
	return head, err
}

func setBaseLimit(limit int64) func(*records.Record) error {
	return func(record *records.Record) error {
		if record.BaseLimit == limit {
			return records.ErrUnchanged
		}
		record.BaseLimit = limit
		return nil
	}
}

// commitBaseLimit returns the new head, or head after an error.
func (r *workspaceReconciler) commitBaseLimit(ctx context.Context, w *v1alpha1.Workspace, head records.Record, change func(*records.Record) error) (records.Record, error) {
	committed, err := r.update(ctx, w.Namespace, w.Status.StoreID, change)
	if err != nil {
		return head, storeProblem("recording the room for the Git base", err)
	}
	return committed, nil
}

// baseFailure returns the condition Saved of a workspace whose Git base will not be stored unless its user acts, and
// otherwise the zero value.
func baseFailure(seen observation) metav1.Condition {
	failure := metav1.Condition{Status: metav1.ConditionFalse, Reason: v1alpha1.ReasonBaseNotStored}
	head := seen.head
	switch {
	case hasReason(seen.baseLimitErr, v1alpha1.ReasonLimitExceeded):
		needs := grant.FormatSize(policy.RoundUp(head.BaseNeeds))
		failure.Message = fmt.Sprintf("changes are saved, but a resume needs the Git server until there is room for the base, which takes %s: %v", needs, seen.baseLimitErr)
	case head.LacksGit() && !head.IsOpen() && head.Newest().Exists():
		failure.Message = "the changes are stored, but not the Git base: mount the workspace once more while the Git server has its commit"
	default:
		return metav1.Condition{}
	}
	return failure
}
