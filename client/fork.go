package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// A fork of a checkpoint starts from a MountSnapshot. All forks of one checkpoint compute the same name for it, so that a
// node unpacks it once. A fork needs it only until it is mounted, so it has a TTL, which each caller extends to cover its
// own wait. python/src/node_mounts/_forks.py does the same.

const (
	// maxForkWait is how long a snapshot is kept for a caller with a later deadline, or none.
	maxForkWait = time.Hour
	// forkClockSkew is by how much the caller's clock may be behind the cluster's.
	forkClockSkew = 2 * time.Minute
	// forkSlack is added to each new TTL, so that most callers need not write one.
	forkSlack = 3 * time.Minute
)

// ForFork returns a stored snapshot of a checkpoint, to name in [v1alpha1.Mount.Snapshot] or to pass to
// [Snapshots.Fork]. All calls for the same checkpoint and access share it. It is purged some minutes after the last of
// their deadlines, which counts as an hour at most, so mount the fork within ctx. A mounted fork does not need it.
//
// It also needs the permissions to get workspaces, and to update and delete mountsnapshots. progress and the errors are as
// for [Snapshots.Wait].
func (s *Snapshots) ForFork(ctx context.Context, of Checkpoint, access v1alpha1.Access, progress func(written, total int64)) (*v1alpha1.MountSnapshot, error) {
	if err := of.requireSaved(); err != nil {
		return nil, err
	}
	w, err := NewWorkspaces(s.api).Require(ctx, of.Namespace, of.Workspace)
	if err != nil {
		return nil, err
	}
	desired := snapshotForForks(w, of, access)
	for {
		snapshot, err := retryRaces(ctx, func() (*v1alpha1.MountSnapshot, error) { return s.createOrExtend(ctx, desired) })
		if err != nil {
			return nil, fmt.Errorf("take a snapshot of the checkpoint %d: %w", of.Number, err)
		}
		stored, err := s.Wait(ctx, snapshot, progress)
		if apierrors.IsNotFound(err) { // another caller has seen it fail
			continue
		}
		if failure, ok := errors.AsType[*MountError](err); ok && v1alpha1.Explain(failure.Reason).State == v1alpha1.MountFailed {
			return nil, errors.Join(failure, s.Delete(ctx, snapshot))
		}
		return stored, err
	}
}

// snapshotForForks returns the snapshot that forks of a checkpoint share, without its TTL.
func snapshotForForks(w *v1alpha1.Workspace, of Checkpoint, access v1alpha1.Access) *v1alpha1.MountSnapshot {
	author := ""
	if access.Author != nil {
		author = access.Author.Name
	}
	// The name changes with each drop of history, so that no later fork uses a dropped checkpoint, or keeps it alive.
	identity := fmt.Appendf(nil, "%s\n%d\n%d\n%s\n%s\n%s\n%s", w.UID, w.Status.DropHistory.Request, of.Number, of.Digest, access.PolicyName(), author, access.User)
	prefix := strings.ReplaceAll(fmt.Sprintf("%.34s", w.Name), ".", "-")
	return &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: w.Namespace, Name: fmt.Sprintf("%s-%d-%.5x%s", prefix, of.Number, sha256.Sum256(identity), v1alpha1.ForForksSuffix),
			Labels: map[string]string{v1alpha1.ForForksLabel: "true"},
		},
		Spec: v1alpha1.MountSnapshotSpec{Access: access, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name, Checkpoint: of.Number, Digest: of.Digest}},
	}
}

// createOrExtend makes the desired snapshot exist until the deadline of ctx. The controller deletes only the version that
// it has seen expire, so an extension that succeeds is never too late.
func (s *Snapshots) createOrExtend(ctx context.Context, desired *v1alpha1.MountSnapshot) (*v1alpha1.MountSnapshot, error) {
	current, err := s.Get(ctx, desired.Namespace, desired.Name)
	if apierrors.IsNotFound(err) {
		return s.createForForks(ctx, desired)
	}
	if err != nil {
		return nil, err
	}
	if current.DeletionTimestamp != nil {
		if err := s.WaitDeleted(ctx, current); err != nil {
			return nil, err
		}
		return s.createForForks(ctx, desired)
	}
	// Any user of the namespace can compute the name.
	isOfCheckpoint := current.Spec.Workspace != nil && *current.Spec.Workspace == *desired.Spec.Workspace
	if !isOfCheckpoint || current.Spec.UserID() != desired.Spec.UserID() {
		return nil, &MountError{Reason: v1alpha1.ReasonSnapshotRefused, Message: "the snapshot " + current.Name + " exists, and is of another checkpoint or user"}
	}
	needed := max(time.Since(current.CreationTimestamp.Time), 0) + forkLifetime(ctx)
	if current.Spec.TTLSeconds == 0 || current.Spec.TTLSeconds >= wholeSeconds(needed) {
		return current, nil
	}
	current.Spec.TTLSeconds = wholeSeconds(needed + forkSlack)
	current.Spec.Author = desired.Spec.Author // admission refuses a group that they have left
	extended, err := send[v1alpha1.MountSnapshot](ctx, withJSON(s.api.Put().Name(current.Name)), snapshotsResource, current.Namespace, current)
	if apierrors.IsNotFound(err) {
		return s.createForForks(ctx, desired)
	}
	return extended, err
}

func (s *Snapshots) createForForks(ctx context.Context, desired *v1alpha1.MountSnapshot) (*v1alpha1.MountSnapshot, error) {
	spec := desired.Spec
	spec.TTLSeconds = wholeSeconds(forkLifetime(ctx) + forkSlack)
	return s.Create(ctx, desired.ObjectMeta, spec)
}

// forkLifetime returns for how much longer the caller needs its snapshot.
func forkLifetime(ctx context.Context) time.Duration {
	wait := maxForkWait
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		wait = min(wait, time.Until(deadline))
	}
	return wait + forkClockSkew
}

func wholeSeconds(d time.Duration) int32 { return int32(min(math.Ceil(d.Seconds()), math.MaxInt32)) }

// purgeForForks purges the snapshots that [Snapshots.ForFork] has taken of the checkpoints before oldest. It returns the
// names of the workspace's other snapshots that may have earlier content.
func (s *Snapshots) purgeForForks(ctx context.Context, oldest Checkpoint) (remaining []string, _ error) {
	response, err := sendRaw(ctx, s.api.Get(), snapshotsResource, oldest.Namespace, nil)
	if err != nil {
		return nil, fmt.Errorf("list the snapshots: %w", err)
	}
	all, err := decode.List[v1alpha1.MountSnapshot](response)
	if err != nil {
		return nil, fmt.Errorf("read the snapshots: %w", err)
	}
	for i := range all {
		snapshot := &all[i]
		of := snapshot.Spec.Workspace
		if of == nil || of.Name != oldest.Workspace || of.Checkpoint >= oldest.Number {
			continue
		}
		if snapshot.Labels[v1alpha1.ForForksLabel] == "" {
			remaining = append(remaining, snapshot.Name)
			continue
		}
		err := s.Delete(ctx, snapshot)
		if apierrors.IsForbidden(err) { // the workspace is shared with the user whose snapshot it is
			remaining = append(remaining, snapshot.Name)
			continue
		}
		if err != nil {
			return nil, err
		}
		if err := s.WaitDeleted(ctx, snapshot); err != nil {
			return nil, err
		}
	}
	return remaining, nil
}
