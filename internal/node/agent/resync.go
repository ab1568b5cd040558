package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// ResyncInterval is how often the agent compares its state with the mount table and probes all mounts.
const ResyncInterval = 30 * time.Second

const (
	// faultCheckInterval is how often the node is checked while it cannot mount, because Pods are
	// waiting for the fault to clear.
	faultCheckInterval = 2 * time.Second
	// resyncParallelism is how many Pods are probed at once. Shared storage has its own limit; this
	// one matters for FUSE processes, each of which may be slow independently.
	resyncParallelism = 32
	// resyncProbeTimeout limits the probes of one resync. A mount that was not probed keeps its
	// phase, and the next resync visits the Pods in a different order.
	resyncProbeTimeout = ResyncInterval
)

// Start adopts the mounts that an earlier agent left, from the journal and the mount table, and
// starts the mounters. It mounts and unmounts nothing. The caller must reconcile the returned Pods.
func (a *Agent) Start(ctx context.Context) (uids []string, err error) {
	// An unwritable journal is a fault of the node, but must not keep the agent from unmounting.
	if err := a.savePIDNamespace(); err != nil && !isJournalError(err) {
		return nil, err
	}
	records, err := a.cfg.Journal.Load()
	if err != nil {
		a.cfg.Log.Error("some records cannot be read: the mounts of those Pods will be recreated", "error", err)
	}
	podsErr := a.loadPods(records)
	retainedErr := a.loadRetained(ctx)
	if err := errors.Join(podsErr, retainedErr); err != nil {
		return nil, err
	}
	a.workspaceManager = a.cfg.Mounters.Workspaces()
	if err := a.checkNode(ctx); err != nil {
		return nil, err
	}
	for uid, s := range a.pods.all() {
		s.mu.Lock()
		r := a.newReconciler(s, plan.Pod{})
		r.adopt(ctx, a.node.cachedTable())
		for _, m := range s.mounts.attached() {
			r.audit(audit.Adopt, m.entry, "")
		}
		s.mu.Unlock()
		uids = append(uids, uid)
	}
	a.cfg.Mounters.Start(ctx, func(d grant.Delivery) delivery.Host {
		return delivery.Host{
			Lifetime: a.jobs.lifetime, Clock: a.cfg.Clock, Enqueue: a.cfg.API.Enqueue, ReportDataLoss: a.reportDataLoss, ReportWarning: a.reportWarning,
			Node: a.cfg.Policy.Node, AuditLog: a.cfg.AuditLog, RestartSplices: a.cfg.Processes.RestartSplices,
			ObserveWorkspace: a.cfg.Metrics.ObserveWorkspace,
			Clone: func(ctx context.Context, uid, target string, flags mnt.Flags) (mnt.Detached, error) {
				return a.trees.Tree(uid).Clone(ctx, target, flags)
			},
			Attachments: func() []delivery.Attachment { return a.attachments(d) },
		}
	})
	return uids, nil
}

// loadPods registers the Pods of these records, and any Pod that has a tree but no record.
func (a *Agent) loadPods(records []journal.Pod) error {
	for _, j := range records {
		a.pods.add(j.UID).restore(&j)
	}
	trees, err := os.ReadDir(a.trees.Dir.Path())
	if err != nil {
		return fmt.Errorf("listing the Pods' trees: %w", err)
	}
	for _, t := range trees {
		if journal.ValidUID(t.Name()) {
			a.pods.add(t.Name())
		}
	}
	return nil
}

// attachments returns the attached mounts of one delivery, across all Pods.
func (a *Agent) attachments(d grant.Delivery) []delivery.Attachment {
	var out []delivery.Attachment
	for _, s := range a.pods.all() {
		s.mu.Lock()
		for _, m := range s.mounts.attached() {
			if m.entry.Identity.Delivery() == d {
				out = append(out, s.attachment(m.entry))
			}
		}
		s.mu.Unlock()
	}
	return out
}

