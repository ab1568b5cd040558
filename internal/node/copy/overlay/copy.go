package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Copy is the directory of one copy. That may also hold a copy that is still being created, or the remains of one:
// the copy exists only while it has a record.
type Copy struct {
	directory
	copies *Copies
	name   string // Record.Name
	// newer is set by adopt for a copy in a newer format, and has what could be decoded of its record. Such a copy is
	// unreadable, and cannot even be discarded.
	newer *Record

	// Copies.mu guards these fields, so that they can be read while a slow operation holds the lock.

	// record changes only while the lock is held too.
	record Record
	// key is that of the last request, or else of the record.
	key plan.CopyKey
	// unreadable is true if there is a record that could not be read. The copy is then kept until it is discarded.
	unreadable bool

	// readers has a weight of 1 for each Layers that is open. It is acquired only while the lock is held.
	readers *semaphore.Weighted

	// lock is held while the copy is changed, and guards the fields below.
	lock *semaphore.Weighted
	// previous is the record from before a reset, until the next copy exists.
	previous Record
	// warning is about the files of the overlay, as this agent has last mounted it.
	warning string
	// removed is true once the directory is gone, and Copies no longer has this Copy.
	removed bool
}

func (s *Copies) newCopy(name string) *Copy {
	return &Copy{
		directory: directory{table: s.cfg.Table, threads: s.cfg.Threads, path: filepath.Join(s.cfg.Root, copiesDir, name)},
		copies:    s, name: name, lock: semaphore.NewWeighted(1), readers: semaphore.NewWeighted(allReaders),
	}
}

// Lock waits until nothing else changes the copy, or ctx is canceled.
func (c *Copy) Lock(ctx context.Context) error { return c.lock.Acquire(ctx, 1) }

// Unlock reverts Lock or Copies.Acquire.
func (c *Copy) Unlock() { c.lock.Release(1) }

// Record returns the copy's record, or the zero value if the copy does not exist.
func (c *Copy) Record() Record {
	c.copies.mu.Lock()
	defer c.copies.mu.Unlock()
	return c.record
}

// publish updates Record after the file has been replaced or removed.
func (c *Copy) publish(rec Record) {
	c.copies.mu.Lock()
	defer c.copies.mu.Unlock()
	c.record = rec
	c.unreadable = false
}

func (c *Copy) lastKey() plan.CopyKey {
	c.copies.mu.Lock()
	defer c.copies.mu.Unlock()
	return c.key
}

func (c *Copy) isUnreadable() bool {
	c.copies.mu.Lock()
	defer c.copies.mu.Unlock()
	return c.unreadable
}

// info describes the copy. Its ID is "" if there is none. A copy with an unreadable record gets an ID from its name, so
// that its user can discard it.
func (c *Copy) info() Info {
	rec := c.Record()
	rec.Key = c.lastKey()
	unreadable := c.isUnreadable()
	if unreadable {
		digest := strings.TrimPrefix(c.name, podOf(c.name)+".")
		rec.ID = digest[:min(len(digest), 2*idBytes)]
		rec.Base = rec.Key.Base
		rec.Size = c.imageSize()
	}
	info := rec.info()
	info.Unreadable = unreadable
	return info
}

// adopt reads what an earlier agent left in the copy's directory. No other goroutine knows the copy yet.
func (c *Copy) adopt() {
	log := c.copies.cfg.Log.With("copy", c.name)
	rec, err := readRecord(c.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.unreadable = true
		log.Error("the record of a copy cannot be read", "error", err)
	}
	if errors.Is(err, errNewer) {
		c.newer = &rec
		return
	}
	if rebooted := rec.Exists() && !c.isMounted(diskDir); rebooted {
		// The base is no longer mounted, so the copy needs no holder.
		rec.Holder = holder.Ref{}
		// A power cut can keep a write and lose its ctime, by which the index finds changes.
		_ = beneath.RemoveAll(c.path, indexDir)
	}
	c.record = rec
	c.key = rec.Key
	if err := c.thaw(); err != nil {
		log.Error("thawing a copy", "error", err)
	}
}

// thaw ends a freeze whose watchdog was killed. A freeze that was blocked can complete at any later time.
func (c *Copy) thaw() error {
	upper, err := c.openUpper()
	if err != nil {
		return nil // the copy is not mounted
	}
	defer upper.Close()
	return fsfreeze.Thaw(upper)
}

// isAuthorized reports whether the access to the base that was checked for rec still covers r.
func (c *Copy) isAuthorized(rec Record, r Request) bool {
	return c.IsGranted() && rec.Secret == r.Secret
}

