package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

const (
	// slowJobWait is how long a reconcile waits for the job of a slow mounter. Content that is
	// already on the node then needs no second reconcile.
	slowJobWait = 50 * time.Millisecond
	// fastJobWait is how long it waits for other jobs, whose calls have their own timeouts.
	fastJobWait = 10 * time.Second
	// minRemountInterval is the minimum time between two replacements of a dead mount.
	minRemountInterval = time.Second
)

// job is one call of Mounter.Mount. It runs in a goroutine so that a slow mount blocks neither the
// Pod's other mounts nor the work queue. A reconcile takes its result and attaches it. A canceled
// job releases its result itself.
type job struct {
	mount    plan.Mount
	traits   delivery.Traits
	replaces *mnt.Record // the dead mount, or nil
	user     *plan.User  // the Pod's user, or nil
	started  time.Time
	cancel   context.CancelFunc
	// optional is true if the dead mount recovers with its storage, so a failure of the job is not reported.
	optional bool
	// fetchReported is true once an Event has announced the download.
	fetchReported bool
	// background is true once no reconcile waits for the job. It then enqueues the Pod when it finishes.
	background atomic.Bool

	finished chan struct{}  // closed when the result is ready
	result   chan jobResult // unbuffered; the receiver must call done
	exited   chan struct{}  // closed when the goroutine has exited
}

// jobResult is the result of a job.
type jobResult struct {
	delivery.Mount
	job    *job
	secret secret.Data // the content of the grant's Secret during this attempt
	access error       // the result of mountcheck.Writable
	took   time.Duration
	err    error
	// sameRoot is true if the new mount has the root directory of the dead one.
	sameRoot bool
}

// done reports to the mounter whether the mount was attached, and closes it.
func (res jobResult) done(attached bool) {
	if res.err != nil {
		return
	}
	if res.Done != nil {
		res.Done(attached)
	}
	res.Close()
}

// jobRunner runs the jobs of all Pods.
type jobRunner struct {
	cfg      *Config
	lifetime context.Context //nolint:containedctx // the agent's lifetime: jobs outlive a reconcile
	running  sync.WaitGroup
}

// start starts a job that mounts want at the target m of the Pod s. It requires s.mu.
func (jr *jobRunner) start(s *podState, m *mountState, want plan.Mount) {
	ctx, cancel := context.WithCancel(jr.lifetime)
	j := &job{
		mount: want, traits: jr.cfg.Mounters.For(want.Identity()).Traits(), replaces: m.entry.Record, user: s.user,
		started: jr.cfg.Clock.Now(), cancel: cancel,
		finished: make(chan struct{}), result: make(chan jobResult), exited: make(chan struct{}),
	}
	// Read the Pod's state now, because the goroutine does not hold s.mu.
	g := delivery.Grant{Mount: want, Pod: s.ref, IDs: s.ids, Dead: j.replaces}
	secretRef := s.secretRef(want.Identity())
	previous := m.canceledJob
	// A restored directory may get the inode number of the deleted one, and would then seem to be the same.
	canCompareRoots := g.Dead != nil && !m.sourceDeleted
	m.startJob(j)
	jr.running.Go(func() {
		defer close(j.exited)
		defer cancel()
		if previous != nil {
			<-previous // two jobs for one target would release each other's resources
		}
		res := jr.run(ctx, j, g, secretRef)
		if res.err == nil && canCompareRoots {
			res.sameRoot = jr.hasDeadRoot(ctx, res.Mount, g)
		}
		close(j.finished)
		select {
		case s.jobFinished <- struct{}{}:
		default: // a wakeup is already pending
		}
		if j.background.Load() {
			jr.cfg.API.Enqueue(g.Pod.UID)
		}
		select {
		case j.result <- res:
		case <-ctx.Done():
			res.done(false)
		}
	})
}

// run reads the grant's Secret and calls the mounter. It reads the Secret even if the kind does not
// use one, so that naming a forbidden Secret never appears to work. The exception is a base that may be stored, whose
// Secret may be long gone.
func (jr *jobRunner) run(ctx context.Context, j *job, g delivery.Grant, ref secret.Ref) jobResult {
	started := jr.cfg.Clock.Now()
	res := jobResult{job: j}
	g.ReadCredential = func(ctx context.Context) (_ delivery.Credential, err error) {
		if ref.Name == "" {
			return delivery.Credential{}, nil
		}
		res.secret, err = jr.cfg.Secrets.Read(ctx, ref)
		return delivery.Credential{Ref: ref, Data: res.secret}, err
	}
	res.err = panics.CatchAndLog(jr.cfg.Log, func() (err error) {
		if !g.Identity().MayHaveStoredBase() {
			if g.Credential, err = g.ReadCredential(ctx); err != nil {
				return err
			}
		}
		res.Mount, err = jr.cfg.Mounters.Mount(ctx, g)
		return err
	}, "uid", g.Pod.UID, "target", g.Target())
	needsWriteAccess := j.user != nil && !g.ReadOnly()
	if res.err == nil && needsWriteAccess {
		check := func(root *beneath.Dir) error { return mountcheck.Writable(root, *j.user, g.IDs) }
		res.access = jr.inRoot(ctx, res.Mount, g, check)
	}
	res.took = jr.cfg.Clock.Since(started)
	return res
}

