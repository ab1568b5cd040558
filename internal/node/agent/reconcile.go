package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/panics"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// releaseGrace is how long a terminating Pod keeps its mounts beyond its grace
	// period although processes of it are still there.
	releaseGrace = 30 * time.Second
	// afterConflict is the pause after an answer that met a changed Pod. The change
	// itself arrives as an event, usually sooner.
	afterConflict = 100 * time.Millisecond
	// Who holds a mount is searched for again after firstRecheck, or later where that
	// takes long: the more a tenant has mounted, the more it costs, and searches may
	// take a twentieth of the time.
	firstRecheck = 5 * time.Second
	lastRecheck  = time.Minute
	searchShare  = 20
)

// Reconcile makes one pass over the Pod. It asks to be called again after the
// duration it returns, when that is not zero, and with exponential backoff when
// it returns an error. Passes over one Pod never overlap.
func (a *Agent) Reconcile(ctx context.Context, uid string) (time.Duration, error) {
	pod, found := a.API.Pod(uid)
	s := a.state(uid, found && (pod.Grant != nil || a.prepares(pod)) && journal.ValidUID(uid))
	if s == nil {
		// Nothing asked, nothing there: such a Pod is never touched.
		return 0, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.passed = a.passes.Add(1) }()
	if found {
		s.j.Namespace, s.j.Name = pod.Namespace, pod.Name
	}
	p := &pass{Agent: a, podState: s, pod: pod}
	if p.unsaved {
		p.note()
	}
	again, err := p.phase(ctx, found)
	if errors.Is(err, ErrConflict) {
		return afterConflict, nil
	}
	if len(p.j.Held) > 0 {
		if pause := min(max(firstRecheck, searchShare*p.searchTook), lastRecheck); again == 0 || again > pause {
			again = pause
		}
	}
	return again, err
}

func (p *pass) phase(ctx context.Context, found bool) (time.Duration, error) {
	p.recheckHeld(ctx)
	switch {
	case !found || p.pod.Node != p.Policy.Node:
		return p.vanished(ctx)
	case p.pod.Finished, p.pod.Terminating:
		return p.ending(ctx)
	case p.pod.Grant == nil && p.prepares(p.pod):
		return p.prepare(ctx)
	case p.pod.Grant == nil:
		return p.release(ctx, true)
	}
	return p.serve(ctx)
}

// ending is for a Pod whose containers have ended for good, or are about to.
func (p *pass) ending(ctx context.Context) (time.Duration, error) {
	if p.pod.Finished {
		return p.release(ctx, !p.pod.Terminating)
	}
	return p.terminating(ctx)
}

// vanished releases a Pod that the watch no longer has, once the API server
// itself has said that it does not exist on this node.
func (p *pass) vanished(ctx context.Context) (time.Duration, error) {
	pod, found, err := p.API.LivePod(ctx, p.j.Ref())
	if errors.Is(err, ErrForbidden) {
		// The namespace is being deleted or is no longer served, so the API will never confirm
		// anything. Once the Pod has no processes, its mounts only keep it in Terminating.
		if alive, err := p.Processes.HasProcesses(p.j.UID); err == nil && !alive {
			return p.release(ctx, false)
		}
	}
	if err != nil {
		return 0, fmt.Errorf("confirming that the Pod is gone: %w", err)
	}
	p.pod = pod
	if !found || pod.Node != p.Policy.Node {
		return p.release(ctx, false)
	}
	// The watch is behind, and its event will come; or it is of another namespace now, and
	// none will. What the API server says of the Pod's end is true either way, and kubelet
	// cannot end it while its mounts stand.
	const askAgain = time.Second
	if !pod.Finished && !pod.Terminating {
		return askAgain, nil
	}
	again, err := p.ending(ctx)
	if err == nil && (again == 0 || again > askAgain) && p.state(p.j.UID, false) != nil {
		again = askAgain
	}
	return again, err
}

