package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// patience is how long kubelet may take to make the volume and start a
	// container before the Pod is told that it has not.
	patience = time.Minute
	// Pauses while waiting for kubelet.
	firstLook = 50 * time.Millisecond
	lastLook  = time.Second
)

// notYetError says what kubelet has not done yet. It is no failure.
type notYetError string

func (e notYetError) Error() string { return string(e) }

func notYet(format string, args ...any) error {
	return notYetError(fmt.Sprintf(format, args...))
}

// pass is one look at one Pod.
type pass struct {
	*Agent
	*podState
	pod plan.Pod

	// Of a Pod that is served:
	plan plan.Plan
	tree *beneath.Dir
	// failed is what the answer will say of what is not mounted as it should be, and
	// hidden are standing targets that the Pod does not see.
	failed outcome
	hidden map[string]bool
	// toldDead are the mounts of which it was known before this pass that they are dead.
	toldDead map[string]bool
}

// serve brings the Pod to what its annotation asks for, and answers once.
func (p *pass) serve(ctx context.Context) (time.Duration, error) {
	p.plan, p.failed = plan.Build(grant.Decode(*p.pod.Grant), p.Policy), outcome{}
	p.forgetFailures(p.plan.Mounts)
	p.abandon(p.plan.Mounts)
	if p.noteRequest(p.pod, p.Clock.Now()) {
		p.startRequest()
	}
	if err := p.rebuild(ctx); err != nil {
		return p.conclude(ctx, err)
	}
	steps := plan.Diff(p.j.ActualMounts(), p.plan)
	// Always, and before anything that could end the pass.
	stuck := p.revokeAll(ctx, steps.Revoke)
	again, err := p.conclude(ctx, p.provide(ctx, steps))
	return again, errors.Join(stuck, err)
}

// rebuild takes down a tree that is not as this agent makes it, with all that
// stands in it: no grant in it could be trusted to arrive.
func (p *pass) rebuild(ctx context.Context) error {
	if p.j.Tree == nil || !p.j.Tree.Invalid {
		return nil
	}
	p.Log.Warn("the Pod's tree is not sound: it is made anew", "pod", p.j.Ref())
	if err := p.revokeAll(ctx, p.targets()); err != nil {
		return err
	}
	return p.removeBase(ctx)
}

// provide makes what is missing, and proves it. What keeps it from that is an error; what
// concerns single grants is not.
func (p *pass) provide(ctx context.Context, steps plan.Steps) (err error) {
	refusal := p.refuseWhole(steps)
	if refusal != nil {
		p.failed.add(grant.WholeSet, refusal.Code, refusal.Message)
	}
	for _, r := range p.plan.Refused {
		p.failed.add(r.Key, r.Code, r.Message)
	}
	if len(p.j.Mounts) == 0 && (refusal != nil || len(steps.Grant) == 0) {
		return nil
	}
	if p.tree, err = p.base(ctx); err != nil {
		return err
	}
	defer p.tree.Close()
	if err := p.findDead(ctx); err != nil {
		return err
	}
	if refusal == nil && p.refuses() == "" {
		p.rereadSecrets(ctx)
		if err := p.mount(ctx, steps.Grant); err != nil && !p.failed.unwritten(err) {
			return err
		}
		p.tellFetching()
	}
	return p.prove(ctx)
}

// refuseWhole says why nothing new can be mounted in the Pod, nil when it can: the node's
// cap counts what is to be mounted from then on.
func (p *pass) refuseWhole(steps plan.Steps) *grant.Refusal {
	others := p.reserve(len(p.j.Mounts) + len(steps.Grant))
	refusal := p.plan.SetRefusal
	if reason := p.pod.Unsupported(p.Policy); reason != "" && len(p.plan.Mounts) > 0 {
		refusal = &grant.Refusal{Key: grant.WholeSet, Code: grant.CodePodUnsupported, Message: reason}
	}
	if refusal == nil {
		refusal = p.plan.CheckLimits(steps, others, p.Policy)
	}
	if fault := p.refuses(); refusal == nil && fault != "" && len(steps.Grant) > 0 {
		refusal = &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeMountFailed, Message: fault}
	}
	if refusal != nil {
		p.reserve(len(p.j.Mounts))
	}
	return refusal
}

// findDead finds out which standing mounts do not answer: by their storage, which a new
// agent asks at once and then in its sweeps, and by their processes, of which the end is
// known. That one is dead is answered before it is made anew: whoever saw an error finds
// the reason.
func (p *pass) findDead(ctx context.Context) error {
	if !p.storageAsked {
		p.storageAsked = true
		p.askStorage(ctx)
	}
	p.toldDead = make(map[string]bool)
	for target := range p.dead {
		p.toldDead[target] = true
	}
	for _, e := range p.j.Mounts {
		if !isProcess(e) || e.State != journal.Mounted || e.Record == nil {
			continue
		}
		err := p.userspace.Health(e.Record.Dev)
		unknown := errors.Is(err, delivery.ErrNotRecovered) || errors.Is(err, delivery.ErrNotAdopted)
		if unknown && p.Clock.Since(p.since) < patience {
			return notYet("%s", err)
		}
		p.noteDead(e.Target, err)
	}
	return nil
}

