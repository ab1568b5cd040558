package retention

import (
	"time"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file decides what happens to a directory. It makes no request.

const (
	// TombstoneLifetime is how long a tombstone stays although no node can keep changes. It refuses the commits that were
	// in progress at the purge, and their files are deleted with it. A request that arrives even later brings a part of the
	// directory back, which then looks damaged.
	TombstoneLifetime = 24 * time.Hour
	// DependentRetention is the retention of a snapshot with an owner reference. A service may create those all day, and
	// has declared when they are no longer needed. The time is for an object that is only being replaced.
	DependentRetention = 10 * time.Minute
	// maxReadInterval is the longest time between two reads of an orphan.
	maxReadInterval = 24 * time.Hour
)

// facts is what a reconcile has read about a directory.
type facts struct {
	now       time.Time
	dir       catalog.Directory
	namespace catalog.NamespaceIdentity
	isServed  bool
	// See Reconciler for these.
	retention        time.Duration
	releaseNamespace string
	generation       int64

	// isInUse is true if an object's status names the directory. objectExists is also true if only the head names the object.
	isInUse, objectExists bool
	// isAwaited is true if an object waits to adopt the directory. After a purge, a workspace would start empty.
	isAwaited bool
	// isDuplicate is true if a Workspace with the directory's name and owner uses another directory. isRejected is true if
	// that Workspace also asks to set this one aside, and may.
	isDuplicate, isRejected bool
	// mayBeOfOtherCluster is true if no readable record names a cluster, and another cluster stores data in the namespace.
	mayBeOfOtherCluster bool
	// deletion is that of the directory's object, or nil.
	deletion    *deletion
	wentWithCRD bool
	// shown are the RetainedData that claim to show the directory.
	shown []*v1alpha1.RetainedData
}

// step is a change of a directory.
type step int

const (
	noStep           step = iota
	markDeleted           // start the retention
	restartRetention      // for an object that waits, or for data from a backup
	keepDuplicate         // end the retention, and record whether the directory is set aside
	transfer              // give the directory to the present namespace
	enterGeneration       // let a node save its changes in a store that has replaced another
	refuseTransfer
	purge
	refusePurge
	cleanTombstone // delete what a crash or a late write has left beside the tombstone
	deleteTombstone
)

// nextStep returns the change that is due.
func (f facts) nextStep() step {
	dir := f.dir
	request := f.currentRetainedData()
	purgeRequested := request != nil && v1alpha1.PurgeRequested(request)
	deletionPurges := f.deletion.requestsPurge(dir) && mayPurge(dir, f.namespace)
	isProtected := !mayPurge(dir, f.namespace) || f.mayBeOfOtherCluster
	shouldPurge := purgeRequested || deletionPurges
	switch {
	case f.isInUse, dir.State == catalog.Absent:
		return noStep
	case dir.State == catalog.Purged:
		return f.tombstoneStep()
	case f.objectExists:
		return noStep
	case f.allowsAdoption(request):
		return f.transferStep(request)
	case purgeRequested && isProtected:
		return refusePurge
	case shouldPurge && !dir.HasForks():
		return purge
	case dir.State == catalog.Unreadable, !f.isOfThisCluster():
		return noStep
	case f.needsKeeping():
		return keepDuplicate
	case f.needsMark(): // before a purge, because an older mark may be from before a restore of the API server
		return markDeleted
	case f.isPurgeDue() && f.isNotShownYet():
		return restartRetention
	case f.isPurgeDue():
		return purge
	case f.needsMoreTime():
		return restartRetention
	case dir.Head.Object.Kind == records.KindWorkspace && dir.Head.Generation != f.generation:
		return enterGeneration
	}
	return noStep
}

func (f facts) isOfThisCluster() bool { return f.dir.Head.Object.Cluster == f.namespace.Cluster }

func (f facts) tombstoneStep() step {
	switch expiry := f.tombstoneExpiry(); {
	case !f.isOfThisCluster():
		return noStep
	case expiry.IsZero(), f.now.Before(expiry):
		return cleanTombstone
	}
	return deleteTombstone
}

// tombstoneExpiry returns when this controller deletes the directory's tombstone, or the zero time for never.
func (f facts) tombstoneExpiry() time.Time {
	head := f.dir.Head
	if !head.Purged || head.KeepTombstone || !f.isOfThisCluster() {
		return time.Time{}
	}
	return head.Time.Add(TombstoneLifetime)
}

// allowsAdoption reports whether an administrator has given the directory to the present namespace. Only administrators
// can write in the release's namespace. The permission names a UID, so it is void for any later namespace.
func (f facts) allowsAdoption(request *v1alpha1.RetainedData) bool {
	if request == nil || request.Namespace != f.releaseNamespace {
		return false
	}
	needsPermission := f.dir.State == catalog.Filled && !f.namespace.Contains(f.dir.Head.Object)
	return needsPermission && f.namespace.IsActive() && string(request.AdoptInto()) == f.namespace.UID
}

// transferStep takes a directory from another cluster only if the administrator has stated that this very cluster has
// stopped. No record can show that: a dead cluster leaves its locks behind, and a running one writes nothing to idle data.
func (f facts) transferStep(request *v1alpha1.RetainedData) step {
	hasStopped := request.Annotations[v1alpha1.StoppedClusterAnnotation] == f.dir.Head.Object.Cluster
	if f.isOfThisCluster() || hasStopped {
		return transfer
	}
	return refuseTransfer
}

// needsKeeping reports whether the head of a duplicate has yet to record that only a request may purge it. Otherwise an old
// mark would take effect as soon as the Workspace is gone.
func (f facts) needsKeeping() bool {
	head := f.dir.Head
	lacksRejection := f.isRejected && !head.SetAside
	hasMark := f.isDuplicate && !head.DeletedAt.IsZero()
	return hasMark || lacksRejection
}

// keptHead returns the record that keeps a duplicate.
func (f facts) keptHead() records.Record {
	head := f.dir.Head
	head.DeletedAt = time.Time{}
	head.SetAside = head.SetAside || f.isRejected
	return head
}

// hasNamespace reports whether the directory's very namespace exists, and is not being deleted.
func (f facts) hasNamespace() bool {
	return f.namespace.IsActive() && f.namespace.Contains(f.dir.Head.Object)
}

// needsMark reports whether the head has yet to record a deletion. A directory that is purged at once needs no mark.
func (f facts) needsMark() bool {
	head := f.dir.Head
	if f.deletion == nil || f.isDuplicate || !head.DeletedAt.Before(f.deletion.seenAt) {
		return false
	}
	if f.wentWithCRD { // that starts no retention, but a mark from a restored backup must not cause a purge now
		return !head.DeletedAt.IsZero()
	}
	ttlHasChanged := head.DeletedAt.IsZero() && !f.expiryAtDeletion().Equal(head.Object.ExpiresAt)
	return ttlHasChanged || !f.dir.IsDisposable(f.now)
}

// expiryAtDeletion returns the end of a deleted snapshot's TTL. The idle TTL of a workspace does not limit its retention.
func (f facts) expiryAtDeletion() time.Time {
	if f.dir.Head.Object.Kind != records.KindSnapshot {
		return time.Time{}
	}
	return f.deletion.ExpiresAt
}

// markedHead returns the record that starts the retention.
func (f facts) markedHead() records.Record {
	head := f.dir.Head
	head.DeletedAt = f.now
	head.Object.ExpiresAt = f.expiryAtDeletion()
	isDependent := head.Object.Kind == records.KindSnapshot && f.deletion.HasOwnerReference
	if isDependent && f.hasNamespace() {
		head.Object.ExpiresAt = earliest(head.Object.ExpiresAt, f.now.Add(DependentRetention))
	}
	return head
}

// transferredHead returns the record that gives the directory to the present namespace. No retention runs afterwards,
// because the data's user may not return for months.
func (f facts) transferredHead() records.Record {
	head := f.dir.Head
	head.Object.NamespaceUID, head.Object.Cluster = f.namespace.UID, f.namespace.Cluster
	if !f.dir.IsDiscarded() {
		head.DeletedAt = time.Time{}
	}
	return head
}

// purgeAt returns when the directory is purged without a request, or the zero time for never. The retention does not apply
// to a deleted namespace: one command deletes the work of all its users, who can then no longer see what is retained.
func (f facts) purgeAt() time.Time {
	head := f.dir.Head
	switch {
	case f.dir.State != catalog.Filled, !f.isOfThisCluster():
		return time.Time{}
	case f.dir.IsDiscarded():
		return head.DeletedAt
	case head.DeletedAt.IsZero(), !f.hasNamespace():
		return head.Object.ExpiresAt
	}
	return earliest(head.DeletedAt.Add(f.retention), head.Object.ExpiresAt)
}

func (f facts) isPurgeDue() bool {
	if f.dir.HasForks() { // the end of the last one causes a reconcile
		return false
	}
	due := f.purgeAt()
	retentionIsOver := !due.IsZero() && !f.now.Before(due) && !f.isAwaited
	return retentionIsOver || f.dir.IsDisposable(f.now)
}

// isNotShownYet reports whether retained data lacks the RetainedData that shows the time of its purge. Its mark may then be
// from a restored backup, and the data may have been in use until a moment ago.
func (f facts) isNotShownYet() bool {
	return !f.dir.IsDisposable(f.now) && f.desiredRetainedData() != nil && len(f.shown) == 0
}

// needsMoreTime reports whether an object waits for a directory that has used up half of its retention. Correcting that
// object means deleting it, and the data must outlast the moment in which nothing waits.
func (f facts) needsMoreTime() bool {
	deletedAt := f.dir.Head.DeletedAt
	isRetained := f.dir.State == catalog.Filled && !deletedAt.IsZero() && f.hasNamespace()
	isHalfOver := f.now.Sub(deletedAt) >= max(f.retention/2, SweepInterval)
	return isRetained && isHalfOver && f.isAwaited
}

// nextReconcile returns when to look at the directory again without an event. 0 leaves that to the sweeps.
func (f facts) nextReconcile() time.Duration {
	dir := f.dir
	switch {
	case f.isInUse, dir.State == catalog.Absent, dir.State == catalog.Unreadable:
		return 0
	case f.nextStep() == purge, f.nextStep() == enterGeneration:
		return workers.ConflictDelay
	}
	// A node's last save, another cluster's commit and a late write beside a tombstone all become less likely with time.
	age := min(f.now.Sub(dir.Head.Time), maxReadInterval)
	interval := min(max(4*age, SweepInterval), maxReadInterval)
	onlyThisControllerWrites := dir.State == catalog.Filled && f.isOfThisCluster() && !dir.Head.NodeMayHaveChanges()
	if onlyThisControllerWrites && !f.objectExists {
		interval = maxReadInterval
	}
	if due := earliest(f.purgeAt(), f.tombstoneExpiry()); due.After(f.now) {
		return min(interval, due.Sub(f.now))
	}
	return interval
}

// earliest returns the earlier of two times, for which the zero time means never.
func earliest(a, b time.Time) time.Time {
	isEarlier := !b.IsZero() && b.Before(a)
	if a.IsZero() || isEarlier {
		return b
	}
	return a
}
