package overlay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// generations returns the stored generations of the record's workspace.
func (s *Store) generations(ctx context.Context, rec record) generations.Store {
	return generations.Store{Files: s.claimDir(ctx, rec.Pod, rec.workspace().UID)}
}

func (s *Store) writer(rec record) generations.Writer {
	return generations.Writer{ID: rec.ID, Node: s.host.Node, Pod: rec.Pod.Name, PodUID: rec.Pod.UID}
}

// openWorkspace creates the view of a workspace. Its record precedes the lock, so that no crash leaves a lock that the
// node does not know of. The lock precedes the restore, so that no other writer deletes the archives.
func (v *view) openWorkspace(ctx context.Context, r Request, rec record) error {
	store, name := v.store.generations(ctx, rec), rec.workspace().Name
	head, err := store.Head()
	if err != nil {
		return explainClaim(grant.CodeWorkspaceRefused, err)
	}
	next, ok := head.OpenFor(v.store.writer(rec), r.Takeover)
	switch {
	case !ok:
		return refuse(grant.CodeWorkspaceInUse, "the workspace %s is open in the Pod %s on the node %s, or waits for its final save: unmount it there, or wait. "+
			"Only if that node is lost, delete the Node, or set the takeover %s to lose the changes since the last save", name, head.Writer.Pod, head.Writer.Node, head.Writer.ID)
	case len(next.Chain) == 0:
	case !next.Base.SameContent(rec.Base):
		return refuse(grant.CodeWorkspaceRefused, "the workspace %s has the base %s, not %s: give the mount that base", name, next.Base, rec.Base)
	default:
		rec.Base.Depth = next.Base.Depth
	}
	rec.Loss = next.Loss(r.MinRecord)
	lower, err := v.openLower(ctx, r, rec)
	if err != nil {
		return err
	}
	defer lower.close()
	cached := v.store.images.take(v.directory, rec, next.LastSave())
	if !cached {
		err = v.allocate(ctx, rec.Size)
	}
	if err == nil {
		err = v.save(lower.record)
	}
	if err != nil {
		return err
	}
	w := v.newSaver()
	w.start()
	next.Base = lower.Base
	if next, err = store.Commit(next); err != nil {
		return explainClaim(grant.CodeWorkspaceRefused, err)
	}
	w.update(func(s *saverState) { s.Record = next.Number })
	if cached {
		err = v.store.count(&v.store.counts.Resumes, v.mountAll(ctx, lower))
	} else {
		err = v.store.count(&v.store.counts.Restores, w.restore(ctx, lower, next))
	}
	if err != nil {
		return err
	}
	if marked, err := store.MarkResumed(next); err == nil { // otherwise the next writer reports the loss too
		next = marked
	}
	w.update(func(s *saverState) { s.parent, s.Record = next.LastSave().Digest, next.Number })
	w.audit(audit.OpenWorkspace, next.LastSave().Digest, "")
	if err := os.WriteFile(v.join(unsavedFile), nil, 0o600); err != nil {
		return err
	}
	return syncPaths(v.path)
}

// restore fills the view's empty image with the head's content, and mounts it.
func (w *saver) restore(ctx context.Context, lower lowerLayers, head generations.Record) error {
	if err := w.podMemory.Acquire(ctx, 1); err != nil {
		return err
	}
	defer w.podMemory.Release(1)
	defer w.update(func(s *saverState) { s.Progress = grant.Progress{} })
	if err := w.mountDisk(ctx); err != nil {
		return err
	}
	capacity := w.statfs(diskDir).Blocks
	err := w.fill(ctx, lower, head)
	if isFull(err) {
		// A filesystem that has grown has less metadata than a new one of its size, or more inodes.
		lower.Extra = (lower.Size/4>>20 + 128) << 20
		if err = w.unmountAll(ctx); err == nil {
			err = w.allocate(ctx, lower.Size+lower.Extra)
		}
		if err == nil {
			err = w.save(lower.record)
		}
		if err == nil {
			err = w.mountDisk(ctx)
		}
		if err != nil {
			return err
		}
		err = w.fill(ctx, lower, head)
	}
	switch {
	case isFull(err):
		return refuse(grant.CodeNoSpace, "the workspace's content does not fit into %s: increase its size", grant.FormatSize(lower.Size))
	case errors.Is(err, layer.ErrDamaged):
		return explainDamage(w.store.generations(ctx, w.rec), head, err)
	case err != nil:
		return err
	}
	w.keepFromTenant(layer.Slack(lower.Size) + int64(w.statfs(diskDir).Blocks-capacity)*blockSize)
	upper, err := w.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	if digest := head.LastSave().Digest; os.MkdirAll(w.join(indexDir), 0o700) == nil && digest != "" {
		_ = layer.WriteIndex(ctx, layer.Stack{Upper: upper, ListingSlots: w.store.listingSlots}, w.join(indexDir), digest) // without it, the next save is full
	}
	return withFile(upper, func(f *os.File) error { return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd()))) })
}

