package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

func mountedEntry(kind grant.Kind, source, target string, dev mnt.Dev) journal.Entry {
	return journal.Entry{
		Target: target, State: journal.Mounted, Identity: plan.Identity{Kind: kind, Source: source}, Record: &mnt.Record{Dev: dev},
	}
}

// testReconciler returns a reconciler for a Pod with these journal entries.
func testReconciler(cfg Config, entries ...journal.Entry) *reconciler {
	cfg.Log = slog.New(slog.DiscardHandler)
	trees := &tree.Node{Table: cfg.Table, Budget: cfg.Budget, StorageTimeout: cfg.StorageTimeout}
	s := newPodState("uid", "", trees)
	s.restore(&journal.Pod{UID: "uid", Mounts: entries})
	return &reconciler{cfg: &cfg, trees: trees, state: s, log: cfg.Log, problems: problems{}}
}

func TestMountsOfTheSameStorageShareABudgetKey(t *testing.T) {
	one, two := mnt.Dev{Major: 0, Minor: 1}, mnt.Dev{Major: 0, Minor: 2}
	incomplete := mountedEntry(grant.KindHome, "h/u1", "u1", one)
	incomplete.Record = nil
	r := testReconciler(Config{Mounters: delivery.NewMounters(delivery.Config{})})
	for name, c := range map[string]struct {
		entry journal.Entry
		want  []string
	}{
		"a directory of the claim":             {mountedEntry(grant.KindHome, "h/u1", "u1", one), []string{"filesystem:0:1", "filesystem:0:1/uid"}},
		"a directory of a claim beneath it":    {mountedEntry(grant.KindSharedFolder, "remote/u1", "u1", two), []string{"filesystem:0:2", "filesystem:0:2/uid"}},
		"an export":                            {mountedEntry(grant.KindNFS, "nas.example:/a", "a", one), []string{"server:nas.example"}},
		"another export of the same server":    {mountedEntry(grant.KindNFS, "nas.example:/b", "b", two), []string{"server:nas.example"}},
		"a checkout":                           {mountedEntry(grant.KindGit, "https://example.org/r", "r", one), []string{"filesystem:0:1", "filesystem:0:1/uid"}},
		"a bucket, which has its own process":  {mountedEntry(grant.KindBucket, "s3://b", "b", one), nil},
		"an entry of an agent that was killed": {incomplete, nil},
		"an unknown kind":                      {mountedEntry("else", "x", "x", one), []string{"filesystem:0:1", "filesystem:0:1/uid"}},
	} {
		var got []string
		keys := r.budgetKeys(c.entry)
		if c.entry.Record != nil && !slices.Contains(keys, mountcheck.PodKey("uid")) {
			t.Errorf("%s: the Pod can block any number of threads", name)
		}
		for _, k := range slices.DeleteFunc(keys, func(k deadline.Key) bool { return k == mountcheck.PodKey("uid") }) {
			got = append(got, k.Name)
			if !k.Shared {
				t.Errorf("%s: calls to %s are not queued", name, k.Name)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: keys %v, want %v", name, got, c.want)
		}
	}
}

// allMounted is a table in which every directory is a mount.
type allMounted struct{ mnt.Table }

func (allMounted) Stat(*beneath.Dir) (mnt.DirInfo, error) { return mnt.DirInfo{MountRoot: true}, nil }

// scriptedProbes is a mounter whose probes return what result does.
type scriptedProbes struct {
	delivery.Mounter
	result func(target string) error
}

func (m scriptedProbes) Probe(_ context.Context, a delivery.Attachment, inRoot delivery.RootFunc) error {
	return inRoot(func(*beneath.Dir) error { return m.result(a.Target) })
}

// probingReconciler returns a reconciler for a Pod with mounts at targets.
func probingReconciler(t *testing.T, targets []string, result func(target string) error) *reconciler {
	t.Helper()
	dir := t.TempDir()
	var entries []journal.Entry
	for i, target := range targets {
		if err := os.MkdirAll(filepath.Join(dir, "uid", target), 0o755); err != nil {
			t.Fatal(err)
		}
		entries = append(entries, mountedEntry(grant.KindHome, target, target, mnt.Dev{Minor: uint32(i)}))
	}
	trees, err := beneath.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(trees.Close)
	mounters := delivery.NewMounters(delivery.Config{})
	mounters.ByDelivery[grant.DeliveryBind] = scriptedProbes{mounters.ByDelivery[grant.DeliveryBind], result}
	r := testReconciler(Config{Budget: &deadline.Budget{}, Table: allMounted{}, StorageTimeout: time.Minute, Mounters: mounters}, entries...)
	r.trees.Dir = trees
	return r
}

func deadReasons(r *reconciler) map[string]string {
	reasons := map[string]string{}
	for _, m := range r.state.mounts.filter((*mountState).isDead) {
		reasons[m.target] = m.deadReason
	}
	return reasons
}

func TestAllMountsOfAPodAreProbedInParallel(t *testing.T) {
	var targets []string
	for i := range 100 {
		targets = append(targets, fmt.Sprint("m", i))
	}
	var arrived sync.WaitGroup
	arrived.Add(len(targets))
	probingReconciler(t, targets, func(string) error {
		arrived.Done()
		arrived.Wait()
		return nil
	}).probeAll(t.Context())
}

func TestAMountThatCouldNotBeProbedKeepsItsPhase(t *testing.T) {
	results := map[string]error{
		"responds": nil, "hangs": deadline.ErrHung, "fails": unix.EIO,
		"queued": deadline.ErrQueueTimeout, "queued and dead": deadline.ErrQueueTimeout,
	}
	r := probingReconciler(t, slices.Sorted(maps.Keys(results)), func(target string) error { return results[target] })
	r.state.mounts.get("responds").markDead("before")
	r.state.mounts.get("queued and dead").markDead("before")
	r.probeAll(t.Context())
	if got := slices.Sorted(maps.Keys(deadReasons(r))); !slices.Equal(got, []string{"fails", "hangs", "queued and dead"}) {
		t.Errorf("dead are %q", got)
	}
}

func TestAResyncThatHasTimedOutChangesNoPhase(t *testing.T) {
	r := probingReconciler(t, []string{"m1", "m2"}, func(string) error { return unix.EIO })
	r.state.mounts.get("m1").markDead("before")
	probeCtx, cancel := context.WithCancel(t.Context())
	cancel()
	(&Agent{cfg: r.cfg, trees: r.trees}).resyncPod(t.Context(), probeCtx, r.state, resyncRound{reconciles: -1}) // outdated: nothing is adopted
	if got := deadReasons(r); !maps.Equal(got, map[string]string{"m1": "before"}) {
		t.Errorf("dead are %q", got)
	}
}

func TestAMountOnHungStorageIsNotAccessed(t *testing.T) {
	r := probingReconciler(t, []string{"m1"}, nil)
	release := make(chan struct{})
	defer close(release)
	hung := mountcheck.FilesystemKey(mnt.Dev{})
	for range hung.Limit {
		_, err := deadline.Do(t.Context(), r.cfg.Budget, time.Nanosecond, func() (int, error) { <-release; return 0, nil }, nil, hung)
		if !errors.Is(err, deadline.ErrHung) {
			t.Fatal(err)
		}
	}
	if _, err := r.state.tree.Inspect(t.Context(), "m1", r.budgetKeys(r.state.mounts.get("m1").entry), nil); !errors.Is(err, deadline.ErrHung) {
		t.Error(err)
	}
	if n := r.cfg.Budget.Abandoned(); n != hung.Limit {
		t.Errorf("%d threads are abandoned", n)
	}
}
