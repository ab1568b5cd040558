package snapshots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

// create durably creates the directory of a snapshot or a workspace, if its user may store need bytes for it. room is
// how many they may store for it. Under a limit, one call runs in a namespace at a time.
func (r *shared) create(ctx context.Context, o client.Object, need int64) (room int64, err error) {
	crds, err := r.getCRDs(ctx)
	if err != nil {
		return 0, err
	}
	limit, err := r.storedLimit(ctx, o)
	if err != nil {
		return 0, err
	}
	entry := indexEntry{crd: crds.snapshots, namespace: o.GetNamespace(), uid: string(o.GetUID()), user: access.Of(o).UserID()}
	_, isWorkspace := o.(*v1alpha1.Workspace)
	if isWorkspace {
		entry.crd = crds.workspaces
	}
	record, _ := json.Marshal(recordOf(o)) // cannot fail
	var perNamespace []deadline.Key
	if limit != policy.Unlimited {
		perNamespace = append(perNamespace, deadline.Key{Name: "namespace " + o.GetNamespace(), Limit: 1, Shared: true})
	}
	// A call that has timed out may still write to this, so it is not the named result.
	available := int64(policy.Unlimited)
	err = r.store.do(ctx, entry.dir(), func(root *os.Root) error {
		if limit != policy.Unlimited {
			stored, err := r.measure(ctx, o)
			if err != nil {
				return err
			}
			allowed := r.allowanceOf(o, stored, limit)
			available = allowed.room()
			if need > available {
				return exceededProblem(o, allowed)
			}
			if err := checkTurn(root, crds, entry, stored); err != nil {
				return err
			}
		}
		if isWorkspace {
			r.charged.Store(client.ObjectKeyFromObject(o), need)
		}
		return createDir(root, entry, record)
	}, perNamespace...)
	if err != nil {
		return 0, storeProblem("creating its directory", err)
	}
	return available, nil
}

// checkTurn returns a problem while the user of an entry has another directory whose size is not counted: that of a
// snapshot in progress, or of a deleted object.
func checkTurn(root *os.Root, crds crdUIDs, own indexEntry, stored storage) error {
	_, err := root.Stat(own.dir())
	snapshotHasHadItsTurn := own.crd == crds.snapshots && err == nil
	if snapshotHasHadItsTurn {
		return nil
	}
	entries, err := readIndex(root)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		isOfSameUser := crds.has(entry.crd) && entry.namespace == own.namespace && entry.user == own.user
		if !isOfSameUser || stored.counted[entry.uid] {
			continue
		}
		_, err := root.Stat(entry.dir())
		if err == nil {
			return access.Problemf(v1alpha1.ReasonInProgress, "waiting for another snapshot of this user to be stored, or for a deletion")
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// storedLimit returns how many bytes the user of o may store, or policy.Unlimited.
func (c cluster) storedLimit(ctx context.Context, o client.Object) (int64, error) {
	var p v1alpha1.MountPolicy
	if err := c.reader.Get(ctx, client.ObjectKey{Name: access.Of(o).PolicyName()}, &p); client.IgnoreNotFound(err) != nil {
		return 0, fmt.Errorf("getting the MountPolicy: %w", err)
	}
	return policy.Limits(&p, access.Of(o)).Stored, nil
}

// storage is what is stored in a namespace besides one object.
type storage struct {
	ofUser, ofAuthors int64           // the bytes of that object's user, and of all authors
	counted           map[string]bool // the UIDs of that object, and of those whose size is known
}

// measure returns what is stored in the namespace of o besides o.
func (r *shared) measure(ctx context.Context, o client.Object) (storage, error) {
	var snapshots v1alpha1.MountSnapshotList
	var workspaces v1alpha1.WorkspaceList
	for _, list := range []client.ObjectList{&snapshots, &workspaces} {
		if err := r.cache.List(ctx, list, client.InNamespace(o.GetNamespace()), client.UnsafeDisableDeepCopy); err != nil {
			return storage{}, fmt.Errorf("listing the snapshots and workspaces: %w", err)
		}
	}
	user := access.Of(o).UserID()
	stored := storage{counted: map[string]bool{string(o.GetUID()): true}}
	add := func(other client.Object, bytes int64) {
		stored.counted[string(other.GetUID())] = true
		if access.Of(other).UserID() == user {
			stored.ofUser += bytes
		}
		if owner := access.Of(other); owner.Author != nil {
			if decode.Problem(other) != "" { // its size is unknown, and refusing would let one object stop other users
				bytes = max(bytes, policy.Limits(nil, owner).Stored)
			}
			stored.ofAuthors += bytes
		}
	}
	if placeholder := firstPlaceholder(user, snapshots.Items, workspaces.Items); placeholder != nil {
		return storage{}, access.Problemf(v1alpha1.ReasonInProgress, "what this user stores cannot be counted, because %s", decode.Problem(placeholder))
	}
	for i := range snapshots.Items {
		if s := &snapshots.Items[i]; s.StoredBytes() > 0 || decode.Problem(s) != "" {
			add(s, s.StoredBytes())
		}
	}
	for i := range workspaces.Items {
		if w := &workspaces.Items[i]; w.UID != o.GetUID() {
			value, _ := r.charged.Load(client.ObjectKeyFromObject(w))
			charged, _ := value.(int64)
			add(w, max(w.StoredBytes(), charged))
		}
	}
	return stored, nil
}

// allowance is a limit on stored bytes, and its use.
type allowance struct {
	used, limit int64
	isNamespace bool // the limit is that of all authors together, and not the user's
}

func (a allowance) room() int64 { return a.limit - a.used }

// allowanceOf returns the limit that leaves o the least room.
func (r *shared) allowanceOf(o client.Object, stored storage, userLimit int64) allowance {
	ofUser := allowance{used: stored.ofUser, limit: userLimit}
	ofNamespace := allowance{used: stored.ofAuthors, limit: r.namespaceStored, isNamespace: true}
	if access.Of(o).Author != nil && ofNamespace.room() < ofUser.room() {
		return ofNamespace
	}
	return ofUser
}

// exceeded returns the problem of a snapshot that has outgrown its room.
func (r *shared) exceeded(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	limit, err := r.storedLimit(ctx, s)
	if err != nil {
		return err
	}
	stored, err := r.measure(ctx, s)
	if err != nil {
		return err
	}
	return exceededProblem(s, r.allowanceOf(s, stored, limit))
}

// exceededProblem names the limit that o does not fit into, and a remedy.
func exceededProblem(o client.Object, a allowance) error {
	remedy := "this snapshot does not fit: delete other snapshots, or files in the copy, then delete this one and take it again"
	if w, ok := o.(*v1alpha1.Workspace); ok {
		remedy = "this workspace needs " + grant.FormatSize(policy.RoundUp(w.StoredBytes())) + " besides: lower spec.size, or delete other workspaces or snapshots"
	}
	used := grant.FormatSize(policy.RoundUp(a.used))
	limit := grant.FormatSize(a.limit)
	if a.isNamespace {
		return access.Problemf(v1alpha1.ReasonLimitExceeded,
			"the users of this namespace store %s of the %s that the chart's controller.namespaceLimits.stored allows: %s", used, limit, remedy)
	}
	return access.Problemf(v1alpha1.ReasonLimitExceeded, "%s", policy.Exceeded(access.Of(o), "stored", used, limit, remedy))
}
