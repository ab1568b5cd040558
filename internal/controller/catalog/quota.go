package catalog

import (
	"context"
	"fmt"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// Reserve charges an object's directory before it is created or grows, or returns a problem if a limit does not allow
// that yet. The object's status must name the directory.
//
// A Workspace is charged its StoredBytes. The size of a MountSnapshot is not known in advance, so it gets all of its
// user's room, and that user's other reservations wait until it is stored. The result is that room in bytes, or
// policy.Unlimited.
func (c *Catalog) Reserve(ctx context.Context, o client.Object, namespace NamespaceIdentity) (room int64, err error) {
	limits, err := c.limitsOf(ctx, o, namespace)
	if err != nil {
		return 0, err
	}
	desired := charge{user: userOf(v1alpha1.OwnerOf(access.Of(o))), state: chargedUnsized}
	if w, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace {
		desired.bytes, desired.state = w.StoredBytes(), chargedLive
		desired.reservedBound = boundOf(w)
	}
	l := c.lockLedger(o.GetNamespace())
	defer l.mu.Unlock()
	room = policy.Unlimited
	if limits.Stored != policy.Unlimited {
		allowed := c.allowanceOf(l, o, limits)
		if err := allowed.admit(o, desired); err != nil {
			return 0, err
		}
		room = allowed.room()
	}
	l.claim(StoreID(o), desired)
	return room, nil
}

// Exceeded returns the problem of a snapshot that has outgrown its room.
func (c *Catalog) Exceeded(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	namespace, err := c.Identify(ctx, s.Namespace)
	if err != nil {
		return err
	}
	limits, err := c.limitsOf(ctx, s, namespace)
	if err != nil {
		return err
	}
	l := c.lockLedger(s.Namespace)
	defer l.mu.Unlock()
	return c.allowanceOf(l, s, limits).exceeded(s)
}

// limitsOf returns the limits of an object's user. If they limit the stored bytes, the ledger is loaded afterwards.
func (c *Catalog) limitsOf(ctx context.Context, o client.Object, namespace NamespaceIdentity) (policy.Amounts, error) {
	var p v1alpha1.MountPolicy
	if err := c.Reader.Get(ctx, client.ObjectKey{Name: access.Of(o).PolicyName()}, &p); client.IgnoreNotFound(err) != nil {
		return policy.Amounts{}, fmt.Errorf("getting the MountPolicy: %w", err)
	}
	limits := policy.Limits(&p, access.Of(o))
	if limits.Stored == policy.Unlimited {
		return limits, nil
	}
	return limits, c.ensureLoaded(ctx, o.GetNamespace(), namespace)
}

// allowance is the limit that leaves an object the least room, and what other directories use of it.
type allowance struct {
	used, limit int64
	// isNamespace is true if the limit is that of all authors together, and not the user's.
	isNamespace bool
	// deleted is the number of directories in used that may be purged in a moment.
	deleted int64
	// ofUser sums the user's other directories, of which maxRetained may be retained.
	ofUser      usage
	maxRetained int64
	// isCharged is true if the object's own directory is charged already.
	isCharged bool
}

func (a allowance) room() int64 { return a.limit - a.used }

// allowanceOf requires the ledger's lock.
func (c *Catalog) allowanceOf(l *ledger, o client.Object, limits policy.Amounts) allowance {
	who := userOf(v1alpha1.OwnerOf(access.Of(o)))
	own := l.charges[StoreID(o)]
	ofUser, ofAuthors := l.users[who], l.authors
	if own.user == who {
		ofUser.add(own, -1)
		ofAuthors.add(own, -1)
	}
	a := allowance{used: ofUser.bytes, limit: limits.Stored, deleted: ofUser.deleted, ofUser: ofUser, maxRetained: limits.Objects, isCharged: own.state != notCharged}
	if who.isAuthor && c.NamespaceStored-ofAuthors.bytes < a.room() {
		a.used, a.limit, a.isNamespace = ofAuthors.bytes, c.NamespaceStored, true
		a.deleted = ofAuthors.deleted
	}
	return a
}

// admit returns a problem unless the desired charge is allowed now.
func (a allowance) admit(o client.Object, desired charge) error {
	waiting := access.Problemf(v1alpha1.ReasonInProgress, "waiting for another snapshot of this user to be stored, or for a purge")
	isSnapshot := desired.state == chargedUnsized
	isSnapshotUnderWay := isSnapshot && a.isCharged
	exceedsBytes := max(desired.bytes, 1) > a.room()
	exceedsCount := !a.isCharged && a.ofUser.retained+a.ofUser.deleted >= a.maxRetained
	// The refusal of a snapshot is final, so it always waits for the room that a purge frees.
	needsMoreRoom := exceedsBytes || exceedsCount || isSnapshot
	purgeMayHelp := needsMoreRoom && a.ofUser.deleted > 0
	switch {
	case purgeMayHelp && !isSnapshotUnderWay:
		return waiting
	case exceedsBytes && a.deleted > 0: // of other authors
		return waiting
	case exceedsBytes:
		return a.exceeded(o)
	case exceedsCount:
		return access.Problemf(v1alpha1.ReasonLimitExceeded, "%s", policy.Exceeded(access.Of(o), "objects", a.ofUser.retained, a.maxRetained,
			"that is the retained data of deleted objects: purge some with `node-mounts retained purge`"))
	case a.ofUser.unsized > 0 && !isSnapshotUnderWay:
		return waiting
	}
	return nil
}

// exceeded returns a problem that names the limit into which an object does not fit, and a remedy.
func (a allowance) exceeded(o client.Object) error {
	format := func(bytes int64) string { return grant.FormatSize(policy.RoundUp(bytes)) }
	remedy := "this snapshot does not fit: purge other snapshots with `node-mounts delete`, or delete files in the workspace, then delete this one and take it again"
	if w, isWorkspace := o.(*v1alpha1.Workspace); isWorkspace {
		remedy = "this workspace needs " + format(w.StoredBytes()) + " besides"
		if w.Status.BaseBytes > 0 && !w.Status.Base.IsStored() {
			remedy += ", including " + format(w.Status.BaseBytes) + " until its Git base is stored (the chart's kinds.git.checkoutSize)"
		}
		remedy += ": lower spec.size or spec.history.budget, or purge other workspaces or snapshots with `node-mounts delete`"
	}
	if retained := a.ofUser.retainedBytes; retained > 0 {
		remedy += "; or purge the " + format(retained) + " of retained data that `node-mounts retained list` shows"
	}
	used := format(a.used)
	limit := grant.FormatSize(a.limit)
	if a.isNamespace {
		return access.Problemf(v1alpha1.ReasonLimitExceeded,
			"the users of this namespace store %s of the %s that the chart's controller.namespaceLimits.stored allows: %s", used, limit, remedy)
	}
	return access.Problemf(v1alpha1.ReasonLimitExceeded, "%s", policy.Exceeded(access.Of(o), "stored", used, limit, remedy))
}
