package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/hostinfo"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/nodeview"
	"github.com/datalayer/node-mounts/internal/panics"
)

// ResyncInterval is how often the agent compares everything it knows with the
// mount table. It reads the table once for the whole node.
const ResyncInterval = 30 * time.Second

// faultInterval is the same on a node that cannot mount: what is missing may
// come at any time, and every Pod waits for it.
const faultInterval = 2 * time.Second

// sweepsAtOnce is how many Pods' storage is asked in parallel. What they share says
// how often it is asked at once itself; this is for what they do not share, the
// processes of buckets, each of which may take its time.
const sweepsAtOnce = 32

// sweepBound is how long a sweep asks storage. What had no turn until then stays what
// it was said to be, and the next sweep asks in another order.
const sweepBound = ResyncInterval

// Start reads the journal and the mount table and finds out what still stands.
// It changes nothing on the node: that is for the passes, which the caller asks
// for by the uids it returns.
func (a *Agent) Start(ctx context.Context) ([]string, error) {
	if err := a.sign(); err != nil && !isUnwritable(err) {
		return nil, err
	}
	pods, err := a.store.Load()
	if err != nil {
		a.Log.Error("some records cannot be read: those Pods' mounts are made anew", "error", err)
	}
	if err := a.know(pods); err != nil {
		return nil, err
	}
	if err := a.examine(ctx); err != nil {
		return nil, err
	}
	var uids []string
	for uid, s := range a.states() {
		s.mu.Lock()
		p := &pass{Agent: a, podState: s}
		p.adopt(ctx, a.table())
		for _, e := range p.j.Mounts {
			if e.State == journal.Mounted {
				p.audit(audit.Adopt, e, "")
			}
		}
		s.mu.Unlock()
		uids = append(uids, uid)
	}
	a.openCheckouts(ctx)
	a.recoverProcesses(ctx)
	return uids, nil
}

// know begins to know the Pods of these records, and those of which only a tree is
// there.
func (a *Agent) know(pods []journal.Pod) error {
	for _, j := range pods {
		a.state(j.UID, true).j = j
	}
	trees, err := os.ReadDir(a.podsDir())
	if err != nil {
		return err
	}
	for _, t := range trees {
		if journal.ValidUID(t.Name()) {
			a.state(t.Name(), true)
		}
	}
	return nil
}

// Run sweeps until ctx ends.
func (a *Agent) Run(ctx context.Context) error {
	for {
		pause := ResyncInterval
		if a.Fault() != "" {
			pause = faultInterval
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-a.Clock.After(pause):
		}
		if err := panics.CatchAndLog(a.Log, func() error { return a.Resync(ctx) }); err != nil {
			a.Log.Error("sweep", "error", err)
		}
	}
}

// Resync looks for what has changed without an event: mounts that others took
// away or made, storage that stopped answering, a node that became able to
// mount or unable.
func (a *Agent) Resync(ctx context.Context) error {
	before, fault := a.passes.Load(), a.Fault()
	if err := a.examine(ctx); err != nil {
		return err
	}
	mended := fault != "" && a.Fault() == ""
	table := a.table()
	asking, cancel := context.WithTimeout(ctx, sweepBound)
	defer cancel()
	var group errgroup.Group
	group.SetLimit(sweepsAtOnce)
	for uid, s := range a.states() {
		group.Go(func() error {
			_ = panics.CatchAndLog(a.Log, func() error { a.sweepPod(ctx, asking, s, table, before, mended); return nil }, "uid", uid)
			a.API.Enqueue(uid)
			return nil
		})
	}
	a.tendSupplies()
	return group.Wait()
}

// sweepPod is the sweep of one Pod. The table was read after this number of passes: later
// ones have changed it. mended: what kept grants from being made has gone.
func (a *Agent) sweepPod(ctx, asking context.Context, s *podState, table []mnt.Mount, passes int64, mended bool) {
	if !s.mu.TryLock() {
		return // a pass is under way; the next sweep will see
	}
	defer s.mu.Unlock()
	if mended {
		s.retryNow()
	}
	p := &pass{Agent: a, podState: s}
	if s.passed <= passes {
		p.adopt(ctx, table)
	}
	p.askStorage(asking)
}

// adopt takes over what the mount table proves. s.mu is held.
func (p *pass) adopt(ctx context.Context, table []mnt.Mount) {
	was := p.j
	at := places{tree: p.treePath(p.j.UID), volume: p.volumePath(p.j.UID)}
	p.j = reconciled(p.j, table, at, p.BootID, func(target string, rec mnt.Record) (string, bool) {
		tree, err := p.pods.Open(p.j.UID)
		if err != nil {
			return "", false
		}
		defer tree.Close()
		e := journal.Entry{Target: target, Record: &rec}
		if known := was.Find(target); known != nil {
			e.Identity = known.Identity
		}
		now := p.current(ctx, tree, e)
		return now.Root, now.Root != rec.Root
	})
	p.reserve(len(p.j.Mounts))
	for _, e := range was.Mounts {
		if now := p.j.Find(e.Target); e.Record != nil && (now == nil || now.Record.Dev != e.Record.Dev) {
			p.giveBack(e, false) // others have taken it away
		}
		if p.j.Find(e.Target) == nil || was.BootID != p.BootID { // else revokeAll logs it
			p.auditUnmounted(e)
		}
	}
	if was.BootID != p.BootID {
		for _, h := range was.Held {
			p.audit(audit.Unmount, h.Entry, "")
		}
	}
	if reflect.DeepEqual(was, p.j) {
		return
	}
	p.Log.Warn("the mount table differs from the journal", "pod", p.j.Ref(), "entries", len(was.Mounts), "standing", len(p.j.Mounts))
	clear(p.seen)
	p.note()
}

