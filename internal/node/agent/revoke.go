package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/panics"
	"github.com/datalayer/node-mounts/internal/plan"
)

// revokeAll takes the mounts at targets away, in parallel, and records which of
// them a process of the Pod still has: success of umount is no proof that nobody does.
// What could not be taken away stays in the journal and is returned as an error. Whether
// the journal can be written does not matter: see note.
func (p *pass) revokeAll(ctx context.Context, targets []string) error {
	if len(targets) == 0 {
		return nil
	}
	tree, err := p.pods.Open(p.j.UID)
	if errors.Is(err, fs.ErrNotExist) {
		// No tree: nothing can stand in it.
		for _, t := range targets {
			p.auditUnmounted(*p.j.Find(t))
			p.j.Drop(t)
		}
		p.note()
		return nil
	}
	if err != nil {
		return err
	}
	defer tree.Close()
	inUse := make(map[string]bool) // or dead: somebody may wait in it
	for _, t := range targets {
		p.j.Find(t).State = journal.Revoking
		_, inUse[t] = p.dead[t]
		delete(p.dead, t)
	}
	// Before the mounts go, in the journal: an agent that is killed in between
	// would not know any more what to look for. Where the journal takes no record they
	// go all the same: a full disk must not leave a sandbox a folder that it has no
	// right to any more, nor keep kubelet from the Pod that it evicts to free the disk.
	taken := p.standing(tree, targets)
	before := slices.DeleteFunc(p.j.Held, func(h journal.Held) bool {
		i := slices.IndexFunc(taken, func(t journal.Held) bool { return t.Target == h.Target && t.Record == h.Record })
		if i >= 0 { // before Linux 6.8 it may be an earlier mount of the same folder
			taken[i].Busy, taken[i].BusyExplained = h.Busy, h.BusyExplained
		}
		return i >= 0
	})
	p.j.Held = slices.Concat(before, taken)
	p.note()
	failed := p.unmountAll(ctx, tree, targets, false)
	busy := slices.DeleteFunc(slices.Clone(targets), func(t string) bool { return !errors.Is(failed[t], mnt.ErrBusy) })
	if len(busy) > 0 {
		p.noteBusy(taken, busy)
		p.j.Held = slices.Concat(before, taken)
		p.note()
		detached := p.unmountAll(ctx, tree, busy, true)
		for _, t := range busy {
			inUse[t], failed[t] = true, detached[t]
		}
	}
	p.j.Held = before
	for _, t := range targets {
		e := *p.j.Find(t)
		if failed[t] != nil {
			p.isStuck(t, failed[t])
		} else {
			p.hasGone(e, inUse[t])
		}
		if failed[t] != nil || p.wayOf(e).cut {
			taken = slices.DeleteFunc(taken, func(h journal.Held) bool { return h.Target == t })
		}
	}
	// All are taken away before anybody is looked for, or two of one source would be taken
	// for copies of each other.
	p.hold(ctx, taken)
	p.note()
	return errors.Join(slices.Collect(maps.Values(failed))...)
}

// hold keeps those of the mounts that a process of the Pod still has, and tells of them.
func (p *pass) hold(ctx context.Context, taken []journal.Held) {
	for _, h := range p.heldOf(ctx, taken) {
		p.j.Held = append(p.j.Held, h)
		p.audit(audit.Unmount, h.Entry, grant.CodeHeld)
		p.Events.Event(p.pod, true, ReasonHeld, fmt.Sprintf("%s was revoked, but %s", h.Target, h.Reason))
		p.Log.Error("mount is held", "pod", p.j.Ref(), "target", h.Target, "why", h.Reason)
	}
}

// standing are the mounts at targets, with the names that their folders have now: they may
// have been renamed since. The kernel tells them without asking their storage.
func (p *pass) standing(tree *beneath.Dir, targets []string) []journal.Held {
	stands, err := p.Table.Children(tree)
	if err != nil {
		p.Log.Warn("looking for what stands in the tree", "pod", p.j.Ref(), "error", err)
	}
	var out []journal.Held
	for _, t := range targets {
		e := p.j.Find(t)
		known := e.Record
		i := slices.IndexFunc(stands, func(m mnt.Mount) bool { return m.RelativeTo(tree.Path()) == t })
		switch {
		case known == nil && i < 0:
			continue
		case known == nil:
			known = &mnt.Record{Dev: stands[i].Dev, Root: stands[i].Root}
		case i >= 0 && stands[i].Dev == known.Dev:
			now := *known
			now.Root = stands[i].Root
			known = &now
		}
		out = append(out, journal.Held{Target: t, Entry: *e, Record: *known})
	}
	return out
}

