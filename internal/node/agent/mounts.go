package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/panics"
)

// What is mounted in a Pod's tree is attached, replaced, asked and unmounted here, and
// nowhere else, whatever made it.

// attachAll attaches what has been made. All of it is in the journal before the first is
// attached. A grant that failed is remembered and costs the others nothing; the error is
// the journal's, and then none was attached.
func (p *pass) attachAll(ctx context.Context, results []result) error {
	before, attachable := len(p.j.Mounts), results[:0:0]
	for _, m := range results {
		if m.err != nil {
			p.fail(m, m.err)
			continue
		}
		attachable = append(attachable, m)
		if m.dead == nil {
			p.j.Mounts = append(p.j.Mounts, journal.Entry{
				Target: m.grant.Target(), Identity: m.grant.Identity(), State: journal.Granting, Origin: m.grant.Origin(), MountedAt: p.Clock.Now().UTC(),
			})
		}
	}
	if len(attachable) == 0 {
		return nil
	}
	if err := p.save(); err != nil {
		for _, m := range attachable {
			m.settle(false)
		}
		if len(p.j.Mounts) == before {
			return nil // what is dead stays in its place
		}
		p.j.Mounts = p.j.Mounts[:before]
		p.reserve(before)
		return err
	}
	for _, m := range attachable {
		var rec mnt.Record
		err := panics.CatchAndLog(p.Log, func() (err error) {
			if m.dead != nil {
				rec, err = p.replace(ctx, m)
			} else {
				rec, err = p.attach(m)
			}
			if want := (delivery.Grant{Mount: m.grant}).Flags(); err == nil && rec.Flags&want != want {
				err = fmt.Errorf("it was made with the flags %s, and the grant has %s", rec.Flags, want)
			}
			return err
		}, "pod", p.j.Ref(), "target", m.grant.Target())
		if err != nil {
			p.fail(m, err)
			p.clearTarget(ctx, m)
			continue
		}
		rec.Note = m.Note
		old := *p.j.Find(m.grant.Target())
		p.stands(m, rec)
		switch {
		case m.dead == nil:
		case p.ways[m.grant.Delivery()].cut:
			p.auditUnmounted(old)
		default:
			p.hold(ctx, []journal.Held{{Target: old.Target, Entry: old, Record: *m.dead}})
		}
	}
	p.note()
	return nil
}

// stands records a mount that has been attached.
func (p *pass) stands(m result, rec mnt.Record) {
	target := m.grant.Target()
	e := p.j.Find(target)
	e.State, e.Record = journal.Mounted, &rec
	delete(p.failures, target)
	delete(p.dead, target)
	if m.dead != nil {
		p.renewed[target] = p.Clock.Now()
		p.forgetSeen(target)
		e.Origin, e.MountedAt = m.grant.Origin(), p.Clock.Now().UTC()
	}
	p.audit(audit.Mount, *e, "")
	p.Metrics.Granted(m.grant.Kind(), m.took)
	p.Log.Info("granted", "pod", p.j.Ref(), "target", target, "kind", m.grant.Kind(), "flags", rec.Flags.String(), "took", m.took, "anew", m.dead != nil)
}

// targetMode is that of an empty mount point: listable, and nothing more.
const targetMode = 0o555

// attach attaches a mount in the tree. The mount point comes last: until a mount is there
// to be attached, the sandbox never sees an empty folder.
func (p *pass) attach(m result) (rec mnt.Record, err error) {
	target := m.grant.Target()
	defer func() { m.settle(err == nil) }()
	if i := slices.IndexFunc(p.j.Mounts, func(e journal.Entry) bool { return e.Target != target && grant.Overlap(e.Target, target) }); i >= 0 {
		return mnt.Record{}, fmt.Errorf("%w: the kernel has not taken %s away yet", delivery.ErrTargetOccupied, p.j.Mounts[i].Target)
	}
	if err := p.tree.Mkdir(target, targetMode); err != nil {
		return mnt.Record{}, err
	}
	on, err := p.tree.OpenTarget(target)
	if errors.Is(err, beneath.ErrEscapes) || errors.Is(err, unix.ENOTDIR) {
		return mnt.Record{}, errors.Join(delivery.ErrTargetOccupied, err)
	}
	if err != nil {
		return mnt.Record{}, err
	}
	defer on.Close()
	return p.Table.Attach(m.Detached, on)
}

