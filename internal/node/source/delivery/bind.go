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

// Bind is the mounter for directories on the shared claim.
type Bind struct {
	Table mnt.Table
	// Claim is the mount point of the shared claim on this node, or "" if there is none.
	Claim string
	// Owner is the owner of the directories that Mount creates.
	Owner beneath.Owner
	// Timeout is how long resolving a source on the claim may take.
	Timeout time.Duration
	// BudgetKeys are what threads that the claim at this path hangs are charged to.
	BudgetKeys func(path string) []deadline.Key
	// Budget limits the threads that are blocked on the claim.
	Budget *deadline.Budget
}

var _ Mounter = (*Bind)(nil)

// Mount implements Mounter. It replaces a dead mount only if the source is now on a different,
// responsive filesystem, which means that the claim has been remounted.
func (b *Bind) Mount(ctx context.Context, g Grant) (Mount, error) {
	mount, err := deadline.Do(ctx, b.Budget, b.Timeout, func() (Mount, error) { return b.clone(g) }, Mount.Close, b.BudgetKeys(b.Claim+"/"+g.Source())...)
	if err != nil && g.Dead != nil {
		err = errors.Join(ErrSameStorage, err)
	}
	return mount, err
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
	mount, err := b.Table.Clone(source, g.Flags())
	if err != nil {
		return Mount{}, err
	}
	return Mount{Detached: mount, Note: newDirectoryNote(claim, source.FirstCreated(), g.Source())}, nil
}

// openSource resolves a grant's source beneath the claim and checks that its storage responds.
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
		// Opening the root of a mount does not contact its server. A hung mount must not reach the
		// sandbox, where every access to it would hang too.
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

// checkWritable rejects a source on a read-only mount or filesystem: a bind mount of it would be
// read-only regardless of the grant.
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

// openClaim opens the claim. The result is not cached, because the claim may be mounted or
// remounted after the agent has started.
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
