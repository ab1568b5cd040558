package overlay

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"os"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Request describes the copy that an entry of a Pod's grant annotation asks for. Most fields are those of grant.Mount.
type Request struct {
	Pod    plan.Ref
	Key    plan.CopyKey
	Base   grant.Base // Key.Base with the depth, and with the digest of an image
	Branch string
	Secret string
	Size   int64
	// Flags are those of the Pod's bind mount.
	Flags mnt.Flags
	// Owner owns the files of a new copy. If it is only a default, an existing copy with another owner gets no warning.
	Owner           grant.Owner
	OwnerIsExplicit bool
	// IDs is the mapping of the Pod's user namespace. Owner is one of the Pod's own IDs.
	IDs mnt.IDMap
	// SaveInterval and Holder are set only for a workspace, and are kept in its Record.
	SaveInterval time.Duration
	Holder       holder.Ref

	// OpenLower may be nil for a copy of an empty base.
	OpenLower OpenLowerFunc
}

// OpenLowerFunc brings the lower layers of a copy to the node, and keeps them there, through reboots, until
// Config.ReleaseLayers.
type OpenLowerFunc func(ctx context.Context, r BaseRequest) (Lower, error)

// Lower is the read-only layers of a copy, from top to bottom. Each is the zero value if the copy has none.
type Lower struct {
	// PinnedDir is the checkpoint that a fork has started from.
	PinnedDir string
	Snapshot  Snapshot
	Base      Base
}

// BaseRequest holds the arguments of Request.OpenLower.
type BaseRequest struct {
	// Record describes the copy. Its Name identifies the copy to Config.ReleaseLayers. BaseKey
	// and BaseDir come from the last Base, or "" the first time. Owner should own the files, where that is possible.
	Record
	// Regranted is true if the copy's entry was revoked or names another Secret. It then needs the access of a first grant.
	Regranted bool
}

// Base is a detached, read-only mount of a copy's base.
type Base struct {
	mnt.Detached
	// ContentID identifies a base that its source has on the node. Dir is that of one which was unpacked from the store.
	ContentID, Dir string
	// CloneLayers, if not nil, returns an idmapped mount of the same files. It is called if the kernel cannot idmap
	// Detached. Errors: mnt.ErrNotIDMappable.
	CloneLayers func(mnt.IDMap) (mnt.Detached, error)
	Hooks
}

// Hooks adapt a copy to the content of its base. Each may be the zero value.
type Hooks struct {
	// BeforeMount is called with the directories of the base and the snapshot before each mount of the overlay.
	BeforeMount func(layers ...string)
	// InitLayer is called before each mount of the overlay, and fills the empty directory dir. That becomes the layer
	// above the directory base. It is not one of the copy's changes, so nothing saves it.
	InitLayer func(dir, base string) error
	// Warn returns a warning about the files of the overlay, or "". base is the directory of the base.
	Warn func(base string, files *os.Root) string
	// WorkingDir is kept in the copy's Record.
	WorkingDir string
	// Init is called with the root of a new copy of the bare base, and with its owner as the node sees it there.
	Init func(dir string, owner grant.Owner) error
}

// Snapshot is an unpacked snapshot, which is a layer above a copy's base.
type Snapshot struct {
	Dir string
	// Depth is the grant.Base.Depth of the snapshot's origin. The copy needs the same, because the Git objects in the
	// snapshot rely on that history.
	Depth int
}

// Mount is a detached bind mount of a copy.
type Mount struct {
	mnt.Detached
	Copy    string // the copy's ID
	Warning string // "" unless the copy differs from the request, or some of its files need attention
}

// idBytes is the length of a copy's ID, before it is encoded in hex.
const idBytes = 8

// Name returns the Record.Name of the requested copy.
func (r Request) Name() string { return r.record().Name() }

// NewRecord returns the record of a new copy, with an ID that no other copy has or will have.
func (r Request) NewRecord() Record {
	id := make([]byte, idBytes)
	_, _ = rand.Read(id) // it never fails
	rec := r.record()
	rec.ID = hex.EncodeToString(id)
	return rec
}

func (r Request) record() Record {
	snapshot, _ := grant.ParseObjectRef(r.Key.Snapshot) // the zero value for none
	return Record{
		Pod: r.Pod, Key: r.Key, Secret: r.Secret, Base: r.Base, Snapshot: snapshot, Branch: r.Branch, Owner: r.Owner, Size: r.Size,
		SaveInterval: cmp.Or(r.SaveInterval, grant.DefaultSaveInterval), Holder: r.Holder,
	}
}