// Run calls Resync periodically, and as soon as a fault of the node changes, until ctx is canceled.
func (a *Agent) Run(ctx context.Context) error {
	lastResync := a.cfg.Clock.Now()
	for {
		interval := ResyncInterval
		if a.Fault() != "" {
			interval = faultCheckInterval
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-a.cfg.Clock.After(interval):
		}
		step := a.resyncIfFaultChanged
		if a.cfg.Clock.Since(lastResync) >= ResyncInterval {
			step = a.Resync
			lastResync = a.cfg.Clock.Now()
		}
		if err := panics.CatchAndLog(a.cfg.Log, func() error { return step(ctx) }); err != nil {
			a.cfg.Log.Error("resync failed", "error", err)
		}
	}
}

// Resync detects changes that cause no event: mounts that another process created or unmounted,
// storage that stopped responding, and faults of the node. It reads the mount table once, and
// enqueues every Pod.
func (a *Agent) Resync(ctx context.Context) error {
	round, err := a.beginResync(ctx)
	if err != nil {
		return err
	}
	return a.resyncPods(ctx, round)
}

// resyncIfFaultChanged checks the node, and goes on to the Pods only if the node's fault has changed,
// because their probes contact every server and read every mounted Secret.
func (a *Agent) resyncIfFaultChanged(ctx context.Context) error {
	round, err := a.beginResync(ctx)
	if err != nil {
		return err
	}
	if !round.faultChanged {
		return nil
	}
	return a.resyncPods(ctx, round)
}

// beginResync checks the node, and returns what it has found.
func (a *Agent) beginResync(ctx context.Context) (resyncRound, error) {
	round := resyncRound{reconciles: a.reconciles.Load()}
	before := a.Fault()
	if err := a.checkNode(ctx); err != nil {
		return resyncRound{}, err
	}
	after := a.Fault()
	round.table = a.node.cachedTable()
	round.faultChanged = after != before
	round.faultCleared = round.faultChanged && after == ""
	return round, nil
}

// resyncPods corrects, probes and enqueues every Pod, and starts the garbage collection of every mounter.
func (a *Agent) resyncPods(ctx context.Context, round resyncRound) error {
	probeCtx, cancel := context.WithTimeout(ctx, resyncProbeTimeout)
	defer cancel()
	var group errgroup.Group
	group.SetLimit(resyncParallelism)
	for uid, s := range a.pods.all() {
		group.Go(func() error {
			_ = panics.CatchAndLog(a.cfg.Log, func() error {
				a.resyncPod(ctx, probeCtx, s, round)
				return nil
			}, "uid", uid)
			a.cfg.API.Enqueue(uid)
			return nil
		})
	}
	for _, m := range a.cfg.Mounters.Maintainers() {
		go func() { // garbage collection may take longer than a resync
			_ = panics.CatchAndLog(a.cfg.Log, func() error {
				m.Resync(a.jobs.lifetime)
				return nil
			})
		}()
	}
	return group.Wait()
}

// resyncRound is the input of one Resync that is the same for all Pods.
type resyncRound struct {
	table []mnt.Mount
	// reconciles is Agent.reconciles before table was read. The table is outdated for a Pod that has
	// been reconciled since.
	reconciles int64
	// faultChanged is true if the node's fault differs from that of the last check, and faultCleared if
	// the node has just become able to mount.
	faultChanged, faultCleared bool
}

// resyncPod corrects one Pod's state from the mount table, and probes its mounts until probeCtx ends.
func (a *Agent) resyncPod(ctx, probeCtx context.Context, s *podState, round resyncRound) {
	if !s.mu.TryLock() {
		return // a reconcile is running; the next resync covers the Pod
	}
	defer s.mu.Unlock()
	if round.faultCleared {
		s.resetBackoffs()
	}
	r := a.newReconciler(s, plan.Pod{})
	if s.lastReconcile <= round.reconciles {
		r.adopt(ctx, round.table)
	}
	r.probeAll(probeCtx)
}
