package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// Errors returned by [Snapshots]. Test for them with [errors.Is].
var (
	// ErrSnapshotsDisabled means that the cluster lacks the CRD of MountSnapshot.
	ErrSnapshotsDisabled = errors.New("snapshots are not enabled: the cluster has no resource mountsnapshots")
	// ErrSnapshotNotStarted means that no snapshot controller has reported a status: none is
	// running, or it does not serve the namespace. The object remains, and a controller that starts
	// later takes the snapshot then.
	ErrSnapshotNotStarted = errors.New("no snapshot controller has started it")
	// ErrSnapshotNotFound means that the snapshot does not exist, is being deleted, or was recreated.
	ErrSnapshotNotFound = errors.New("the snapshot does not exist")
)

const (
	snapshotsResource = "mountsnapshots"
	// snapshotPollInterval matches client-go's default limit of five requests per second.
	snapshotPollInterval = 200 * time.Millisecond
	// snapshotStartTimeout is long enough for a controller to restart.
	snapshotStartTimeout = 30 * time.Second
)

// Snapshots takes snapshots of copy-on-write mounts, and forks them. It needs the get and create
// permissions on mountsnapshots. It is safe for concurrent use.
type Snapshots struct {
	api rest.Interface
}

// NewSnapshots returns a Snapshots. The REST client may be that of any API group, such as
// clientset.CoreV1().RESTClient().
func NewSnapshots(api rest.Interface) *Snapshots { return &Snapshots{api: api} }

// Create requests a snapshot, and returns the new object for [Snapshots.Wait]. object needs a
// namespace, and a name or a generateName. The error wraps [ErrSnapshotsDisabled] or an API error,
// such as AlreadyExists.
func (s *Snapshots) Create(ctx context.Context, object metav1.ObjectMeta, spec v1alpha1.MountSnapshotSpec) (*v1alpha1.MountSnapshot, error) {
	body, err := json.Marshal(v1alpha1.MountSnapshot{
		TypeMeta:   metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "MountSnapshot"},
		ObjectMeta: object, Spec: spec,
	})
	if err != nil {
		return nil, err
	}
	created, err := doSnapshotRequest(ctx, s.api.Post().SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body), object.Namespace)
	if err != nil {
		return nil, fmt.Errorf("take a snapshot of %s in Pod %s/%s: %w", spec.Target, object.Namespace, spec.Pod, err)
	}
	return created, nil
}

// Wait blocks until the snapshot is stored, and returns the object with its final status. Until
// then it calls progress, unless that is nil, with the bytes written and their estimated total,
// which is 0 at first. It survives API server outages until ctx is done.
//
// If the snapshot has failed, the error wraps a [*grant.Refusal] with the code. Otherwise it wraps
// [ErrSnapshotNotFound], [ErrSnapshotNotStarted] (after 30 seconds, or together with the context's
// error), the context's error or a non-retriable API error.
func (s *Snapshots) Wait(ctx context.Context, snapshot *v1alpha1.MountSnapshot, progress func(written, total int64)) (*v1alpha1.MountSnapshot, error) {
	fail := func(err error) (*v1alpha1.MountSnapshot, error) {
		return nil, fmt.Errorf("wait for snapshot %s/%s: %w", snapshot.Namespace, snapshot.Name, err)
	}
	var apiErr error // of the last request
	for start := time.Now(); ; {
		ready := meta.FindStatusCondition(snapshot.Status.Conditions, "Ready")
		started := ready != nil && ready.Status != metav1.ConditionUnknown
		switch {
		case !started && apiErr == nil && time.Since(start) >= snapshotStartTimeout:
			return fail(ErrSnapshotNotStarted)
		case !started:
		case ready.Status == metav1.ConditionTrue:
			return snapshot, nil
		case ready.Reason != v1alpha1.SnapshotInProgress:
			return fail(&grant.Refusal{Key: snapshot.Name, Code: grant.Code(ready.Reason), Message: ready.Message})
		case progress != nil:
			progress(snapshot.Status.WrittenBytes, snapshot.Status.TotalBytes)
		}
		if err := sleep(ctx, snapshotPollInterval); err != nil {
			if apiErr == nil && !started {
				apiErr = ErrSnapshotNotStarted
			}
			return fail(errors.Join(err, apiErr))
		}
		switch current, err := s.get(ctx, snapshot.Namespace, snapshot.Name); {
		case err == nil && current.UID == snapshot.UID:
			snapshot, apiErr = current, nil
		case err == nil, errors.Is(err, ErrSnapshotNotFound), errors.Is(err, ErrSnapshotsDisabled):
			return fail(ErrSnapshotNotFound)
		case ctx.Err() != nil, notfound.IsThrottled(err): // reveals nothing about the server
		case isRetriable(err):
			apiErr = err
		default:
			return fail(err)
		}
	}
}

