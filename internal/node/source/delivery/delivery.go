// Package delivery makes what grants mount.
//
// The kind of a grant says what it is; its delivery says how the node makes it. A
// Maker makes a mount that is attached nowhere yet: to attach, replace and unmount it
// is up to its user, and the same for all of them. Kinds that are made alike share a
// Maker: to add one of those is an entry in grant's kind table and nothing here.
package delivery

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
)

// Mounter makes mounts.
type Mounter interface {
	// Mount makes what a grant mounts, with its Flags, and returns once its storage has
	// answered. It ends when ctx does: a call that may hang goes through package deadline.
	// It is called again for the same grant, such as after a reboot. Explain puts its errors
	// into words.
	Mount(ctx context.Context, g Grant) (Mount, error)
}

// Releaser is a Maker whose mounts need something for as long as they stand: files, a
// process.
type Releaser interface {
	// Release gives that back: the mount stands no more. With cut, whoever still has
	// something open in it gets errors from now on.
	Release(s Attachment, abort bool)
}

// Grant is a grant of a Pod, for a Maker.
type Grant struct {
	plan.Mount
	UID        string // the Pod's
	Credential Credential
	// Dead is the mount of this grant that stands and does not answer, nil where none
	// stands. Make says ErrSameStorage then where there is nothing new to mount.
	Dead *mnt.Record
}

// Credential is the Secret that a grant names, as it was read for this try. The
// zero value stands for none.
type Credential struct {
	Ref  secret.Ref
	Data secret.Data
}

// Mount is what a Maker has made: attached nowhere, with its flags.
type Mount struct {
	mnt.Detached
	// Note is what whoever asked for it should know, "" for nothing.
	Note string
	// Done is told once whether the mount was attached. What it needs is given back
	// where it was not. nil: it needs nothing.
	Done func(attached bool)
}

// Attachment is a mount that stands, or stood.
type Attachment struct {
	Pod      plan.Ref
	Target   string
	Identity plan.Identity
	Record   mnt.Record
	Secret   secret.Ref // that the grant names, without a name where it names none
}

// Key names the mount among those of the node.
func (s Attachment) Key() string { return mountKey(s.Pod.UID, s.Target) }

func mountKey(uid, target string) string { return uid + "/" + target }

// Flags are those that a mount of the grant must have.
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

// ErrSameStorage says of a mount that does not answer that another one would be of the
// same storage: it answers again when that does.
var ErrSameStorage = errors.New("the storage is still the same")

// ErrClaimMissing says that the shared claim is not mounted where the agent
// looks for it. Nothing is made there: a home folder created on the agent's own
// disk would be lost with the agent.
var ErrClaimMissing = errors.New("the shared claim is not mounted on this node")

// ErrReadOnly says that what is to be written to can only be read on this node.
var ErrReadOnly = errors.New("the claim, or the filesystem of the source, is mounted read-only on this node")

// ErrTargetOccupied says that something other than the agent's own folder stands
// at the target in the tree. Only root on the node can put it there.
var ErrTargetOccupied = errors.New("something else stands at the target in the Pod's tree")
