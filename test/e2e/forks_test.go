package e2e_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/soak"
)

// familyStep is one step of the random test. All members are mounted and saved before and after it.
type familyStep struct {
	name string
	run  func(*family, *testing.T)
}

// familySteps returns the steps of one round: one of each kind, and in `make soak` also their variants.
func familySteps() []familyStep {
	kinds := []familyStep{
		{"fork the parent", func(f *family, t *testing.T) { f.fork(t, f.parent) }},
		{"fork a fork", (*family).forkAFork},
		{"promote into the mounted parent", (*family).promoteMounted},
		{"promote into the unmounted parent", (*family).promoteUnmounted},
		{"rewind a mounted member", (*family).rewindMounted},
		{"pin", (*family).pin},
		{"prune the parent", (*family).pruneParent},
		{"drop the parent's history", (*family).dropParentsHistory},
		{"delete a fork", func(f *family, t *testing.T) { f.deleteFork(t, f.anyFork(t)) }},
	}
	variants := []familyStep{
		{"rewind an unmounted member", (*family).rewindUnmounted},
		{"prune a fork", func(f *family, t *testing.T) { f.prune(t, f.anyFork(t)) }},
		{"drop a fork's history", func(f *family, t *testing.T) { f.dropHistory(t, f.anyFork(t)) }},
	}
	return append(kinds, soak.Size(nil, variants)...)
}

// familiesEqualTheirShadows takes a workspace and its forks through all steps in a random order, several times. The first
// base gives a fork the most layers.
func (s *bucketStore) familiesEqualTheirShadows(t *testing.T, c twoNodes) {
	for _, base := range []string{"snapshot", "git"}[:soak.Size(1, 2)] {
		t.Run(base, func(t *testing.T) {
			f := &family{twoNodes: c, bucket: s, name: base, random: soak.Rand(t)}
			f.start(t)
			if base == "snapshot" {
				f.continueFromSnapshot(t)
			}
			for range soak.Size(1, 4) {
				f.playRound(t, soak.Size(1, 3))
			}
			f.finish(t)
		})
	}
}

// start runs the Pods, and creates a parent with a Git base.
func (f *family) start(t *testing.T) {
	classes := []string{"", gvisor}
	f.random.Shuffle(len(classes), func(i, j int) { classes[i], classes[j] = classes[j], classes[i] })
	for i, on := range []*cowWorld{f.first, f.second} {
		p := pooled(t, f.name+"-"+cmp.Or(classes[i], "runc"), func(r *client.Runtime) { r.RuntimeClass = classes[i] })
		f.places[i] = &place{on, on.create(t, on.here(p))}
	}
	for _, at := range f.places {
		at.mustGrant(t, at.waitReady(t, at.pod), home(f.name))
	}
	f.parent = f.create(t, "parent", v1alpha1.WorkspaceTemplate{Git: v1alpha1.MountOf(f.first.app()).Git})
	f.parent.present.name = f.newName("shadow")
	f.parent.at.createShadow(t, f.parent.at.pod, inPod+"/"+f.parent.name, f.inPods(f.parent.present.name))
	f.edit(t, f.parent)
	f.save(t, f.parent)
}

// continueFromSnapshot replaces the parent with one that starts from its snapshot. It deletes that snapshot, so that the
// forks can find its files only in their parent.
func (f *family) continueFromSnapshot(t *testing.T) {
	origin := f.parent
	snapshot := f.first.takeSnapshot(t, f.anyCheckpoint(t, origin))
	f.parent = f.create(t, "parent", v1alpha1.WorkspaceTemplate{Snapshot: &v1alpha1.SnapshotSource{Name: snapshot}})
	f.parent.present = origin.present
	f.change(t, f.parent, `chmod u-s "$2"/*setuid*`) // a snapshot loses that bit
	f.parent.wantPresent(t)
	f.edit(t, f.parent)
	f.save(t, f.parent)
	f.purge(t, origin)
	f.first.ok(t, 0, "delete", "snapshot", snapshot, "-n", runtimes)
}

// playRound takes each step once, and kills our components during so many of them.
func (f *family) playRound(t *testing.T, kills int) {
	steps := familySteps()
	fatal := f.random.Perm(len(steps))[:kills]
	for _, i := range f.random.Perm(len(steps)) {
		began := time.Now()
		t.Log("step:", steps[i].name)
		f.isFatalStep = slices.Contains(fatal, i)
		steps[i].run(f, t)
		if f.isFatalStep {
			t.Fatal("the step has made no call during which to kill")
		}
		for _, m := range f.members() {
			f.wantPins(t, m)
		}
		t.Logf("it took %s", time.Since(began).Round(time.Millisecond))
	}
	for _, m := range f.members() {
		m.wantPresent(t)
	}
}

