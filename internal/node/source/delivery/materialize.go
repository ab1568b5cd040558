package delivery

import (
	"context"
	"errors"
	"path"
	"sync"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

// Checkouts makes the content of git grants. *checkout.Store is one.
type Checkouts interface {
	Get(ctx context.Context, r checkout.Request) (*checkout.Checkout, error)
	Release(use string)
	Recover(uses map[string]string) (missing []string)
	CollectGarbage(ctx context.Context) int64
	Progress() []checkout.Progress
	Close()
}

var _ Checkouts = (*checkout.Store)(nil)

// Materialize delivers kinds whose content is nowhere on the node before: a Checkouts
// fetches it, and it is mounted when it is there. It is read-only whatever the grant
// says, because every Pod of the node shares it. Content that nobody uses any more is
// collected later.
//
// What the sandbox sees when it breaks: a local folder, which goes with the node's
// disk. Content that somebody removes by hand is fetched again.
type Materialize struct {
	Table mnt.Table

	mu         sync.Mutex
	store      Checkouts
	openErr    error
	closed     bool
	collecting sync.Mutex
}

var (
	_ Mounter  = (*Materialize)(nil)
	_ Releaser = (*Materialize)(nil)
)

// Serve gives the delivery its store, once, or says why it has none. The contents of
// what stands are kept; those that have gone from the disk are returned.
func (d *Materialize) Serve(store Checkouts, fault error, attached []Attachment) (missing []string) {
	if store != nil {
		keys := make(map[string]string, len(attached))
		for _, s := range attached {
			keys[s.Key()] = checkoutKey(s.Record)
		}
		missing = store.Recover(keys)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		if store != nil {
			store.Close()
		}
		return nil
	}
	d.store, d.openErr = store, fault
	return missing
}

// checkoutKey is the content of a mount, which its record has: a checkout lies at
// ready/KEY/tree, and the root of a bind is where its source lies in its filesystem.
func checkoutKey(rec mnt.Record) string { return path.Base(path.Dir(rec.Root)) }

// Serving tells whether there is a store.
func (d *Materialize) Serving() bool {
	store, _ := d.currentStore()
	return store != nil
}

func (d *Materialize) currentStore() (Checkouts, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.store == nil && d.openErr == nil {
		return nil, errNoStore
	}
	return d.store, d.openErr
}

var errNoStore = errors.New("this agent keeps no checkouts")

// Mount implements Maker.
func (d *Materialize) Mount(ctx context.Context, g Grant) (Mount, error) {
	store, err := d.currentStore()
	if err != nil {
		return Mount{}, &contentError{err: err}
	}
	use := mountKey(g.UID, g.Target())
	request := checkout.Request{URL: g.Source(), Revision: g.Identity().Revision, Consumer: use, Pod: g.UID}
	if g.Identity().Secret != "" {
		request.Credential = credential(g.Credential.Data)
	}
	content, err := store.Get(ctx, request)
	if err != nil {
		return Mount{}, &contentError{err: err}
	}
	made, err := d.clone(content.Path, g.Flags()|mnt.ReadOnly)
	if err != nil {
		store.Release(use)
		return Mount{}, err
	}
	return Mount{Detached: made, Done: func(attached bool) {
		if !attached {
			store.Release(use)
		}
	}}, nil
}

func (d *Materialize) clone(at string, flags mnt.Flags) (mnt.Detached, error) {
	source, err := beneath.OpenRoot(at)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	if err := mountcheck.ReadDir(source); err != nil {
		return nil, err
	}
	return d.Table.Clone(source, flags)
}

// Release implements Supplier.
func (d *Materialize) Release(s Attachment, _ bool) {
	if store, err := d.currentStore(); err == nil {
		store.Release(s.Key())
	}
}

// Progress says how far a commit has come, nil where it is not being fetched. Its id is
// that of no other repository, or of one with the same content.
func (d *Materialize) Progress(revision string) *checkout.Progress {
	store, err := d.currentStore()
	if err != nil {
		return nil
	}
	for _, p := range store.Progress() {
		if p.Revision == revision {
			return &p
		}
	}
	return nil
}

// Collect removes contents that nobody uses, beyond what is kept for the next Pod. It
// returns at once where it is under way.
func (d *Materialize) Collect(ctx context.Context) {
	store, err := d.currentStore()
	if err != nil || !d.collecting.TryLock() {
		return
	}
	defer d.collecting.Unlock()
	store.CollectGarbage(ctx)
}

// Close closes the store. Everything fetched is left.
func (d *Materialize) Close() {
	d.mu.Lock()
	store := d.store
	d.store, d.openErr, d.closed = nil, nil, true
	d.mu.Unlock()
	if store != nil {
		store.Close()
	}
}