// noteDead records what is wrong with a standing mount, nil where nothing is.
func (s *podState) noteDead(target string, err error) {
	delete(s.dead, target)
	if err != nil {
		_, s.dead[target] = delivery.Explain(err)
	}
}

// conclude answers, and says when to look again. err is what kept the pass from providing
// what is asked.
func (p *pass) conclude(ctx context.Context, err error) (time.Duration, error) {
	code, message, failure := grant.CodeMountFailed, "", err
	kubelet, _ := errors.AsType[notYetError](err)
	switch {
	case err == nil:
	case kubelet != "":
		code, message, failure = grant.CodeNotReady, kubelet.Error(), nil
	case ctx.Err() != nil:
		return 0, err
	case errors.Is(err, errTreeLost):
		p.Log.Warn("preparing the Pod's tree", "pod", p.j.Ref(), "error", err)
		return firstLook, nil
	case errors.Is(err, errRelabels):
		code, message, failure = grant.CodePodUnsupported, err.Error(), nil
	case isUnwritable(err):
		message, failure = err.Error(), nil
	case failure != nil:
		code, message = delivery.Explain(err)
		p.Log.Warn("preparing the Pod's tree", "pod", p.j.Ref(), "error", err)
	}
	p.addFailures()
	defer p.auditRefusals()
	if err == nil || kubelet != "" {
		if again, err := p.withhold(ctx, kubelet); again > 0 {
			return again, err
		}
	}
	if message != "" {
		p.failed.add(grant.WholeSet, code, message)
	}
	if err := p.reply(ctx, status(p.plan.Hash, &p.j, p.failed, p.hidden)); err != nil {
		return 0, errors.Join(failure, err)
	}
	return p.again(code == grant.CodeNotReady || len(p.hidden) > 0), failure
}

// awaitKubelet says when to look again at a Pod that is not ready for its mounts, 0 when
// it is to be told what it waits for. Until then nothing is written: the answer is either
// what was asked or a reason, not a progress report.
func (p *pass) awaitKubelet() time.Duration {
	waited := p.Clock.Since(p.since)
	if waited >= patience {
		return 0
	}
	if p.j.Publication == nil {
		return firstLook // gVisor opens the volume soon after the Pod's first process is there
	}
	return min(max(firstLook, waited/4), lastLook)
}

// addFailures adds what is known of single grants: what is dead, failed, timed out or held.
func (p *pass) addFailures() {
	for target, why := range p.dead {
		if f, tried := p.failures[target]; tried && f.message != why {
			why += "; another one could not be mounted: " + f.message
		}
		p.failed.add(target, grant.CodeMountDead, why)
	}
	for target, f := range p.failures {
		if f.code.Transient() { // only reported after its timeout
			f.code = grant.CodeMountFailed
		}
		p.failed.add(target, f.code, f.message)
	}
	for target, w := range p.jobs {
		if p.timeLeft(w) <= 0 {
			p.failed.add(target, grant.CodeMountFailed, "timed out: "+p.ways[w.mount.Delivery()].doing+": the agent keeps trying")
		}
	}
	for _, m := range p.plan.Mounts {
		if p.j.Find(m.Target()) == nil && p.isConfused(m) {
			p.failed.add(m.Target(), grant.CodeHeld, "gVisor still has this folder with other rights: end what uses it, and list its old place once (ls)")
		}
	}
	p.failed.addHeld(&p.j)
}

// again says when there is something to do about what has failed, 0 when that is told.
// soon: kubelet or a container is waited for.
func (p *pass) again(soon bool) (again time.Duration) {
	sooner := func(d time.Duration) {
		if again == 0 || d < again {
			again = max(d, firstLook)
		}
	}
	now := p.Clock.Now()
	for target, f := range p.failures {
		if p.jobs[target] == nil {
			sooner(f.next().Sub(now))
		}
	}
	for target := range p.dead {
		e := p.j.Find(target)
		_, failed := p.failures[target]
		if e != nil && isProcess(*e) && p.jobs[target] == nil && !failed && p.userspace.HasExited(e.Record.Dev) {
			sooner(renewPause - now.Sub(p.renewed[target]))
		}
	}
	if soon {
		sooner(lastLook)
	}
	if _, whole := p.failed[grant.WholeSet]; whole && again == 0 {
		again = lastRetry
	}
	return again
}

// forgetFailures drops the failures of grants that are no longer asked.
func (s *podState) forgetFailures(asked []plan.Mount) {
	maps.DeleteFunc(s.failures, func(target string, f failure) bool {
		return !slices.ContainsFunc(asked, func(m plan.Mount) bool { return m.Target() == target && m.Identity() == f.identity })
	})
}

// retryNow makes every failed grant due: what was wrong may have been put right.
func (s *podState) retryNow() {
	for target, f := range s.failures {
		f.retryAt = time.Time{}
		s.failures[target] = f
	}
}

// isProcess tells whether a mount's filesystem is a process.
func isProcess(e journal.Entry) bool { return e.Delivery() == grant.DeliveryProcess }
