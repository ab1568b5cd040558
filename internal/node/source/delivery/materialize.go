package delivery

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Checkouts is the node's cache of git checkouts. *checkout.Store implements it.
type Checkouts interface {
	Get(ctx context.Context, r checkout.Request) (*checkout.Checkout, error)
	Acquire(key, consumer string) *checkout.Checkout
	Persist(key string) error
	Release(consumer string)
	Recover(keys map[string]string) (missing []string)
	CollectGarbage(ctx context.Context) int64
	Progress(revision string) (phase string, bytes int64)
	MaxBytes() int64
	Close()
}

// Materialize is the mounter for content that must be fetched to the node first: git repositories.
// Its mounts are read-only regardless of the grant, because all Pods on the node share a checkout.
//
// A mount is a local directory, so it fails only with the node's disk. A checkout that is deleted
// by hand is fetched again.
type Materialize struct {
	Defaults
	Table mnt.Table
	// Open opens the store. It is nil if repositories are disabled.
	Open func(ctx context.Context) (Checkouts, error)
	// Timeout is the store's timeout for one checkout.
	Timeout time.Duration
	Log     *slog.Logger

	// Copies returns the Mount.ContentID of each copy-on-write mount's base, by overlay.Record.Name.
	Copies func() map[string]string

	attachments func() []Attachment // set by Start
	opening     sync.Mutex          // held by openStore
	collecting  sync.Mutex          // held during garbage collection

	mu      sync.Mutex // guards the fields below
	store   Checkouts
	openErr error
	closed  bool
}

var (
	_ Mounter    = (*Materialize)(nil)
	_ Maintainer = (*Materialize)(nil)
	_ Closer     = (*Materialize)(nil)
	_ Fetcher    = (*Materialize)(nil)
)

var errNoStore = errors.New("repositories are not enabled on this agent")

// Traits implements Mounter.
func (d *Materialize) Traits() Traits {
	return Traits{WaitingFor: "the repository is being fetched", Slow: true, ExtraTimeout: d.Timeout}
}

// Start implements Maintainer. It opens the store.
func (d *Materialize) Start(ctx context.Context, host Host) {
	d.attachments = host.Attachments
	d.openStore(ctx)
}

// openStore opens the store, unless it is open, and registers the checkouts that are mounted. After
// a failure, Mount returns the error and the next Resync retries.
func (d *Materialize) openStore(ctx context.Context) {
	if d.Open == nil {
		return
	}
	if !d.opening.TryLock() {
		return // an earlier call is still running
	}
	defer d.opening.Unlock()
	if store, _ := d.currentStore(); store != nil || ctx.Err() != nil {
		return
	}
	store, err := d.Open(ctx)
	if err != nil {
		d.Log.Error("opening the checkouts", "error", err)
		d.setStore(nil, err)
		return
	}
	keys := d.Copies()
	for _, a := range d.attachments() {
		keys[a.Key()] = a.CacheKey
	}
	missing := store.Recover(keys)
	accepted := d.setStore(store, nil)
	if !accepted {
		store.Close()
		return
	}
	if len(missing) > 0 {
		d.Log.Warn("mounted checkouts are missing from the disk", "mounts", missing)
	}
}

// setStore records the result of opening the store. It returns false after Close.
func (d *Materialize) setStore(store Checkouts, err error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return false
	}
	d.store, d.openErr = store, err
	return true
}

func (d *Materialize) currentStore() (Checkouts, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.store == nil && d.openErr == nil {
		return nil, errNoStore
	}
	return d.store, d.openErr
}

// Status implements Mounter.
func (*Materialize) Status(Attachment) Status { return Status{Recovery: RecoverByRemount} }

// Probe implements Mounter. It reads .git, because overlayfs can list the root of a deleted checkout from its cache.
func (*Materialize) Probe(_ context.Context, _ Attachment, inRoot RootFunc) error {
	return inRoot(func(root *beneath.Dir) error {
		git, err := root.Open(".git")
		if errors.Is(err, fs.ErrNotExist) {
			return mountcheck.ErrDeleted
		}
		if err != nil {
			return err
		}
		defer git.Close()
		return mountcheck.ReadDir(git)
	})
}

// Mount implements Mounter.
func (d *Materialize) Mount(ctx context.Context, g Grant) (Mount, error) {
	store, err := d.currentStore()
	if err != nil {
		return Mount{}, fetchError(err)
	}
	request := checkout.Request{URL: g.Source(), Revision: g.Identity().Revision, Consumer: mountKey(g.Pod.UID, g.Target()), Pod: g.Pod.UID}
	request.LFSPointers = g.Identity().LFSPointers
	if g.Identity().Secret != "" {
		request.Credential = credential(g.Credential.Data)
	}
	if g.Copy != nil {
		return d.mountBase(ctx, store, request, g)
	}
	content, err := store.Get(ctx, request)
	if err != nil {
		return Mount{}, fetchError(err)
	}
	detached, err := d.clone(content.Path, g.Flags())
	if err != nil {
		store.Release(request.Consumer)
		return Mount{}, err
	}
	var warning string
	if files, err := os.OpenRoot(content.Path); err == nil {
		warning = warnOfPlaceholders(content.Path, files)
		files.Close()
	}
	return Mount{Detached: detached, CacheKey: content.Key, Warning: warning, Done: func(attached bool) {
		if !attached {
			store.Release(request.Consumer)
		}
	}}, nil
}