// lowerLayers are the read-only layers of a copy, and the record that names them.
type lowerLayers struct {
	Record
	base Base // the zero value for an empty base
	ids  mnt.IDMap
}

func (l lowerLayers) close() {
	if l.base.Detached != nil {
		l.base.Close()
	}
}

// openLower brings the layers of rec to the node, unless they are there.
func (c *Copy) openLower(ctx context.Context, r Request, rec Record) (lowerLayers, error) {
	if r.OpenLower == nil {
		return lowerLayers{Record: rec, ids: r.IDs}, nil
	}
	opened, err := r.OpenLower(ctx, BaseRequest{Record: rec, Regranted: !c.isAuthorized(rec, r)})
	if err != nil {
		return lowerLayers{}, err
	}
	if rec.HasSnapshot() {
		rec.Base.Depth = opened.Snapshot.Depth
	}
	rec.PinnedDir, rec.SnapshotDir = opened.PinnedDir, opened.Snapshot.Dir
	rec.BaseKey, rec.BaseDir = opened.Base.ContentID, opened.Base.Dir
	rec.WorkingDir = opened.Base.WorkingDir
	return lowerLayers{Record: rec, base: opened.Base, ids: r.IDs}, nil
}

// Remount makes an existing copy writable and mounted on the node, with its changes. It requires the copy's lock.
func (c *Copy) Remount(ctx context.Context, r Request) error {
	if c.HasFailed() {
		return errFailed
	}
	if err := c.completeCutOff(ctx); err != nil {
		return err
	}
	old := c.Record()
	lower, err := c.openLower(ctx, r, old)
	if err != nil {
		return err
	}
	defer lower.close()
	if usable := c.isWritable() && c.hasBase(lower.base.Detached); !usable {
		if err := c.replaceOverlay(ctx, lower); err != nil {
			return err
		}
	}
	lower.Key, lower.Secret, lower.Holder = r.Key, r.Secret, r.Holder
	if lower.Record == old {
		return nil
	}
	// The image or the Secret has another name, or a layer was missing and has been fetched again.
	return c.writeRecord(lower.Record)
}

// replaceOverlay mounts a new overlay: after a reboot, MakeReadOnly or CutOff, or because the base is another directory,
// as when an image has a new holder.
func (c *Copy) replaceOverlay(ctx context.Context, lower lowerLayers) error {
	// Processes can keep using the old overlay, and the new one would not see what they change in the upper directory.
	if err := c.MakeReadOnly(ctx); err != nil {
		return err
	}
	// The disk stays mounted: the old overlay may still be in use, and an image can have only one loop device.
	if err := c.unmount(ctx, overlayAnd(baseDir)...); err != nil {
		return err
	}
	return c.mountAll(ctx, lower)
}

// Bind returns a mount of the copy for the Pod, and grows the copy if r has a larger size. The copy must be mounted on
// the node. Bind requires its lock.
func (c *Copy) Bind(ctx context.Context, r Request) (Mount, error) {
	_ = os.WriteFile(c.join(grantedFile), nil, 0o600) // without it, the next mount only checks the access again
	sizeWarning := c.resize(ctx, r.Size)
	merged, err := c.openMount(mergedDir)
	if err != nil {
		return Mount{}, err
	}
	defer merged.Close()
	clone, err := c.table.Clone(merged, r.Flags)
	if err != nil {
		return Mount{}, fmt.Errorf("cloning the copy's mount: %w", err)
	}
	rec := c.Record()
	return Mount{Detached: clone, Copy: rec.ID, Warning: cmp.Or(sizeWarning, rec.warnOfDifference(r), c.warning)}, nil
}

// maintain removes the remains of a copy that does not exist. It thaws one that does, and fills the small holes that the
// loop driver punches when ext4 zeroes a range. It requires the copy's lock.
func (c *Copy) maintain(ctx context.Context) error {
	rec := c.Record()
	switch {
	case c.removed, c.isUnreadable():
		return nil
	case c.previous.Exists(): // the copy was reset, and keeps its space for the next one
		return nil
	case rec.IsWorkspace() && !c.IsUnsaved(): // it is being rewound or removed, and may have no image
		return nil
	case !rec.Exists():
		return c.discard(ctx)
	}
	thawErr := c.thaw()
	fillErr := diskspace.Allocate(c.join(imageFile), rec.Size+rec.Extra)
	return errors.Join(thawErr, fillErr)
}