// anyFork creates a fork if there is none.
func (f *family) anyFork(t *testing.T) *member {
	if len(f.forks) == 0 {
		f.fork(t, f.parent)
	}
	return pick(f.random, f.forks)
}

// anyMember returns the parent as often as a fork.
func (f *family) anyMember(t *testing.T) *member {
	return pick(f.random, []*member{f.parent, f.anyFork(t)})
}

func (f *family) fork(t *testing.T, origin *member) {
	from := f.anyCheckpoint(t, origin)
	t.Logf("forking the checkpoint %d of %s", from.Number, origin.name)
	f.mayKill()
	fork := f.create(t, "fork", v1alpha1.WorkspaceTemplate{Fork: forkSource(from)})
	fork.present, fork.parentPin = origin.shadowOf(from.Number), cmp.Or(origin.parentPin, from.Number)
	f.forks = append(f.forks, fork)
	fork.wantPresent(t)
	f.edit(t, fork)
	f.save(t, fork)
}

// replaceContent gives a member the content of a checkpoint of source. That is a rewind if they are the same member, and
// a promotion otherwise, which drops the member's own edits.
func (f *family) replaceContent(t *testing.T, m, source *member) {
	target := f.anyCheckpoint(t, source)
	t.Logf("%s gets the checkpoint %d of %s", m.name, target.Number, source.name)
	var result client.Rewound
	f.mayKill()
	f.call(t, m, func(ctx context.Context) (err error) {
		if m == source {
			result, err = f.first.workspaces().Rewind(ctx, target, nil)
		} else {
			result, err = f.first.workspaces().Promote(ctx, target, m.name, nil, client.Force)
		}
		return err
	})
	m.saved[result.Previous.Number] = m.present
	m.present = source.shadowOf(target.Number)
	m.saved[result.Checkpoint.Number] = m.present
	if !slices.Contains(f.kept(t, m), result.Previous.Number) {
		t.Fatalf("%+v cannot be undone", result)
	}
}

// replaceMounted leaves changes unsaved, which the checkpoint before the replacement must contain.
func (f *family) replaceMounted(t *testing.T, m, source *member) {
	f.edit(t, m)
	f.replaceContent(t, m, source)
	m.wantPresent(t)
}

// replaceUnmounted continues on the other node, and under the other runtime.
func (f *family) replaceUnmounted(t *testing.T, m, source *member) {
	f.edit(t, m)
	next := f.otherPlace(m)
	f.unmount(t, m)
	f.replaceContent(t, m, source)
	f.resume(t, m, next)
}

func (f *family) promoteMounted(t *testing.T) { f.replaceMounted(t, f.parent, f.anyFork(t)) }

func (f *family) promoteUnmounted(t *testing.T) { f.replaceUnmounted(t, f.parent, f.anyFork(t)) }

// forkAFork also promotes the new fork into its origin.
func (f *family) forkAFork(t *testing.T) {
	origin := f.anyFork(t)
	f.fork(t, origin)
	f.replaceMounted(t, origin, f.forks[len(f.forks)-1])
}

func (f *family) rewindMounted(t *testing.T) {
	m := f.anyMember(t)
	f.replaceMounted(t, m, m)
}

func (f *family) rewindUnmounted(t *testing.T) {
	m := f.anyMember(t)
	f.replaceUnmounted(t, m, m)
}

// pin replaces the user's pin of a member.
func (f *family) pin(t *testing.T) {
	m := f.anyMember(t)
	f.unpin(t, m)
	pinned := f.anyCheckpoint(t, m)
	f.mayKill()
	f.call(t, m, func(ctx context.Context) error { return f.first.workspaces().Pin(ctx, pinned, nil) })
	m.userPins = append(m.userPins, pinned.Number)
}

func (f *family) unpin(t *testing.T, m *member) {
	for _, number := range m.userPins {
		must(t, f.first.workspaces().Unpin(within(t, 2*time.Minute), m.checkpoint(number), nil))
	}
	m.userPins = nil
}

// prune rewrites a large file until the status reports that a checkpoint has not fitted the budget.
func (f *family) prune(t *testing.T, m *member) {
	const maxSaves = 20
	dropped := func() int64 {
		return f.first.awaitWorkspace(t, m.name, (*v1alpha1.Workspace).Prepared).Status.DroppedCheckpoints.Count
	}
	f.mayKill()
	for before, saves := dropped(), 0; dropped() == before; saves++ {
		if saves == maxSaves {
			t.Fatalf("no checkpoint of %s was dropped", m.name)
		}
		f.change(t, m, fmt.Sprintf(`dd if=/dev/urandom of="$1/ballast" bs=1M count=%d; cp "$1/ballast" "$2"`, ballastMiB))
		f.save(t, m)
	}
	f.change(t, m, `rm "$1/ballast" "$2/ballast"`)
	f.save(t, m)
}