// replace puts a mount in the place of the dead one. What stands there may hang, and keeps
// what it was given until it comes back.
func (p *pass) replace(ctx context.Context, m result) (mnt.Record, error) {
	return deadline.Do(ctx, p.Budget, localBound, func() (mnt.Record, error) {
		tree, err := p.pods.Open(p.j.UID)
		if err != nil {
			m.settle(false)
			return mnt.Record{}, err
		}
		defer tree.Close()
		rec, err := p.Table.Swap(m.Detached, tree, m.grant.Target())
		m.settle(err == nil)
		return rec, err
	}, nil, mountKey(p.tree, m.grant.Target()))
}

// clearTarget removes what a mount that could not be attached has left. Should this fail, the
// entry stays, and the next pass revokes it.
func (p *pass) clearTarget(ctx context.Context, m result) {
	target := m.grant.Target()
	if m.dead != nil {
		return
	}
	if err := p.unmount(ctx, p.tree, target, false); err != nil {
		p.j.Find(target).State = journal.Revoking
		p.Log.Error("undoing a failed grant", "pod", p.j.Ref(), "target", target, "error", err)
		return
	}
	p.j.Drop(target)
}

// mountKey is what a thread is charged to that one mount of a Pod hangs.
func mountKey(tree *beneath.Dir, target string) deadline.Key {
	return deadline.Key{Name: "mount:" + tree.Path() + "/" + target, Limit: 1}
}

// unmountBound is how long an unmount may take. The last one of a filesystem says good-bye
// to its server, and waits for one that has gone.
const unmountBound = 2 * localBound

// unmount takes the mount at target off the tree, and removes its mount point. While it is
// in use it stays, and the error is mnt.ErrBusy; with detach it goes all the same, from
// every table at once. With the folder the kernel detaches whatever stands on it in other
// mount namespaces (since Linux 3.18): a copy that a tenant made private in a namespace of
// its own, where no unmount arrives, goes as well.
func (a *Agent) unmount(ctx context.Context, tree *beneath.Dir, target string, detach bool) error {
	err := deadline.DoWithDup(ctx, a.Budget, unmountBound, tree, func(tree *beneath.Dir) error {
		err := mnt.RetryWhileBusy(ctx, func() error { return a.Table.Unmount(tree, target, detach) })
		if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
			return err
		}
		if err = tree.Rmdir(target); err == nil {
			return nil
		}
		if _, none := a.at(tree, target, nil); none != nil {
			// What is left is no mount: something that root on the node put into the
			// tree, which goes with the tree; or the folder, because somebody's mount
			// keeps a copy of ours on it in the publication, and who has that is found
			// like any other holder.
			return nil
		}
		return err
	}, deadline.Key{Name: "unmount:" + tree.Path() + "/" + target, Limit: 1})
	if err != nil {
		return fmt.Errorf("revoking %s: %w", target, err)
	}
	return nil
}

// at says which mount stands at target in the tree, and asks it, where there is a question.
func (a *Agent) at(tree *beneath.Dir, target string, asks func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	root, err := tree.Open(target)
	if err != nil {
		return mnt.DirInfo{}, err
	}
	defer root.Close()
	place, err := a.Table.Stat(root)
	if err == nil && !place.MountRoot {
		err = fmt.Errorf("%s: %w", root.Path(), mountcheck.ErrNotAMount)
	}
	if err == nil && asks != nil {
		tree.Close() // the question may hang, and must not keep the tree busy
		err = asks(root)
	}
	return place, err
}

// ask asks the storage of a standing mount whether it answers, or only which mount it is,
// where there is no question: entering one may ask its server, too.
func (a *Agent) ask(ctx context.Context, tree *beneath.Dir, e journal.Entry, asks func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	var place mnt.DirInfo
	err := deadline.DoWithDup(ctx, a.Budget, cmp.Or(a.Claim.Timeout, DefaultStorageTimeout), tree, func(tree *beneath.Dir) (err error) {
		place, err = a.at(tree, e.Target, asks)
		return err
	}, append(a.storageOf(e), mountKey(tree, e.Target))...)
	if err != nil { // it may still be looking
		return mnt.DirInfo{}, err
	}
	return place, nil
}

// storageOf is what a standing mount shares with others, and hangs together with them.
func (a *Agent) storageOf(e journal.Entry) []deadline.Key {
	if shares := a.wayOf(e).shares; shares != nil && e.Record != nil {
		return shares(e)
	}
	return nil
}