// fill restores the chain into the upper directory of the mounted image, and mounts the overlay.
func (w *saver) fill(ctx context.Context, lower lowerLayers, head generations.Record) error {
	if len(head.Chain) == 0 {
		return w.initialize(ctx, lower)
	}
	chain, closeChain, err := w.store.generations(ctx, w.rec).OpenChain(head.Chain)
	defer closeChain()
	if err != nil {
		return err
	}
	disk, err := w.openDisk()
	if err != nil {
		return err
	}
	defer disk.Close()
	// With a work directory, the root keeps the attributes that it is restored with.
	if err := errors.Join(disk.Touch(slackFile), disk.Mkdir(upperDir, 0o755), disk.Mkdir(workDir, 0o700)); err != nil {
		return err
	}
	upper, err := w.openUpper()
	if err != nil {
		return err
	}
	defer upper.Close()
	restored, synced := make(chan struct{}), make(chan error, 1)
	go func() { synced <- withFile(upper, func(f *os.File) error { return syncUntil(f, restored) }) }()
	_, err = layer.Restore(ctx, chain, upper, layer.RestoreOptions{Owner: lower.Owner, SetID: true, Progress: w.progress(true)})
	close(restored)
	if err := cmp.Or(err, <-synced); err != nil {
		return err
	}
	if err := w.mountAll(ctx, lower); err != nil || w.isWritable() {
		return err
	}
	return unix.ENOSPC // overlayfs falls back to read-only if it cannot use its work directory
}

// syncUntil keeps writing back the filesystem of f, which would take a third of a restore's time if it came afterwards.
func syncUntil(f *os.File, done <-chan struct{}) (err error) {
	for err == nil {
		select {
		case <-done:
			return nil
		case <-time.After(20 * time.Millisecond):
			err = os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
		}
	}
	return err
}

// keepFromTenant allocates that much of the view's filesystem, or as much as is free. The next restore gets the space.
func (d directory) keepFromTenant(bytes int64) {
	_ = diskspace.Allocate(d.join(diskDir+"/"+slackFile), bytes)
}

// explainDamage names the first damaged archive, and what the user can continue from.
func explainDamage(store generations.Store, head generations.Record, cause error) error {
	i := slices.IndexFunc(head.Chain, func(a generations.Archive) bool {
		f, closeFile, err := store.Files.Open(a.Name)
		if err != nil {
			return errors.Is(err, fs.ErrNotExist)
		}
		defer closeFile()
		digest := sha256.New()
		_, err = io.CopyBuffer(digest, io.NewSectionReader(f, 0, f.Size), make([]byte, 1<<20))
		return err == nil && fmt.Sprintf("sha256:%x", digest.Sum(nil)) != a.Digest
	})
	if i < 0 {
		return errors.Join(ErrDamaged, refuse(grant.CodeWorkspaceRefused, "the workspace cannot be restored: %v", cause))
	}
	before := "the bare base"
	if save := head.Before(i).LastSave(); save.Name != "" {
		before = "the save of " + save.SavedAt.Format(time.RFC3339)
	}
	return errors.Join(ErrDamaged, refuse(grant.CodeWorkspaceRefused, "the workspace's file %s on the shared volume is damaged or missing: "+
		"restore it from a backup, or set the takeover %[1]s to lose all changes since %s", head.Chain[i].Name, before))
}

// explainClaim puts the errors of a workspace's generations into words.
func explainClaim(code grant.Code, err error) error {
	switch {
	case errors.Is(err, generations.ErrConflict) && code == grant.CodeWorkspaceRefused:
		return refuse(grant.CodeWorkspaceInUse, "another Pod is using the workspace")
	case errors.Is(err, generations.ErrNewer):
		return refuse(code, "%v", err)
	case errors.Is(err, generations.ErrDamaged):
		return refuse(code, "%v: restore that file from a backup, or see \"A damaged workspace\" in the documentation", err)
	case errors.Is(err, fs.ErrNotExist):
		return errors.Join(refuse(code, "the workspace's directory does not exist on this node's claim: it has been deleted, or this node has another claim"), err)
	}
	return err
}
