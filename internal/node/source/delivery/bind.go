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
	// Timeout is how long the claim may take to resolve a source.
	Timeout time.Duration
	// BudgetKeys are what threads that the claim at this path hangs are charged to.
	BudgetKeys func(path string) []deadline.Key
	// Budget counts those threads.
	Budget *deadline.Budget
}

var _ Mounter = (*Bind)(nil)

// Mount implements Maker. A dead mount is made anew once its source lies on another
// filesystem that answers: the claim has been mounted again.
func (b *Bind) Mount(ctx context.Context, g Grant) (Mount, error) {
	made, err := deadline.Do(ctx, b.Budget, b.Timeout, func() (Mount, error) { return b.clone(g) }, Mount.Close, b.BudgetKeys(b.Claim+"/"+g.Source())...)
	if err != nil && g.Dead != nil {
		err = errors.Join(ErrSameStorage, err)
	}
	return made, err
}

func (b *Bind) clone(g Grant) (Mount, error) {
	claim, err := b.openClaim()
	if err != nil {
		return Mount{}, err
	}
	defer claim.Close()
	source, err := b.openSource(claim, g)
	if err != nil {
		return Mount{}, err
	}
	defer source.Close()
	made, err := b.Table.Clone(source, g.Flags())
	if err != nil {
		return Mount{}, err
	}
	return Mount{Detached: made, Note: newDirectoryNote(claim, source.FirstCreated(), g.Source())}, nil
}

// openSource resolves a grant's source beneath the claim, and has its storage answer.
func (b *Bind) openSource(claim *beneath.Dir, g Grant) (*beneath.Dir, error) {
	open := claim.Open
	if g.CreatesSource() && g.Dead == nil {
		open = func(rel string) (*beneath.Dir, error) { return claim.Create(rel, b.Owner) }
	}
	source, err := open(g.Source())
	if err != nil {
		return nil, err
	}
	if g.Dead != nil {
		var place mnt.DirInfo
		if place, err = b.Table.Stat(source); err == nil && place.Dev == g.Dead.Dev {
			err = ErrSameStorage
		}
	}
	if err == nil {
		// The root of a mount is opened without a question to its server. One that
		// hangs must not get as far as the sandbox, where every look at it hangs too.
		err = mountcheck.ReadDir(source)
	}
	if err == nil && !g.ReadOnly() {
		err = checkWritable(source)
	}
	if err != nil {
		source.Close()
		return nil, err
	}
	return source, nil
}

// checkWritable refuses a source on a mount or a filesystem that is read-only as a
// whole: a bind of it would be as well, whatever was granted.
func checkWritable(source *beneath.Dir) error {
	var fs unix.Statfs_t
	if err := beneath.IgnoringEINTR(func() error { return unix.Fstatfs(source.Fd(), &fs) }); err != nil {
		return err
	}
	const readOnly = 0x1 // ST_RDONLY, statfs(2)
	if fs.Flags&readOnly != 0 {
		return ErrReadOnly
	}
	return nil
}

// openClaim opens the claim anew each time: it may have been mounted, or mounted
// again, after the agent started.
func (b *Bind) openClaim() (*beneath.Dir, error) {
	claim, err := beneath.OpenRoot(b.Claim)
	if err != nil {
		return nil, errors.Join(ErrClaimMissing, err)
	}
	place, err := b.Table.Stat(claim)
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
	_, err := deadline.Do(ctx, b.Budget, b.Timeout, func() (struct{}, error) {
		claim, err := b.openClaim()
		claim.Close()
		return struct{}{}, err
	}, nil, deadline.Key{Name: "claim", Limit: 1})
	return err
}