// terminating grants nothing new and keeps what stands until the Pod's
// processes have ended: a notebook saves into its home on SIGTERM.
func (p *pass) terminating(ctx context.Context) (time.Duration, error) {
	p.abandon(nil)
	p.show(phaseTerminating, nil)
	var desired plan.Plan // empty without the annotation
	if p.pod.Grant != nil {
		desired = plan.Build(grant.Decode(*p.pod.Grant), p.Policy)
	}
	steps := plan.Diff(p.j.ActualMounts(), desired)
	stuck := p.revokeAll(ctx, steps.Revoke)
	if stuck != nil {
		p.Log.Error("revoking while the Pod terminates", "pod", p.j.Ref(), "error", stuck)
	}
	if p.dying.IsZero() {
		p.dying = p.Clock.Now()
	}
	// From when this agent first saw it: the Pod's deadline is by another clock,
	// and one that is ahead must not take a home from a container that saves.
	left := p.pod.GracePeriod + releaseGrace - p.Clock.Since(p.dying)
	alive, err := p.Processes.HasProcesses(p.j.UID)
	if err != nil {
		p.Log.Warn("looking for the Pod's processes", "pod", p.j.Ref(), "error", err)
	}
	if left > 0 && (alive || err != nil) {
		p.watchEnd()
		unwritten := p.reportTerminating(ctx, desired, steps)
		if unwritten != nil && !errors.Is(unwritten, ErrConflict) {
			p.Log.Warn("writing the status while the Pod terminates", "pod", p.j.Ref(), "error", unwritten)
		}
		if stuck != nil || unwritten != nil {
			return min(left, firstRecheck), nil // the tenant chooses the grace period: no retry waits for it
		}
		return left, nil
	}
	return p.release(ctx, false)
}

// reportTerminating writes the status of a terminating Pod whose grants have changed, or that holds or held a
// revoked mount, so that a revocation can be confirmed. Any other status stays as it is.
func (p *pass) reportTerminating(ctx context.Context, desired plan.Plan, steps plan.Steps) error {
	defer p.show(phaseTerminating, nil)
	failed := outcome{}
	failed.addHeld(&p.j)
	var last grant.Status
	if p.pod.Ready != nil {
		last, _ = grant.DecodeStatus(*p.pod.Ready) // an unreadable one is replaced
	}
	switch {
	case len(failed) > 0:
	case p.pod.Grant == nil:
		return p.retract(ctx)
	case p.j.Tree == nil, last.Hash == desired.Hash && !slices.Contains(slices.Collect(maps.Values(last.Failed)), grant.CodeHeld):
		return nil
	}
	if r := desired.SetRefusal; r != nil {
		failed.add(grant.WholeSet, r.Code, r.Message)
	}
	for _, r := range desired.Refused {
		failed.add(r.Key, r.Code, r.Message)
	}
	for _, m := range steps.Grant {
		failed.add(m.Target(), grant.CodeMountFailed, "the Pod is terminating and gets no new mounts")
	}
	for target, why := range p.dead {
		failed.add(target, grant.CodeMountDead, why)
	}
	p.counted = true // a revocation is no sample of the time to ready
	return p.reply(ctx, status(desired.Hash, &p.j, failed, nil))
}

// watchEnd asks for a pass when the Pod's processes have ended. kubelet's first
// unmount of the volume follows at once, and its back-off costs seconds.
func (p *pass) watchEnd() {
	if p.watched {
		return
	}
	p.watched = true
	uid := p.j.UID
	go func() {
		err := panics.CatchAndLog(p.Log, func() error { return p.Processes.WaitPodExit(p.life, uid) }, "uid", uid)
		p.podState.mu.Lock()
		p.watched = false
		p.podState.mu.Unlock()
		switch {
		case p.life.Err() != nil:
		case err != nil:
			p.Log.Warn("waiting for the Pod's processes to end", "uid", uid, "error", err)
		default:
			p.API.Enqueue(uid)
		}
	}()
}