// askStorage finds the mounts whose storage has stopped answering. They are
// left standing: an error says that something is wrong, an empty folder does
// not. All are asked at once, so that it takes as long as one, or twice as long where
// many share a storage and wait for their turn. What could not be asked stays what it
// was said to be.
func (p *pass) askStorage(ctx context.Context) {
	tree, err := p.pods.Open(p.j.UID)
	if err != nil {
		return
	}
	defer tree.Close()
	maps.DeleteFunc(p.dead, func(target, _ string) bool {
		e := p.j.Find(target)
		return e == nil || e.State != journal.Mounted
	})
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, e := range p.j.Mounts {
		if e.State != journal.Mounted || e.Record == nil {
			continue
		}
		group.Go(func() {
			err := panics.CatchAndLog(p.Log, func() error { return p.answers(ctx, tree, e) }, "pod", p.j.Ref(), "target", e.Target)
			if errors.Is(err, deadline.ErrQueueTimeout) || err != nil && ctx.Err() != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			p.noteDead(e.Target, err)
		})
	}
	group.Wait()
}

// answers asks the storage of a standing mount. Of a process more is known than that.
func (a *Agent) answers(ctx context.Context, tree *beneath.Dir, e journal.Entry) error {
	if !isProcess(e) {
		_, err := a.ask(ctx, tree, e, a.wayOf(e).asks)
		return err
	}
	if a.userspace.IsRunning(e.Record.Dev) {
		_, err := a.ask(ctx, tree, e, a.wayOf(e).asks)
		if err != nil && ctx.Err() != nil {
			return err // nobody has waited for the answer
		}
		a.userspace.RecordProbe(e.Record.Dev, err)
	}
	return a.userspace.Health(e.Record.Dev)
}

// examine reads the mount table and finds out whether this node can mount.
func (a *Agent) examine(ctx context.Context) error {
	table, err := a.Table.List()
	if err != nil {
		return err
	}
	fault, unusable := a.findFault(ctx, table), ""
	if fault == "" {
		if err := a.claim.Usable(ctx); err != nil { // every other kind is served
			_, unusable = delivery.Explain(err)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.setFault(&a.fault, fault)
	a.setFault(&a.unusable, unusable)
	a.filesystems, a.swept = table, a.Clock.Now()
	a.claimed = mnt.Subtree(table, a.Claim.Path)
	return nil
}

func (a *Agent) table() []mnt.Mount {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.filesystems
}

// findFault says why nothing could be mounted correctly here, "" when it could.
func (a *Agent) findFault(ctx context.Context, table []mnt.Mount) string {
	if err := a.Table.Probe(a.pods); err != nil {
		return "this node cannot mount: " + hostinfo.ProbeFailedMessage(err)
	}
	host := a.hostMounts()
	for _, dir := range []string{a.Kubelet, a.Root} {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			return fmt.Sprintf("%s does not exist on this node: check the agent's volumes and flags", dir)
		}
		if p := hostinfo.Propagation(table, host, dir); p != nodeview.Shared {
			return hostinfo.NotSharedMessage(dir, p) + ", then delete this agent's Pod, which has to mount it Bidirectional"
		}
	}
	if err := a.tryJournal(); err != nil {
		return err.Error()
	}
	// What hangs is no answer: the folder may well be there.
	if found, err := hostinfo.HasPodsDir(ctx, a.Budget, a.Kubelet); err == nil && !found {
		return hostinfo.NoPodsDirMessage(a.Kubelet)
	}
	return ""
}

// Keys are what a thread that hangs at path is charged to: the source, so that
// trying again costs nothing more, and the filesystem it lies on, so that one
// dead server leaves the others alone.
func (a *Agent) Keys(p string) []deadline.Key {
	a.mu.Lock()
	claimed := a.claimed
	a.mu.Unlock()
	fsys, _ := mnt.FindMount(claimed, p)
	return []deadline.Key{
		{Name: "source:" + p, Limit: 1},
		mountcheck.FilesystemKey(fsys.Dev),
	}
}

// Alive is nil while the sweep goes on. It touches no storage.
func (a *Agent) Alive() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if late := a.Clock.Since(a.swept); late > 4*ResyncInterval {
		return fmt.Errorf("no sweep for %s", late.Round(time.Second))
	}
	return nil
}
