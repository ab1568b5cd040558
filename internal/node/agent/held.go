package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// A mount that was taken away lives on where a process has something open in it, which the
// kernel tells by calling it busy, and where a process has a copy of it in a mount
// namespace of its own.

// searchBound is how long a search for processes may take that nothing hangs. It ends by
// itself then, with what it has found; localBound is for one that hangs.
const searchBound = localBound * 4 / 5

// recheckHeld looks again at what was held. What nobody has any more is revoked at last.
func (p *pass) recheckHeld(ctx context.Context) {
	if len(p.j.Held) == 0 {
		return
	}
	p.takeCopies(ctx)
	began := p.Clock.Now()
	p.j.Held = p.heldOf(ctx, p.j.Held)
	p.searchTook = p.Clock.Since(began)
	p.note()
}

// heldOf returns those of the mounts that the Pod still has, each with the reason, and
// tells of the others that they are revoked.
func (p *pass) heldOf(ctx context.Context, taken []journal.Held) []journal.Held {
	q := search{uid: p.j.UID, volumes: p.pod.OtherMountPaths, taken: slices.Clone(taken), held: slices.Clone(p.j.Held)}
	for _, e := range p.j.Mounts {
		if e.State == journal.Mounted && e.Record != nil {
			q.granted = append(q.granted, *e.Record)
		}
	}
	bounded, cancel := context.WithTimeout(ctx, searchBound)
	defer cancel()
	found, err := deadline.Do(ctx, p.Budget, localBound, func() ([]journal.Held, error) { return p.find(bounded, q), nil }, nil,
		deadline.Key{Name: "holders:" + q.uid, Limit: 2})
	if err != nil {
		found = slices.Clone(taken)
		for i := range found {
			found[i].Reason = p.cannotTell(err)
		}
	}
	return slices.DeleteFunc(found, func(h journal.Held) bool {
		if h.Reason == "" {
			p.isRevoked(h.Target)
			p.audit(audit.Unmount, h.Entry, "")
		}
		return h.Reason == ""
	})
}

// search is what looking for mounts at a Pod's processes needs to know. It is a copy: a
// search that hangs outlives its pass.
type search struct {
	uid     string
	taken   []journal.Held
	held    []journal.Held // that were taken before
	granted []mnt.Record   // what the Pod may have
	volumes []string       // where its other volumes are
}

// find says of each mount who has it, "" where nobody has. Not being able to look is an
// answer too, and never a no.
func (a *Agent) find(ctx context.Context, q search) []journal.Held {
	ps, err := a.Processes.List(q.uid)
	for i := range q.taken {
		q.taken[i].Reason = ""
	}
	if len(ps) == 0 && err == nil {
		return q.taken
	}
	shown, unread := a.findCopies(ctx, q, ps)
	err = errors.Join(err, unread)
	filesystems := map[mnt.Dev]bool{}
	for _, h := range q.taken {
		filesystems[h.Record.Dev] = true
		for _, r := range h.Nested {
			filesystems[r.Dev] = true
		}
	}
	uses, unread := a.Processes.FindUses(ctx, ps, filesystems, shown)
	err = errors.Join(err, unread)
	for i := range q.taken {
		h := &q.taken[i]
		use := slices.IndexFunc(uses, func(u procs.Use) bool { return q.isOf(u, *h) })
		switch {
		case h.Reason != "":
		case use >= 0:
			h.BusyExplained, h.Reason = true, uses[use].String()
		case err != nil:
			h.Reason = a.cannotTell(err)
		case h.Busy && !h.BusyExplained:
			h.Reason = "the kernel called it busy, and no process of the Pod was seen to have it"
		}
	}
	return q.taken
}

// isOf tells whether somebody uses a mount. Nothing shows which one of a filesystem it is: it
// is one that the kernel called busy, if there is any.
func (q search) isOf(u procs.Use, h journal.Held) bool {
	return h.OnDevice(u.Dev) && (h.Busy || !slices.ContainsFunc(slices.Concat(q.taken, q.held), func(other journal.Held) bool {
		return other.Busy && other.OnDevice(u.Dev)
	}))
}

// findCopies looks through the mount namespaces of the processes, and returns the ids of
// all mounts there.
func (a *Agent) findCopies(ctx context.Context, q search, ps []procs.Process) (shown map[int]bool, err error) {
	shown = map[int]bool{}
	read, started := map[uint64]bool{}, map[string]bool{}
	for _, p := range ps { // in the order of their start
		if ctx.Err() != nil {
			return shown, errors.Join(err, ctx.Err())
		}
		isContainers := !started[p.Container]
		started[p.Container] = true
		if read[p.MountNS] {
			continue
		}
		mounts, unread := a.Processes.Mounts(p)
		if errors.Is(unread, procs.ErrExited) {
			continue
		}
		read[p.MountNS] = true
		err = errors.Join(err, unread)
		for _, m := range mounts {
			shown[m.ID] = true
			// In a namespace of its own a tenant may have mounted anything over a volume.
			if isContainers && slices.Contains(q.volumes, m.Point) || slices.ContainsFunc(q.granted, func(r mnt.Record) bool { return r.Matches(m) }) {
				continue
			}
			for i := range q.taken {
				if q.taken[i].HasCopy(m) {
					q.taken[i].Reason = fmt.Sprintf("process %d has a copy of the mount at %q", p.PID, m.Point)
				}
			}
		}
	}
	return shown, err
}

func (a *Agent) cannotTell(err error) string {
	why := strings.NewReplacer(a.Root, "", "\n", "; ").Replace(err.Error())
	switch {
	case errors.Is(err, procs.ErrTooLarge):
		why = procs.ErrTooLarge.Error()
	case errors.Is(err, context.DeadlineExceeded):
		why = "looking through the Pod's processes took longer than " + searchBound.String()
	}
	return "it cannot be told whether a process still has it: " + why
}
