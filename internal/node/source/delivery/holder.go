package delivery

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/anchor"
	"github.com/datalayer/node-mounts/internal/node/source/image"
	"github.com/datalayer/node-mounts/internal/plan"
)

// pullTimeout is how long a mount may be pending while its holder starts. Images of models take that long.
const pullTimeout = 30 * time.Minute

// Holder is the mounter for PersistentVolumeClaims and images. kubelet mounts each of them in a holder Pod, the agent
// keeps a clone of that mount (an anchor, see package anchor), and every grant starts as a bind mount of the anchor.
type Holder struct {
	Defaults
	Pods   Pods
	Config anchor.Config
	// ContentStores have the configurations of the node's images.
	ContentStores image.ContentStores
	// RuntimeNamespace is the path of the mount namespace in which the container runtime keeps the layers of images.
	RuntimeNamespace string
	// AllowCachedImages accepts holders whose image no registry has authorized.
	AllowCachedImages bool

	anchors *anchor.Store // set by Load
	host    Host          // set by Start
}

var (
	_ Mounter    = (*Holder)(nil)
	_ Maintainer = (*Holder)(nil)
	_ Retainer   = (*Holder)(nil)
)

var errHolderLost = &grant.Refusal{
	Code:    grant.CodeMountDead,
	Message: "its holder Pod was killed, so Kubernetes no longer keeps the volume mounted: the agent restores the mount once a new holder runs",
}

// Traits implements Mounter.
func (*Holder) Traits() Traits {
	return Traits{WaitingFor: "its holder Pod is starting", Slow: true, ExtraTimeout: pullTimeout, Movable: true}
}

// Load implements Retainer. Only the journal records which Pods use a holder.
func (d *Holder) Load() (_ []plan.Ref, err error) {
	d.anchors, err = anchor.Open(d.Config)
	if err != nil {
		return nil, fmt.Errorf("reading the holders in use: %w", err)
	}
	return nil, nil
}

// Retain implements Retainer.
func (d *Holder) Retain(ctx context.Context, podUID string, used Used) error {
	d.anchors.Retain(ctx, podUID, used.Holders)
	return nil
}

// Start implements Maintainer.
func (d *Holder) Start(_ context.Context, host Host) {
	d.host = host
	d.anchors.Start(host.Lifetime, host.Enqueue)
}

// Resync implements Maintainer.
func (d *Holder) Resync(ctx context.Context) { d.anchors.Resync(ctx) }

// Mount implements Mounter.
func (d *Holder) Mount(ctx context.Context, g Grant) (Mount, error) {
	a, err := d.awaitAnchor(ctx, g)
	if err != nil {
		return Mount{}, err
	}
	mount, err := d.clone(ctx, a, g)
	if err != nil {
		a.Done()
		return Mount{}, err
	}
	mount.Holder = a.Ref()
	if g.Kind() == grant.KindImage {
		mount.CacheKey = mount.Holder.ID // not the digest: the image of a holder that has exited lists as empty
		mount.CloneLayers = d.layerCloner(ctx, a, g.Flags())
	}
	if digest := mount.Holder.Digest; digest != "" {
		mount.Note = "image " + digest
		mount.ContentID = grant.PinImage(g.Source(), digest)
		if g.Target() == rootfs.Target {
			mount.CopyHooks.InitLayer = d.initLayer(digest)
			mount.CopyHooks.WorkingDir = d.workingDir(digest, mount.Detached)
		}
	}
	mount.Done = func(attached bool) {
		if attached {
			a.AddUser(g.Pod.UID)
		}
		a.Done()
	}
	return mount, nil
}