// hasDeadRoot reports whether m has the root directory of g.Dead.
func (jr *jobRunner) hasDeadRoot(ctx context.Context, m delivery.Mount, g delivery.Grant) bool {
	var info mnt.DirInfo
	err := jr.inRoot(ctx, m, g, func(root *beneath.Dir) (err error) {
		info, err = jr.cfg.Table.Stat(root)
		return err
	})
	return err == nil && info.Dev == g.Dead.Dev && info.Inode == g.Dead.Inode
}

// inRoot calls check with the root of a mount that is not attached yet, under a timeout.
func (jr *jobRunner) inRoot(ctx context.Context, m delivery.Mount, g delivery.Grant, check func(root *beneath.Dir) error) error {
	root, err := m.Root()
	if err != nil {
		return err
	}
	defer root.Close()
	return deadline.DoWithDup(ctx, jr.cfg.Budget, jr.cfg.StorageTimeout, root, check,
		deadline.Key{Name: "access:" + g.Pod.UID + "/" + g.Target(), Limit: 1}, mountcheck.PodKey(g.Pod.UID))
}

// startJobs starts a job for each missing or dead mount that is due.
func (r *reconciler) startJobs(missing []plan.Mount) {
	for _, want := range missing {
		if m := r.state.mounts.get(want.Target()); r.mountIsDue(m, want) {
			r.jobs.start(r.state, m, want)
		}
	}
	for _, want := range r.desired.Mounts {
		if m := r.state.mounts.get(want.Target()); r.remountIsDue(m, want) {
			r.jobs.start(r.state, m, want)
			m.job.optional = r.mountStatus(m).Recovery == delivery.RecoverWithStorage
		}
	}
}

// mountIsDue reports whether to attempt a missing mount now.
func (r *reconciler) mountIsDue(m *mountState, want plan.Mount) bool {
	targetIsFree := m.phase == phaseUnmounted || m.phase == phaseFailed
	return targetIsFree && !m.inBackoff(r.cfg.Clock.Now()) && r.blockedByHeld(want) == ""
}

// remountIsDue reports whether to attempt replacing a dead mount now.
func (r *reconciler) remountIsDue(m *mountState, want plan.Mount) bool {
	if m.phase != phaseDead || m.entry.Identity != want.Identity() {
		return false
	}
	// Moving a copy to its next holder fails writes that still succeed, so the status must report the
	// mount as dead first.
	isCopyOnHolder := m.entry.Holder.ID != "" && want.Identity().IsCopy()
	if isCopyOnHolder && r.isReportedAsWorking(m.target) {
		return false
	}
	recoversByItself := r.mountStatus(m).Recovery == delivery.RecoverInPlace && !m.sourceDeleted
	if recoversByItself {
		return false
	}
	now := r.cfg.Clock.Now()
	justRemounted := now.Sub(m.remountedAt) < minRemountInterval
	if justRemounted || m.inBackoff(now) {
		return false
	}
	return !r.holdsTooMany(want)
}

// isReportedAsWorking reports whether the Pod's current status lists target as mounted and not as dead.
func (r *reconciler) isReportedAsWorking(target string) bool {
	st, reported := statusFor(r.pod.Ready, r.desired.Hash)
	return reported && slices.Contains(st.Mounted, target) && st.Failed[target] != grant.CodeMountDead
}

// blockedByHeld returns why a held mount keeps want from being mounted, or "".
func (r *reconciler) blockedByHeld(want plan.Mount) string {
	if h, found := r.heldCopyOfOtherUser(want); found {
		return fmt.Sprintf("the copy of another user at %s was revoked, but %s: end that process, or use another Pod", h.Target, h.Reason)
	}
	if r.holdsTooMany(want) {
		return "the Pod still uses too many revoked mounts: end the processes that use them, or use another Pod"
	}
	if r.blockedByGVisorCache(want) {
		return "gVisor still caches this directory with other permissions: stop the processes that use it, then list its old path once (ls)"
	}
	return ""
}