// mountBase mounts the checkout that is the base of a copy. It contacts the server only for a new copy, or for one
// that is granted again after a revocation. Otherwise an expired token would make the copy's changes inaccessible
// after a reboot.
func (d *Materialize) mountBase(ctx context.Context, store Checkouts, r checkout.Request, g Grant) (Mount, error) {
	r.Consumer = g.Copy.Name()
	r.Owner = new(g.Copy.Owner)
	r.Writable = true
	r.Depth = g.Copy.Base.Depth
	// A workspace keeps what it gets for good, so it is not enough that the server has once given that to the node.
	r.AskHost = g.Copy.IsWorkspace()
	content := store.Acquire(g.Copy.BaseKey, r.Consumer)
	var err error
	switch {
	case content == nil:
		content, err = store.Get(ctx, r)
	case g.Copy.Regranted:
		err = checkAccess(ctx, store, r)
	}
	if err != nil {
		return Mount{}, fetchError(err)
	}
	if err := store.Persist(content.Key); err != nil {
		return Mount{}, err
	}
	base, err := d.openBase(content.Path, g)
	return Mount{Detached: base.Detached, ContentID: content.Key, CopyHooks: base.Hooks}, err
}

// openBase returns a checkout, or one that was restored from the store, as the base of a grant's copy.
func (d *Materialize) openBase(dir string, g Grant) (overlay.Base, error) {
	detached, err := d.clone(dir, 0)
	if err != nil {
		return overlay.Base{}, err
	}
	initCopy := func(dir string, owner grant.Owner) error {
		return checkout.InitCopy(dir, owner, g.Identity().Revision, g.Identity().Branch)
	}
	return overlay.Base{Detached: detached, Hooks: overlay.Hooks{BeforeMount: checkout.AwaitNextSecond, Init: initCopy, Warn: warnOfPlaceholders}}, nil
}

// warnOfPlaceholders names what lacks its content in files, which are those of the checkout in dir, or of a copy of it.
func warnOfPlaceholders(dir string, files *os.Root) string {
	var parts []string
	p := checkout.ReadPlaceholders(dir, files)
	if len(p.Pointers) > 0 {
		parts = append(parts, "these files are pointers until `git lfs pull`: "+overlay.NameFiles(p.Pointers))
	}
	if len(p.Submodules) > 0 {
		parts = append(parts, "these submodules are empty: "+overlay.NameFiles(p.Submodules))
	}
	return strings.Join(parts, "; ")
}

// Dir implements gitbase.Checkouts.
func (d *Materialize) Dir(key, name string) string {
	store, err := d.currentStore()
	if err != nil {
		return ""
	}
	if content := store.Acquire(key, name); content != nil {
		return content.Path
	}
	return ""
}

// MaxBytes implements gitbase.Checkouts.
func (d *Materialize) MaxBytes() int64 {
	store, err := d.currentStore()
	if err != nil {
		return 0
	}
	return store.MaxBytes()
}

// MaxBytesPerPod implements gitbase.Checkouts.
func (d *Materialize) MaxBytesPerPod() int64 { return checkout.MaxPerPod * d.MaxBytes() }

// RefreshIndex implements gitbase.Checkouts.
func (d *Materialize) RefreshIndex(dir string) {
	if err := checkout.RefreshIndex(dir); err != nil {
		d.Log.Warn("failed to refresh the index of a restored Git base: git status will be slow", "error", err)
	}
}

// checkAccess verifies that the request's credential may still read the repository. It uses a separate consumer,
// so that the copy keeps its own checkout even if the request now leads to another, as when the repository has
// become public.
func checkAccess(ctx context.Context, store Checkouts, r checkout.Request) error {
	r.Consumer += " check"
	if _, err := store.Get(ctx, r); err != nil {
		return err
	}
	store.Release(r.Consumer)
	return nil
}

// clone returns a read-only bind mount of a checkout's directory. Only flags decides whether it is noexec, although
// the agent's root may be: Container-Optimized OS mounts /var that way.
func (d *Materialize) clone(dir string, flags mnt.Flags) (mnt.Detached, error) {
	source, err := beneath.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	if err := mountcheck.ReadDir(source); err != nil {
		return nil, err
	}
	return d.Table.CloneOwn(source, flags|mnt.ReadOnly)
}

// Release implements Mounter. The checkout stays cached until it is garbage-collected.
func (d *Materialize) Release(a Attachment, _ bool) error {
	d.release(a.Key())
	return nil
}

func (d *Materialize) release(consumer string) {
	if store, err := d.currentStore(); err == nil {
		store.Release(consumer)
	}
}

// Progress implements Fetcher. It matches by commit ID alone: two repositories with the same commit
// have the same content.
func (d *Materialize) Progress(id plan.Identity) (phase string, bytes int64) {
	if store, err := d.currentStore(); err == nil {
		return store.Progress(id.Revision)
	}
	return "", 0
}

// Resync implements Maintainer. It retries opening the store and removes unused checkouts that exceed
// the cache.
func (d *Materialize) Resync(ctx context.Context) {
	d.openStore(ctx)
	store, err := d.currentStore()
	if err != nil {
		return
	}
	if !d.collecting.TryLock() {
		return // an earlier call is still running
	}
	defer d.collecting.Unlock()
	store.CollectGarbage(ctx)
}

// Close implements Closer. It closes the store and leaves all checkouts on disk.
func (d *Materialize) Close() {
	d.mu.Lock()
	store := d.store
	d.store, d.openErr = nil, nil
	d.closed = true
	d.mu.Unlock()
	if store != nil {
		store.Close()
	}
}
