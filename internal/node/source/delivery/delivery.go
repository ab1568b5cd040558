// Package delivery creates the mount for each grant.
//
// Every kind of grant has a delivery (see grant.KindInfo), and every delivery has a Mounter:
//
//	bind         Bind         a directory on the shared volume
//	filesystem   Filesystem   an NFS export
//	materialize  Materialize  a git checkout on the node's disk
//	process      Process      a FUSE filesystem: buckets and bridges, each with a Runner
//	memory       Memory       the keys of a Secret in a tmpfs
//	holder       Holder       a PersistentVolumeClaim or an image, which kubelet mounts in a holder Pod
//	overlay      Overlay      a private, writable copy of any of the above: every grant with the mode cow
//
// A Mounter returns a detached mount. Attaching, replacing and unmounting it is the caller's job,
// and is the same for all of them. A new kind that uses an existing delivery needs only an entry
// in the kind table of package grant. A new delivery is a Mounter and an entry in NewMounters.
package delivery

import (
	"context"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Grant is the input of Source.Mount: one desired mount of one Pod.
type Grant struct {
	plan.Mount
	Pod plan.Ref
	// Credential is unset if the mount MayHaveStoredBase. The mounter then calls ReadCredential if it needs it.
	Credential     Credential
	ReadCredential func(context.Context) (Credential, error)
	// IDs is the mapping of the Pod's user namespace. Only a source with Traits.MapsIDs needs it.
	IDs mnt.IDMap
	// Dead is the dead mount that the new one may replace, or nil.
	Dead *mnt.Record
	// Copy is set if the mount is to be the base of a copy-on-write mount. Most sources can ignore it.
	Copy *overlay.BaseRequest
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

// Mount is the result of Source.Mount: a detached mount with its flags already set, and what the agent has to
// record, report and release for it.
type Mount struct {
	mnt.Detached
	// ContentID lets the source find exactly this content again, or is "" if the grant's fields do.
	ContentID string
	// CacheKey is set if the files never change, and the node keeps one copy of them for Pods that have nothing else in
	// common. Mounts with equal keys show the same copy. Mounters.Mount returns a new overlay of it.
	CacheKey string
	// Done, if not nil, must be called once, after the attach attempt. If the attach failed, it ends the lease on the
	// mount's resources, which otherwise lasts until Mounter.Release.
	Done func(attached bool)
	// Holder is the holder that the mount comes from, if any. Its lease lasts while the journal names it.
	Holder holder.Ref
	// Copy is the ID of the writable copy that the mount shows, or "".
	Copy string
	// CloneLayers is set if Detached may be an overlay. It returns a new overlay of the same layers, which is idmapped
	// unless the mapping is zero. It is called before Done. Errors: mnt.ErrNotIDMappable if the layers are unusable.
	CloneLayers func(mnt.IDMap) (mnt.Detached, error)
	// CopyHooks apply if the mount is the base of a copy-on-write mount.
	CopyHooks overlay.Hooks
	// Note is an optional remark for the Pod's status.
	Note string
	// Warning describes a guarantee that the mount lacks although it works, or is "". It replaces Note,
	// and is also emitted as an Event.
	Warning string
}

// WarningPrefix precedes a warning in the Note of a mount's record.
const WarningPrefix = "warning: "

// Attachment describes a mount that is, or was, attached at a target of a Pod.
type Attachment struct {
	Pod      plan.Ref
	Target   string
	Identity plan.Identity
	Record   mnt.Record
	Secret   secret.Ref // Name is "" if the grant names no Secret
	Holder   holder.Ref
	Copy     string // Mount.Copy
	CacheKey string // Mount.CacheKey
}

// Key identifies the mount on this node: "POD-UID/TARGET".
func (a Attachment) Key() string { return mountKey(a.Pod.UID, a.Target) }

func mountKey(podUID, target string) string { return podUID + "/" + target }