// clone returns a bind mount of the grant's directory in the volume.
func (d *Holder) clone(ctx context.Context, a *anchor.Anchor, g Grant) (Mount, error) {
	var path string
	if g.Kind() == grant.KindVolume {
		_, path = grant.SplitVolume(g.Source())
	}
	return deadline.Do(ctx, d.Config.Threads, d.Config.Timeout, func() (mount Mount, err error) {
		source, err := openBeneath(a, path)
		if err != nil {
			return mount, err
		}
		defer source.Close()
		if err := checkSource(source, g); err != nil {
			return mount, err
		}
		isWritableRoot := path == "" && !g.ReadOnly()
		if isWritableRoot {
			mount.Note = chownIfNew(source, g.Owner())
		}
		if g.Kind() == grant.KindVolume {
			mount.Note = joinNotes(mount.Note, noExecNote(source, g))
		}
		mount.Detached, err = d.Config.Table.Clone(source, g.Flags())
		return mount, err
	}, Mount.Close, volumeKey(a.Ref()))
}

// layerCloner returns the Mount.CloneLayers of an image. It uses the layers of the overlay that the container runtime
// has mounted, which stay on the node as long as the holder does.
func (d *Holder) layerCloner(ctx context.Context, a *anchor.Anchor, flags mnt.Flags) func(mnt.IDMap) (mnt.Detached, error) {
	ref := a.Ref()
	return func(ids mnt.IDMap) (mnt.Detached, error) {
		return deadline.Do(ctx, d.Config.Threads, d.Config.Timeout, func() (mnt.Detached, error) {
			root, err := a.Open()
			if err != nil {
				return nil, err
			}
			defer root.Close()
			clone, err := ids.CloneOverlay(root, d.RuntimeNamespace, flags)
			if errors.Is(err, mnt.ErrNotIDMappable) { // the cause names the node's paths, so the status omits it
				d.Config.Log.Warn("mounting the layers of an image", "holder", ref.Name, "error", err)
				return nil, errImageNotIDMappable
			}
			return clone, err
		}, mnt.Detached.Close, volumeKey(ref))
	}
}

// threadsPerVolume limits the calls in progress or hung on one holder's volume.
const threadsPerVolume = 8

func volumeKey(ref holder.Ref) deadline.Key {
	return deadline.Key{Name: "volume:" + ref.ID, Limit: threadsPerVolume, Shared: true}
}

// openBeneath opens a directory of the volume, or its root if path is "".
func openBeneath(a *anchor.Anchor, path string) (*beneath.Dir, error) {
	root, err := a.Open()
	if err != nil || path == "" {
		return root, err
	}
	defer root.Close()
	dir, err := root.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, &grant.Refusal{Code: grant.CodeMountFailed, Message: "the directory does not exist in the claim: mount the whole claim and create it, or correct the path"}
	}
	return dir, err
}

// chownIfNew gives the root of a newly provisioned volume to owner. It returns a note for the status if it did,
// and otherwise "". Unlike fsGroup, it never changes the owner or the mode of a user's files. If the storage
// refuses, the agent's check for write access reports the consequence.
func chownIfNew(root *beneath.Dir, owner grant.Owner) (note string) {
	if owner.UID == 0 || !isNewVolume(root) {
		return ""
	}
	if err := unix.Fchownat(root.Fd(), "", owner.UID, owner.GID, unix.AT_EMPTY_PATH); err != nil {
		return ""
	}
	return fmt.Sprintf("the volume was empty and belonged to root: its owner is now %s", owner)
}

// isNewVolume reports whether a volume is known to be as mkfs has left it: empty, and writable only by root.
func isNewVolume(root *beneath.Dir) bool {
	var st unix.Stat_t
	if err := unix.Fstat(root.Fd(), &st); err != nil {
		return false
	}
	ownedByRoot := st.Uid == 0 && st.Gid == 0
	worldWritable := st.Mode&unix.S_IWOTH != 0
	if !ownedByRoot || worldWritable {
		return false
	}
	names, err := root.ReadDirNames(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return false
	}
	return !slices.ContainsFunc(names, func(name string) bool { return name != "lost+found" })
}

// Status implements Mounter. A mount is dead as soon as its holder has exited, although it may still respond:
// an image that the runtime has removed lists as empty, without an error.
func (d *Holder) Status(a Attachment) Status {
	running := d.anchors.Running(a.Holder)
	if running.Err() == nil {
		return Status{Lease: running}
	}
	return Status{Monitored: true, Err: errHolderLost, Recovery: RecoverByRemount, Lease: running}
}