// Fork returns m as a copy-on-write mount that starts from the named snapshot, to be granted to any
// Pod of the namespace. m needs only a Target: an empty Kind, Source or Revision is taken from the
// snapshot. A private repository still needs the Pod's own Secret. If the snapshot is in progress,
// Fork waits for it like [Snapshots.Wait].
//
// The result pins the snapshot's UID. Grant the same result again to keep a mount as it is, even
// after the snapshot has been deleted or recreated.
//
// The error wraps a [*grant.Refusal] with [grant.CodeSnapshotRefused] if the snapshot does not
// exist, has failed, or has another base than m. Other errors are those of [grant.Clean] and Wait,
// or wrap [ErrSnapshotsDisabled].
func (s *Snapshots) Fork(ctx context.Context, namespace, name string, m grant.Mount, progress func(written, total int64)) (grant.Mount, error) {
	refuse := func(format string, args ...any) (grant.Mount, error) {
		return grant.Mount{}, &grant.Refusal{Key: m.Target, Code: grant.CodeSnapshotRefused, Message: fmt.Sprintf(format, args...)}
	}
	snapshot, err := s.get(ctx, namespace, name)
	if err == nil {
		snapshot, err = s.Wait(ctx, snapshot, progress)
	}
	failure, failed := errors.AsType[*grant.Refusal](err)
	switch {
	case failed:
		return refuse("the snapshot %s has failed (%s): %s", name, failure.Code, failure.Message)
	case errors.Is(err, ErrSnapshotNotFound):
		return refuse("there is no snapshot %s in the namespace %s", name, namespace)
	case err != nil:
		return grant.Mount{}, fmt.Errorf("fork %s: %w", name, err)
	case snapshot.Status.Base == nil:
		return refuse("the status of the snapshot %s has no base", name)
	}
	base := grant.Base{Kind: grant.Kind(snapshot.Status.Base.Kind), Source: snapshot.Status.Base.Source, Revision: snapshot.Status.Base.Revision}
	if m.Kind = cmp.Or(m.Kind, base.Kind); m.Kind == base.Kind {
		m.Source, m.Revision = cmp.Or(m.Source, base.Source), cmp.Or(m.Revision, base.Revision)
	}
	if !m.Base().SameContent(base) {
		return refuse("the snapshot %s has another base, %s: omit the kind, source and revision to use that one", name, base)
	}
	m.Mode, m.Snapshot = cmp.Or(m.Mode, grant.CopyOnWrite), snapshot.ForkRef()
	return grant.Clean(m)
}

func (s *Snapshots) get(ctx context.Context, namespace, name string) (*v1alpha1.MountSnapshot, error) {
	snapshot, err := doSnapshotRequest(ctx, s.api.Get().Name(name), namespace)
	if notfound.IsConfirmed(err, snapshotsResource, name) || err == nil && snapshot.DeletionTimestamp != nil {
		return nil, ErrSnapshotNotFound
	}
	return snapshot, err
}

// doSnapshotRequest sends a request for mountsnapshots and decodes the response. It bypasses the
// REST client's scheme, which need not know the type.
func doSnapshotRequest(ctx context.Context, r *rest.Request, namespace string) (*v1alpha1.MountSnapshot, error) {
	result := r.AbsPath("/apis", v1alpha1.GroupVersion.String()).Namespace(namespace).Resource(snapshotsResource).
		SetHeader("Accept", runtime.ContentTypeJSON).Do(ctx)
	err := result.Error() // more detailed than the error of Raw
	// For an unknown resource, the API server responds with plain text instead of a Status.
	if apierrors.IsNotFound(err) && apierrors.IsUnexpectedServerError(err) {
		return nil, ErrSnapshotsDisabled
	}
	if err != nil {
		return nil, err
	}
	body, _ := result.Raw()
	var snapshot v1alpha1.MountSnapshot
	if err := json.Unmarshal(body, &snapshot); err != nil {
		return nil, fmt.Errorf("decode the MountSnapshot: %w", err)
	}
	return &snapshot, nil
}