// prepares tells whether a Pod has its empty tree before anything is granted to it.
func (a *Agent) prepares(p plan.Pod) bool { return p.Pooled && p.Unsupported(a.Policy) == "" }

// prepare takes away what the Pod is granted no more, and publishes its empty tree as soon as
// it has a process: gVisor opens the volume once, when the container starts, and sees nothing
// that is published later.
func (p *pass) prepare(ctx context.Context) (time.Duration, error) {
	p.abandon(nil)
	p.refused = nil
	if err := errors.Join(p.rebuild(ctx), p.revokeAll(ctx, p.targets())); err != nil || len(p.j.Held) > 0 {
		return 0, errors.Join(err, p.unreleased(ctx, true))
	}
	p.reserve(0)
	if err := p.retract(ctx); err != nil || p.refuses() != "" {
		return 0, err
	}
	if p.since.IsZero() {
		p.since = p.Clock.Now()
	}
	tree, err := p.base(ctx)
	p.show(phaseWaiting, nil)
	if _, notYet := errors.AsType[notYetError](err); notYet || errors.Is(err, errTreeLost) {
		return cmp.Or(p.awaitKubelet(), lastLook), nil
	}
	if err == nil {
		tree.Close()
	}
	return 0, err
}

// release takes down everything of the Pod on this node, then forgets it. lives
// says that the Pod stays in the API and is not on its way out: then its answer
// is removed too, or says what would not go.
func (p *pass) release(ctx context.Context, lives bool) (time.Duration, error) {
	p.abandon(nil)
	p.show(phaseReleasing, nil)
	had := p.j.Tree != nil
	err := p.revokeAll(ctx, p.targets())
	p.reserve(len(p.j.Mounts))
	if err == nil {
		err = p.removeBase(ctx)
		p.noteVolumeStuck(err != nil && !lives && ctx.Err() == nil)
	}
	if had && p.j.Tree == nil {
		// Also with a mount that is held: nothing of the Pod is in kubelet's way.
		p.Metrics.Released()
		p.Log.Info("released", "pod", p.j.Ref(), "held", len(p.j.Held))
	}
	if errors.Is(err, mnt.ErrBusy) && lives && len(p.j.Mounts)+len(p.j.Held) == 0 {
		// A shell stands in the empty volume. It may: nothing is mounted there.
		return lastRetry, p.retract(ctx)
	}
	if err != nil || len(p.j.Held) > 0 {
		return 0, errors.Join(err, p.unreleased(ctx, lives))
	}
	if lives {
		if err := p.retract(ctx); err != nil {
			return 0, err
		}
	}
	if err := p.store.Remove(p.j.UID); err != nil {
		// A record of what is there no longer is in nobody's way.
		_ = p.unwritable(err)
		return lastRetry, nil
	}
	p.forget(p.j.UID)
	return 0, nil
}

// unreleased tells a Pod that lives what is left of its mounts, and everybody
// else by the log and the gauge.
func (p *pass) unreleased(ctx context.Context, lives bool) error {
	if !lives {
		p.show(phaseReleasing, nil)
		return nil
	}
	failed, hash := outcome{}, ""
	failed.addHeld(&p.j)
	if len(failed) == 0 {
		failed.add(grant.WholeSet, grant.CodeHeld, "the Pod's volume is in use and cannot be released yet: the agent goes on trying")
	}
	if p.pod.Grant != nil {
		hash = grant.Decode(*p.pod.Grant).Hash
	}
	return p.reply(ctx, status(hash, &p.j, failed, nil))
}

// addHeld reports what was revoked and has not gone.
func (o outcome) addHeld(j *journal.Pod) {
	for _, h := range j.Held {
		if slices.ContainsFunc(j.Mounts, h.IsRegranted) {
			continue
		}
		o.add(h.Target, grant.CodeHeld, "revoked, but "+h.Reason)
	}
	for _, e := range j.Mounts {
		if e.State == journal.Revoking {
			o.add(e.Target, grant.CodeHeld, "revoked, but the kernel did not take it away: the agent goes on trying")
		}
	}
}