// unmountAll takes mounts away in parallel, and returns the errors by target.
func (p *pass) unmountAll(ctx context.Context, tree *beneath.Dir, targets []string, detach bool) map[string]error {
	failed := map[string]error{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, t := range targets {
		all.Go(func() {
			err := panics.CatchAndLog(p.Log, func() error { return p.unmount(ctx, tree, t, detach) }, "pod", p.j.Ref(), "target", t)
			if err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed[t] = err
			}
		})
	}
	all.Wait()
	return failed
}

// isStuck tells of a mount that the kernel does not take away: each once, however often it
// is tried.
func (p *pass) isStuck(target string, err error) {
	if !p.stuck[target] {
		p.stuck[target] = true
		p.Metrics.Leaked()
		p.Events.Event(p.pod, true, ReasonHeld, fmt.Sprintf("%s was revoked, but the kernel did not take it away: the agent goes on trying", target))
	}
	p.Log.Error("mount would not go", "pod", p.j.Ref(), "target", target, "error", err)
}

// hasGone forgets a mount that was taken away, and gives back what it needed.
func (p *pass) hasGone(e journal.Entry, inUse bool) {
	p.giveBack(e, inUse)
	if p.wayOf(e).cut { // nobody is looked for who still has it
		p.isRevoked(e.Target)
		p.auditUnmounted(e)
	}
	p.j.Drop(e.Target)
	delete(p.stuck, e.Target)
	p.forgetSeen(e.Target)
}

func (p *pass) isRevoked(target string) {
	p.Metrics.Revoked()
	p.Log.Info("revoked", "pod", p.j.Ref(), "target", target)
}

// giveBack releases what a mount needed that stands no more.
func (p *pass) giveBack(e journal.Entry, cut bool) {
	if s, ok := p.wayOf(e).Mounter.(delivery.Releaser); ok && e.Record != nil {
		s.Release(standingOf(&p.j, e), cut)
	}
}

func standingOf(j *journal.Pod, e journal.Entry) delivery.Attachment {
	return delivery.Attachment{Pod: j.Ref(), Target: e.Target, Identity: e.Identity, Record: *e.Record, Secret: secretOf(j, e.Identity)}
}

// forgetSeen has it proven again that the containers see what stands at target.
func (s *podState) forgetSeen(target string) {
	for _, seen := range s.seen {
		delete(seen, target)
	}
}

// targets are those of all the Pod's mounts.
func (s *podState) targets() []string {
	out := make([]string, len(s.j.Mounts))
	for i, e := range s.j.Mounts {
		out[i] = e.Target
	}
	return out
}

// noteBusy records which mounts the kernel calls busy. It does so for nobody's sake where
// another filesystem is mounted beneath, or a call of the agent's own hangs in one.
func (p *pass) noteBusy(taken []journal.Held, busy []string) {
	table, err := p.Table.List()
	if err != nil {
		p.Log.Warn("looking for mounts beneath grants", "pod", p.j.Ref(), "error", err)
	}
	for i := range taken {
		h := &taken[i]
		if !slices.Contains(busy, h.Target) {
			continue
		}
		at := path.Join(p.treePath(p.j.UID), h.Target)
		for _, m := range table {
			if m.Point != at && mnt.Within(at, m.Point) {
				h.Nested = append(h.Nested, mnt.Record{Dev: m.Dev, Root: m.Root})
			}
		}
		h.Busy, h.BusyExplained = true, len(h.Nested) > 0 || p.Budget.AbandonedFor("mount:"+at) > 0
	}
}

// tellLost tells a Pod what the process of a revoked mount could not store.
func (a *Agent) tellLost(s delivery.Attachment, why string) {
	a.Log.Error("content is lost", "pod", s.Pod, "target", s.Target, "why", why)
	a.Events.Event(plan.Pod{UID: s.Pod.UID, Namespace: s.Pod.Namespace, Name: s.Pod.Name}, true, ReasonContentLost, fmt.Sprintf("%s was revoked, and not all that was written there is stored: %s", s.Target, why))
}
