package delivery

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Bind delivers kinds whose content is on the shared claim already.
type Bind struct {
	Table mnt.Table
	// Claim is where the shared claim is mounted on this node, "" where there is none.
	Claim string
	// Owner is given the folders that are made.
	Owner beneath.Owner
	// Bound is how long the claim may take to resolve a source.
	Bound time.Duration
	// Keys are what threads that the claim at this path hangs are charged to.
	Keys func(path string) []deadline.Key
	// Budget counts those threads.
	Budget *deadline.Budget
}

var _ Maker = (*Bind)(nil)

// Make implements Maker. A dead mount is made anew once its source lies on another
// filesystem that answers: the claim has been mounted again.
func (b *Bind) Make(ctx context.Context, g Grant) (Mount, error) {
	made, err := deadline.Do(ctx, b.Budget, b.Bound, func() (Mount, error) { return b.clone(g) }, Mount.Close, b.Keys(b.Claim+"/"+g.Source())...)
	if err != nil && g.Dead != nil {
		err = errors.Join(ErrSameStorage, err)
	}
	return made, err
}

func (b *Bind) clone(g Grant) (Mount, error) {
	claim, err := b.claim()
	if err != nil {
		return Mount{}, err
	}
	defer claim.Close()
	source, err := b.source(claim, g)
	if err != nil {
		return Mount{}, err
	}
	defer source.Close()
	made, err := b.Table.Clone(source, g.Flags())
	if err != nil {
		return Mount{}, err
	}
	return Mount{Detached: made, Note: newFolder(claim, source.Made(), g.Source())}, nil
}

// source resolves a grant's source beneath the claim, and has its storage answer.
func (b *Bind) source(claim *beneath.Dir, g Grant) (*beneath.Dir, error) {
	open := claim.Open
	if g.Creates() && g.Dead == nil {
		open = func(rel string) (*beneath.Dir, error) { return claim.Create(rel, b.Owner) }
	}
	source, err := open(g.Source())
	if err != nil {
		return nil, err
	}
	if g.Dead != nil {
		var place mnt.Place
		if place, err = b.Table.At(source); err == nil && place.Dev == g.Dead.Dev {
			err = ErrSameStorage
		}
	}
	if err == nil {
		// The root of a mount is opened without a question to its server. One that
		// hangs must not get as far as the sandbox, where every look at it hangs too.
		err = mountcheck.Reads(source)
	}
	if err == nil && !g.ReadOnly() {
		err = writable(source)
	}
	if err != nil {
		source.Close()
		return nil, err
	}
	return source, nil
}

// writable refuses a source on a mount or a filesystem that is read-only as a
// whole: a bind of it would be as well, whatever was granted.
func writable(source *beneath.Dir) error {
	var fs unix.Statfs_t
	if err := beneath.Uninterrupted(func() error { return unix.Fstatfs(source.Fd(), &fs) }); err != nil {
		return err
	}
	const readOnly = 0x1 // ST_RDONLY, statfs(2)
	if fs.Flags&readOnly != 0 {
		return ErrReadOnly
	}
	return nil
}

// claim opens the claim anew each time: it may have been mounted, or mounted
// again, after the agent started.
func (b *Bind) claim() (*beneath.Dir, error) {
	claim, err := beneath.OpenRoot(b.Claim)
	if err != nil {
		return nil, errors.Join(ErrClaimMissing, err)
	}
	place, err := b.Table.At(claim)
	if err == nil && !place.MountRoot {
		err = ErrClaimMissing
	}
	if err != nil {
		claim.Close()
		return nil, err
	}
	return claim, nil
}

// Usable says why nothing can be bound on this node now, nil where something can, or no
// claim is to be there.
func (b *Bind) Usable(ctx context.Context) error {
	if b.Claim == "" {
		return nil
	}
	_, err := deadline.Do(ctx, b.Budget, b.Bound, func() (struct{}, error) {
		claim, err := b.claim()
		claim.Close()
		return struct{}{}, err
	}, nil, deadline.Key{Name: "claim", Limit: 1})
	return err
}
