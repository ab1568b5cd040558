// Package delivery creates the mount for each grant.
//
// Every kind of grant has a delivery (see grant.KindInfo), and every delivery has a Mounter:
//
//	bind         Bind         a directory on the shared claim
//	filesystem   Filesystem   an NFS export
//	materialize  Materialize  a git checkout on the node's disk
//	process      Process      a FUSE filesystem: buckets and bridges, each with a Runner
//	memory       Memory       the keys of a Secret in a tmpfs
//	holder       Holder       a PersistentVolumeClaim or an image, which kubelet mounts in a holder Pod
//	overlay      Overlay      a private, writable view of a base: every grant with the mode cow
//
// A Mounter returns a detached mount. Attaching, replacing and unmounting it is the caller's job,
// and is the same for all of them. A new kind that uses an existing delivery needs only an entry
// in the kind table of package grant. A new delivery is a Mounter and an entry in NewMounters.
package delivery

import (
	"errors"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Grant is the input of Mounter.Mount: one desired mount of one Pod.
type Grant struct {
	plan.Mount
	Pod        plan.Ref
	Credential Credential
	// Dead is the dead mount that the new one is to replace, or nil. If a new mount would use the
	// same storage, Mount returns ErrSameStorage.
	Dead *mnt.Record
	// DeadHolder is the holder of Dead, if it has one.
	DeadHolder holder.Ref
	// SourceDeleted is true if Dead failed because its directory was deleted. A directory that has been
	// restored is another one, although it is on the same storage.
	SourceDeleted bool
}

// Flags returns the mount flags that the grant requires.
func (g Grant) Flags() mnt.Flags {
	f := mnt.NoSUID | mnt.NoDev
	if g.ReadOnly() {
		f |= mnt.ReadOnly
	}
	if g.NoExec() {
		f |= mnt.NoExec
	}
	return f
}

// Credential is the Secret that a grant names, as read for the current attempt. It is the zero
// value if the grant names none.
type Credential struct {
	Ref  secret.Ref
	Data secret.Data
}

// Mount is the result of Mounter.Mount: a detached mount with its flags already set.
type Mount struct {
	mnt.Detached
	// Note is an optional remark for the Pod's status.
	Note string
	// Warning describes a guarantee that the mount lacks although it works, or is "". It replaces Note,
	// and is also emitted as an Event.
	Warning string
	// Holder is the holder that the mount comes from, if any.
	Holder holder.Ref
	// SameAsDead is true if the mount has the same directory as Grant.Dead, which therefore works again. The caller
	// keeps that one, with the files that are open in it, and calls Done as if it had attached this one.
	SameAsDead bool
	// Done, if not nil, must be called once, after the attach attempt. If the attach failed, it
	// releases the mount's resources.
	Done func(attached bool)
}

// Attachment describes a mount that is, or was, attached at a target of a Pod.
type Attachment struct {
	Pod      plan.Ref
	Target   string
	Identity plan.Identity
	Record   mnt.Record
	Secret   secret.Ref // Name is "" if the grant names no Secret
	Holder   holder.Ref
}

// Key identifies the mount on this node: "POD-UID/TARGET".
func (a Attachment) Key() string { return mountKey(a.Pod.UID, a.Target) }

func mountKey(podUID, target string) string { return podUID + "/" + target }

// ErrSameStorage means that replacing a dead mount would not help, because the new mount would use
// the same storage. The dead mount recovers when the storage does.
var ErrSameStorage = errors.New("the storage is still the same")

// ErrClaimMissing means that the shared claim is not mounted at its configured path. Nothing is
// created there: a home folder on the agent's own disk would be lost with the agent.
var ErrClaimMissing = errors.New("the shared claim is not mounted on this node")

// ErrReadOnly means that the source of a writable grant is read-only on this node.
var ErrReadOnly = errors.New("the claim, or the filesystem of the source, is mounted read-only on this node")

// ErrTargetOccupied means that the target in the Pod's tree is something other than the agent's
// own empty directory. Only root on the node can cause that.
var ErrTargetOccupied = errors.New("something else occupies the target in the Pod's tree")