// blockedByGVisorCache reports whether gVisor still has files of want's source open through a held
// mount with other flags. gVisor identifies files by device and inode, and would keep using the old
// mount's permissions.
func (r *reconciler) blockedByGVisorCache(want plan.Mount) bool {
	conflicts := func(h journal.Held) bool { return permissionsDiffer(h, want) && r.mayShareFiles(h, want) }
	return slices.ContainsFunc(accessible(r.state.held.mounts), conflicts) && r.runsInGVisor()
}

// permissionsDiffer reports whether want allows something else than the held mount does.
func permissionsDiffer(h journal.Held, want plan.Mount) bool {
	flags := delivery.Grant{Mount: want}.Flags()
	return (h.Record.Flags^flags)&(mnt.ReadOnly|mnt.NoExec) != 0
}

// mayShareFiles reports whether want could show a file with the same device and inode as a held mount.
func (r *reconciler) mayShareFiles(h journal.Held, want plan.Mount) bool {
	sameTarget := h.Target == want.Target()
	if r.mounter(h.Entry.Identity).Traits().OwnFilesystem || r.mounter(want.Identity()).Traits().OwnFilesystem {
		return sameTarget
	}
	source := h.Entry.Identity.Source
	if source == "" && sameTarget { // a mount that was found only in the mount table has no known source
		return true
	}
	return grant.Overlap(source, want.Source())
}

// attachResults attaches the result of each job as it finishes. It returns when all remaining jobs
// have taken long enough to be moved to the background.
func (r *reconciler) attachResults(ctx context.Context) error {
	slowTimer := time.NewTimer(slowJobWait)
	defer slowTimer.Stop()
	fastTimer := time.NewTimer(fastJobWait)
	defer fastTimer.Stop()
	for {
		// Take results before checking for foreground jobs: a job that finished just before it was
		// moved to the background does not enqueue the Pod.
		results := r.takeResults()
		if len(results) > 0 {
			if err := r.attachAll(ctx, results); err != nil {
				return err
			}
			continue
		}
		running := r.state.mounts.withJob()
		inForeground := func(m *mountState) bool { return !m.job.background.Load() }
		if !slices.ContainsFunc(running, inForeground) {
			return ctx.Err()
		}
		select {
		case <-r.state.jobFinished:
		case <-slowTimer.C:
			for _, m := range running {
				if m.job.traits.Slow {
					m.job.background.Store(true)
				}
			}
		case <-fastTimer.C:
			for _, m := range running {
				m.job.background.Store(true)
			}
		}
	}
}

// takeResults returns the results of the finished jobs, sorted by target.
func (r *reconciler) takeResults() []jobResult {
	var results []jobResult
	for _, m := range r.state.mounts.withJob() {
		select {
		case <-m.job.finished:
		default:
			continue
		}
		select {
		case res := <-m.job.result:
			results = append(results, res)
		case <-m.job.exited: // the agent is stopping
			m.abort()
		}
	}
	slices.SortFunc(results, func(a, b jobResult) int { return cmp.Compare(a.job.mount.Target(), b.job.mount.Target()) })
	return results
}

// cancelUndesiredJobs cancels every job whose mount is not among desired.
func (r *reconciler) cancelUndesiredJobs(desired []plan.Mount) {
	for _, m := range r.state.mounts.withJob() {
		if want := m.job.mount; !containsMount(desired, m.target, want.Identity()) {
			m.cancelJob()
			r.log.Info("canceled a mount that is no longer desired", "target", m.target, "kind", want.Kind())
		}
	}
}

func containsMount(mounts []plan.Mount, target string, id plan.Identity) bool {
	return slices.ContainsFunc(mounts, func(m plan.Mount) bool { return m.Target() == target && m.Identity() == id })
}

// isFetch reports whether the job downloads content. That depends on its source, and not on its mode.
func (r *reconciler) isFetch(j *job) bool {
	_, ok := r.mounter(plan.Identity{Kind: j.mount.Kind()}).(delivery.Fetcher)
	return ok
}

// reportFetches emits one Event for each running download. The status reports its result.
func (r *reconciler) reportFetches() {
	for _, m := range r.state.mounts.withJob() {
		if j := m.job; !j.fetchReported && r.isFetch(j) {
			j.fetchReported = true
			id := j.mount.Identity()
			r.emitNormal(ReasonFetching, fmt.Sprintf("%s: fetching %s at %s", m.target, id.Source, id.Revision))
			r.log.Info("fetching", "target", m.target, "source", id.Source, "revision", id.Revision)
		}
	}
}
