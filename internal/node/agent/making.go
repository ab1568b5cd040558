package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/panics"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
)

// job makes one mount, beside the passes: what takes long holds up nobody. begin starts it.
// When it is done, a pass takes its result and attaches that. If nobody asks for the mount
// any more, it is cancelled, and lets go of what it has made.
type job struct {
	mount  plan.Mount
	dead   *mnt.Record // the mount that it is to replace, nil: none
	since  time.Time
	told   bool // an event says that it is being fetched
	cancel context.CancelFunc
	// unawaited: no pass waits for it any more, and one is asked for when it is done.
	unawaited atomic.Bool

	done   chan struct{} // closed when there is a result
	result chan result   // has it; whoever takes it settles it
	gone   chan struct{} // closed when nothing of it is left
}

// result is what came of a job.
type result struct {
	delivery.Mount
	grant plan.Mount
	dead  *mnt.Record
	with  secret.Data // of the Secret that the grant names
	took  time.Duration
	err   error
}

// settle says whether the mount was attached, and lets it go.
func (m result) settle(attached bool) {
	if m.err != nil {
		return
	}
	if m.Done != nil {
		m.Done(attached)
	}
	m.Close()
}

// begin starts to make a mount.
func (p *pass) begin(m plan.Mount, dead *mnt.Record) {
	ctx, cancel := context.WithCancel(p.life)
	w := &job{
		mount: m, dead: dead, since: p.Clock.Now(), cancel: cancel,
		done: make(chan struct{}), result: make(chan result), gone: make(chan struct{}),
	}
	target, uid, signal := m.Target(), p.j.UID, p.jobDone
	before := p.cancelled[target]
	delete(p.cancelled, target)
	p.jobs[target] = w
	g, ref := delivery.Grant{Mount: m, UID: uid, Dead: dead}, secretOf(&p.j, m.Identity())
	a := p.Agent
	a.working.Go(func() {
		defer close(w.gone)
		defer cancel()
		if before != nil {
			<-before // two of one target would take from each other what they need
		}
		made := a.make(ctx, g, ref)
		close(w.done)
		select {
		case signal <- struct{}{}:
		default: // whoever waits looks anyway
		}
		if w.unawaited.Load() {
			a.API.Enqueue(uid)
		}
		select {
		case w.result <- made:
		case <-ctx.Done(): // nobody asks for it any more
			made.settle(false)
		}
	})
}

// make makes one mount. The Secret that its grant names is looked at before anything is
// made, whether or not the kind has a use for it: a name that may not be used must never
// seem to work.
func (a *Agent) make(ctx context.Context, g delivery.Grant, ref secret.Ref) result {
	began, m := a.Clock.Now(), result{grant: g.Mount, dead: g.Dead}
	m.err = panics.CatchAndLog(a.Log, func() (err error) {
		if ref.Name != "" {
			m.with, err = a.Secrets.Read(ctx, ref)
			g.Credential = delivery.Credential{Ref: ref, Data: m.with}
		}
		if err == nil {
			m.Mount, err = a.ways[g.Delivery()].Mount(ctx, g)
		}
		return err
	}, "uid", g.UID, "target", g.Target())
	m.took = a.Clock.Since(began)
	return m
}

const (
	// soon is how long a pass waits for what may take long: content that is on the node
	// already costs no second pass.
	soon = 50 * time.Millisecond
	// late is how long it waits for everything else, whose calls have bounds of their own.
	late = 10 * time.Second
)

// mount makes what is missing and what is dead, and attaches each when it is ready. What
// takes long goes on beside: another pass is asked for when it is ready.
func (p *pass) mount(ctx context.Context, missing []plan.Mount) error {
	for _, m := range p.due(missing) {
		p.begin(m, nil)
	}
	for _, m := range p.dueAnew() {
		p.begin(m, p.j.Find(m.Target()).Record)
	}
	isSoon, isLate := time.NewTimer(soon), time.NewTimer(late)
	defer isSoon.Stop()
	defer isLate.Stop()
	for {
		results := p.takeResults()
		if err := p.attachAll(ctx, results); err != nil {
			return err
		}
		if len(results) > 0 {
			continue
		}
		if !p.awaits() {
			return ctx.Err()
		}
		select {
		case <-p.jobDone:
		case <-isSoon.C:
			p.goOn(func(w *job) bool { return p.ways[w.mount.Delivery()].takesLong })
		case <-isLate.C:
			p.goOn(func(*job) bool { return true })
		}
	}
}