// pruneParent rewrites the packs from which the forks read.
func (f *family) pruneParent(t *testing.T) {
	f.anyFork(t)
	f.prune(t, f.parent)
	f.wantCheckpoints(t, f.members()...)
}

// dropParentsHistory first tries to take from a fork the checkpoint that it needs.
func (f *family) dropParentsHistory(t *testing.T) {
	f.anyFork(t)
	f.edit(t, f.parent)
	_, err := f.first.workspaces().DropHistoryBefore(within(t, 2*time.Minute), f.save(t, f.parent), nil)
	wantPinned(t, err)
	wantPinned(t, f.first.workspaces().Delete(t.Context(), f.first.awaitWorkspace(t, f.parent.name, func(w *v1alpha1.Workspace) bool {
		return len(w.Status.Forks) == len(f.forks)
	})))
	f.dropHistory(t, f.parent)
}

func wantPinned(t *testing.T, err error) {
	t.Helper()
	if refusal, ok := errors.AsType[*client.MountError](err); !ok || refusal.Reason != v1alpha1.ReasonCheckpointPinned {
		t.Fatalf("got %v, want the reason %s", err, v1alpha1.ReasonCheckpointPinned)
	}
}

// dropHistory drops as much as the pins allow.
func (f *family) dropHistory(t *testing.T, m *member) {
	oldest := slices.Min(append(f.pinsOf(m), slices.Max(f.kept(t, m))))
	f.mayKill()
	f.call(t, m, func(ctx context.Context) error {
		_, err := f.first.workspaces().DropHistoryBefore(ctx, m.checkpoint(oldest), nil)
		return err
	})
	if kept := f.kept(t, m); kept[0] != oldest {
		t.Fatalf("after a drop before %d, %s keeps %v", oldest, m.name, kept)
	}
}

func (f *family) deleteFork(t *testing.T, fork *member) {
	f.wantCheckpoints(t, fork)
	f.purge(t, fork)
	f.forks = slices.DeleteFunc(f.forks, func(m *member) bool { return m == fork })
}

func (f *family) purge(t *testing.T, m *member) {
	if m.at != nil {
		f.unmount(t, m)
	}
	object := f.first.awaitWorkspace(t, m.name, (*v1alpha1.Workspace).Prepared)
	f.mayKill()
	f.call(t, m, func(ctx context.Context) error {
		if err := f.first.workspaces().Delete(ctx, object); err != nil {
			return err
		}
		_, err := f.first.workspaces().Wait(ctx, runtimes, m.name, func(*v1alpha1.Workspace) bool { return false })
		if apierrors.IsNotFound(err) {
			return nil
		}
		return err
	})
}

// evictFork evicts the Pod of a fork with unsaved changes, and continues the fork in the other Pod.
func (f *family) evictFork(t *testing.T) {
	fork := f.anyFork(t)
	f.edit(t, fork)
	evicted, survivor := fork.at, f.otherPlace(fork)
	evicted.evict(t, func(p *corev1.Pod) bool { return p.UID == evicted.pod.UID })
	must(t, evicted.WaitDeleted(within(t, 3*time.Minute), runtimes, evicted.pod.Name))
	f.places = [2]*place{survivor, survivor}
	for _, m := range f.members() {
		if m.at == evicted {
			m.at, m.binding = nil, nil
		}
	}
	f.resume(t, fork, survivor)
}

// finish deletes the family, and checks that nothing is left of it.
func (f *family) finish(t *testing.T) {
	f.evictFork(t)
	for _, m := range f.members() {
		f.unpin(t, m)
	}
	for len(f.forks) > 0 {
		f.deleteFork(t, f.anyFork(t))
		f.wantPins(t, f.parent)
	}
	f.wantCheckpoints(t, f.parent)
	f.dropHistory(t, f.parent)
	listed, stored := f.first.readHead(t, f.parent.dir).AllPacks(), f.packsIn(t, f.parent.dir)
	if len(stored) != len(listed) {
		t.Errorf("the parent lists the packs %+v, but the bucket contains\n%s", listed, strings.Join(stored, "\n"))
	}
	f.purge(t, f.parent)
	f.wantNoPacks(t, f.dirs...)
}