// takeResults returns what came of the jobs that are done.
func (p *pass) takeResults() []result {
	var out []result
	for target, w := range p.jobs {
		select {
		case <-w.done:
		default:
			continue
		}
		delete(p.jobs, target)
		select {
		case m := <-w.result:
			out = append(out, m)
		case <-w.gone: // the agent ends
		}
	}
	slices.SortFunc(out, func(a, b result) int { return strings.Compare(a.grant.Target(), b.grant.Target()) })
	return out
}

// awaits tells whether the pass waits for a job.
func (p *pass) awaits() bool {
	for _, w := range p.jobs {
		if !w.unawaited.Load() {
			return true
		}
	}
	return false
}

// goOn ends the waiting for some of the jobs. What is done in the same moment is taken all
// the same.
func (p *pass) goOn(without func(*job) bool) {
	for _, w := range p.jobs {
		if without(w) {
			w.unawaited.Store(true)
		}
	}
}

// due are the missing mounts that are to be made now: not those that failed and are not to
// be tried again yet, and not those whose place is still taken by one that would not go, or
// whose files gVisor still has by another.
func (p *pass) due(missing []plan.Mount) []plan.Mount {
	return slices.DeleteFunc(slices.Clone(missing), func(m plan.Mount) bool {
		return p.jobs[m.Target()] != nil || p.pauses(m) || p.j.Find(m.Target()) != nil || p.isConfused(m)
	})
}

// isConfused tells whether gVisor still has files of m by a mount with other rights. It
// recognises them by device and inode, and would go on with those rights.
func (p *pass) isConfused(m plan.Mount) bool {
	flags := delivery.Grant{Mount: m}.Flags()
	return slices.ContainsFunc(p.j.Held, func(h journal.Held) bool {
		same := grant.Overlap(h.Entry.Identity.Source, m.Source()) || h.Entry.Identity.Source == "" && h.Target == m.Target()
		return same && (h.Record.Flags^flags)&(mnt.ReadOnly|mnt.NoExec) != 0
	}) && slices.ContainsFunc(p.Processes.ListCached(p.j.UID), func(q procs.Process) bool { return q.Gofer })
}

// pauses tells whether a grant has failed and is not to be tried again yet.
func (p *pass) pauses(m plan.Mount) bool {
	f, failed := p.failures[m.Target()]
	return failed && p.Clock.Now().Before(f.retryAt)
}

// renewPause is the least time between two mounts of one grant where the first has died.
const renewPause = time.Second

// dueAnew are the asked mounts that are dead and to be made anew now. They stay in their
// place until another one has answered. A process that runs goes on by itself.
func (p *pass) dueAnew() []plan.Mount {
	return slices.DeleteFunc(slices.Clone(p.plan.Mounts), func(m plan.Mount) bool {
		e := p.j.Find(m.Target())
		return e == nil || e.State != journal.Mounted || e.Record == nil || e.Identity != m.Identity() ||
			p.jobs[m.Target()] != nil || p.pauses(m) || !p.toldDead[m.Target()] || isProcess(*e) && !p.userspace.HasExited(e.Record.Dev) ||
			p.dead[m.Target()] == "" || p.Clock.Since(p.renewed[m.Target()]) < renewPause
	})
}

// abandon ends the making of what is not asked for any more.
func (p *pass) abandon(asked []plan.Mount) {
	for target, w := range p.jobs {
		if slices.ContainsFunc(asked, func(m plan.Mount) bool { return m.Target() == target && m.Identity() == w.mount.Identity() }) {
			continue
		}
		w.cancel()
		delete(p.jobs, target)
		p.cancelled[target] = w.gone
		p.Log.Info("what was being made is not asked for any more", "pod", p.j.Ref(), "target", target, "kind", w.mount.Kind())
	}
}

// tellFetching makes an event of each content that has begun to be fetched. The answer
// is the event of its end.
func (p *pass) tellFetching() {
	for target, w := range p.jobs {
		if w.told || w.mount.Delivery() != grant.DeliveryMaterialize {
			continue
		}
		w.told = true
		revision := w.mount.Identity().Revision
		p.Events.Event(p.pod, false, ReasonFetching, fmt.Sprintf("%s: fetching %s at %s", target, w.mount.Source(), revision))
		p.Log.Info("fetching", "pod", p.j.Ref(), "target", target, "source", w.mount.Source(), "revision", revision)
	}
}

// secretOf is the Secret of a grant; it has no name where the grant names none.
func secretOf(j *journal.Pod, grant plan.Identity) secret.Ref {
	return secret.Ref{Namespace: j.Namespace, PodUID: j.UID, PodName: j.Name, Name: grant.Secret}
}
