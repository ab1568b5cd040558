package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/storetest"
)

// The history of each member is so short that a few saves thin it. Three files of ballastMiB exceed the size and the
// budget together.
const (
	memberKeepLast  = 3
	memberSizeMiB   = 16
	memberBudgetMiB = 2
	ballastMiB      = 7
)

// family is a workspace and its forks, with a model of what they must contain.
type family struct {
	twoNodes
	bucket *bucketStore
	random *rand.Rand
	// name is also that of the home folder with the shadows, which both Pods mount.
	name string
	// places differ in their node and in their runtime.
	places [2]*place
	parent *member
	forks  []*member
	// dirs are the directories in the store of all members, including the deleted ones.
	dirs   []string
	serial int
	// isFatalStep is set if our components are to be killed in this step. mayKill turns it into killsDuringNextCall.
	isFatalStep, killsDuringNextCall bool
}

// place is a Pod and its node.
type place struct {
	*cowWorld
	pod *corev1.Pod
}

// shadow is a plain directory with one state of a member. It never changes.
type shadow struct {
	// name is that of the directory in the family's home folder, and tree the output of `tenant tree` for it.
	name, tree string
	hasBallast bool
}

// member is the parent or a fork. Its target is its name.
type member struct {
	name, dir string
	// at and binding are nil while it is unmounted.
	at      *place
	binding *v1alpha1.MountBinding
	present shadow
	// saved contains the state at each checkpoint that a call has returned, or that has preceded a change.
	saved map[int64]shadow
	// userPins are the numbers of the checkpoints that the test has pinned.
	userPins []int64
	// parentPin is the number of the parent's checkpoint that a fork needs.
	parentPin int64
}

// shadowOf returns what a checkpoint must contain. family.change records all that precede a change, so one that the node
// has added by itself since, as in a final save, equals the next recorded one or the present state.
func (m *member) shadowOf(checkpoint int64) shadow {
	for _, number := range slices.Sorted(maps.Keys(m.saved)) {
		if number >= checkpoint {
			return m.saved[number]
		}
	}
	return m.present
}

func (m *member) checkpoint(number int64) client.Checkpoint {
	return client.Checkpoint{Namespace: runtimes, Workspace: m.name, Number: number}
}

func pick[T any](random *rand.Rand, from []T) T { return from[random.IntN(len(from))] }

func (f *family) members() []*member { return append([]*member{f.parent}, f.forks...) }

func (f *family) newName(kind string) string {
	f.serial++
	return fmt.Sprintf("%s-%s-%d", f.name, kind, f.serial)
}

// onHost and inPods return the paths of a directory in the family's home folder.
func (f *family) onHost(name string) string { return f.first.claim("home/users", f.name, name) }
func (f *family) inPods(name string) string { return inPod + "/" + f.name + "/" + name }

func (f *family) bindings() *client.MountBindings {
	return client.NewMountBindings(f.first.api.CoreV1().RESTClient())
}

// mayKill precedes the call that a step is about.
func (f *family) mayKill() { f.isFatalStep, f.killsDuringNextCall = false, f.isFatalStep }

// call makes a request that concerns a member. If killsDuringNextCall is set, it holds back one of the request's first
// writes to the bucket, and kills the controllers and the agent of the member's node. The write then arrives late. The
// request must succeed all the same.
func (f *family) call(t *testing.T, m *member, request func(context.Context) error) {
	t.Helper()
	ctx := within(t, 6*time.Minute)
	if !f.killsDuringNextCall {
		must(t, request(ctx))
		return
	}
	f.killsDuringNextCall = false
	var writes atomic.Int32
	var hasEnded atomic.Bool
	fatalWrite := 1 + f.random.Int32N(4)
	held := f.bucket.hold(t, func(r storetest.Request) bool { return r.Operation == "PutObject" && writes.Add(1) == fatalWrite })
	result := make(chan error, 1)
	go func() {
		result <- request(ctx)
		hasEnded.Store(true)
	}()
	await.Within(2*time.Minute).Until(t, "the write, or the end of the request", func() bool { return held.blocked.Load() > 0 || hasEnded.Load() })
	t.Logf("killing our components after %d writes", writes.Load())
	victim := cmp.Or(m.at, f.places[0])
	f.killAndReplace(t, victim.cowWorld)
	held.end()
	victim.agentPod(ctx, t)
	must(t, <-result)
	victim.awaitReady(t, victim.pod)
}

// create mounts a new member in either Pod. The caller sets its present state.
func (f *family) create(t *testing.T, kind string, template v1alpha1.WorkspaceTemplate) *member {
	t.Helper()
	template.Size, template.SaveIntervalSeconds = sizeOf(memberSizeMiB), noPeriodicSaves
	template.History = v1alpha1.History{Budget: sizeOf(memberBudgetMiB), KeepLast: memberKeepLast, KeepHourly: new(int32(0)), KeepDaily: new(int32(0))}
	m := &member{name: f.newName(kind), saved: map[int64]shadow{}}
	f.bind(t, m, f.places[len(f.dirs)%2], &template)
	m.dir = f.first.workspaceDir(t, m.name)
	f.dirs = append(f.dirs, m.dir)
	return m
}

// bind mounts a member. template is nil for one that exists.
func (f *family) bind(t *testing.T, m *member, at *place, template *v1alpha1.WorkspaceTemplate) {
	t.Helper()
	t.Logf("mounting %s in %s", m.name, at.pod.Name)
	m.at = at
	mount := v1alpha1.Mount{Target: m.name, Workspace: &v1alpha1.WorkspaceSource{Name: m.name, Template: template}}
	pod := client.PodRef{Namespace: runtimes, Name: at.pod.Name, UID: at.pod.UID}
	f.call(t, m, func(ctx context.Context) error {
		created, err := f.bindings().Apply(ctx, client.NewBinding(pod, v1alpha1.Access{}, mount))
		if err != nil {
			return err
		}
		m.binding, err = f.bindings().Wait(ctx, created)
		return err
	})
}

func (f *family) unmount(t *testing.T, m *member) {
	t.Helper()
	f.call(t, m, func(ctx context.Context) error { return f.bindings().Unmount(ctx, m.binding) })
	m.at.in(t, m.at.pod, "sh", "-c", "[ ! -e "+inPod+"/"+m.name+" ]") // this also removes the mount from gVisor's cache
	m.at, m.binding = nil, nil
}

func (f *family) otherPlace(m *member) *place {
	return f.places[1-slices.Index(f.places[:], m.at)]
}

// resume mounts an unmounted member, and checks its files.
func (f *family) resume(t *testing.T, m *member, at *place) {
	t.Helper()
	f.bind(t, m, at, nil)
	m.wantPresent(t)
}

func (m *member) wantPresent(t *testing.T) {
	t.Helper()
	m.at.wantTree(t, m.at.pod, m.name, m.present.tree)
}

// change runs a script whose arguments are a member's mount and its next shadow.
func (f *family) change(t *testing.T, m *member, script string) {
	t.Helper()
	for _, number := range f.kept(t, m) { // otherwise one that no call has returned would seem to contain this change
		if _, isRecorded := m.saved[number]; !isRecorded {
			t.Logf("no call has returned the checkpoint %d of %s", number, m.name)
			m.saved[number] = m.shadowOf(number)
		}
	}
	next := f.newName("shadow")
	if out, err := exec.Command("cp", "-a", f.onHost(m.present.name), f.onHost(next)).CombinedOutput(); err != nil {
		t.Fatalf("copying a shadow: %v: %s", err, out)
	}
	tree := m.at.in(t, m.at.pod, "sh", "-ec", "{ "+script+`; } >/dev/null; tenant tree "$2"`, "-", inPod+"/"+m.name, f.inPods(next))
	m.present = shadow{name: next, tree: tree, hasBallast: strings.Contains(tree, `"ballast"`)}
}

// edit makes random changes, and adds a setuid file.
func (f *family) edit(t *testing.T, m *member) {
	t.Helper()
	f.change(t, m, fmt.Sprintf(`tenant mutate -forkable -seed=%d -count=%d "$@"; for dir; do echo %[3]s >$dir/%[3]s; chmod 4755 $dir/%[3]s; done`,
		f.random.Uint64(), 5+f.random.IntN(30), f.newName("setuid")))
}

func (f *family) save(t *testing.T, m *member) (saved client.Checkpoint) {
	t.Helper()
	f.call(t, m, func(ctx context.Context) (err error) {
		saved, err = f.first.workspaces().Save(ctx, runtimes, m.name, "", nil)
		return err
	})
	t.Logf("the checkpoint %d of %s is %s", saved.Number, m.name, m.present.name)
	m.saved[saved.Number] = m.present
	return saved
}

// kept returns the numbers of a member's checkpoints, the oldest first.
func (f *family) kept(t *testing.T, m *member) (numbers []int64) {
	t.Helper()
	for _, c := range f.first.readHead(t, m.dir).Checkpoints {
		numbers = append(numbers, c.Number)
	}
	return numbers
}

// anyCheckpoint returns a kept checkpoint that fits the history's budget.
func (f *family) anyCheckpoint(t *testing.T, m *member) client.Checkpoint {
	t.Helper()
	small := slices.DeleteFunc(f.kept(t, m), func(number int64) bool { return m.shadowOf(number).hasBallast })
	return m.checkpoint(pick(f.random, small))
}

// pinsOf returns the sorted numbers of a member's checkpoints that the test has pinned, or that a fork needs.
func (f *family) pinsOf(m *member) []int64 {
	pins := slices.Clone(m.userPins)
	if m == f.parent {
		for _, fork := range f.forks {
			pins = append(pins, fork.parentPin)
		}
	}
	slices.Sort(pins)
	return slices.Compact(pins)
}

// wantPins checks that the store lists exactly the expected pins and forks, and keeps their checkpoints.
func (f *family) wantPins(t *testing.T, m *member) {
	t.Helper()
	head := f.first.readHead(t, m.dir)
	var pinned []int64
	for _, pin := range head.Pins {
		if !slices.ContainsFunc(head.Checkpoints, func(c records.Checkpoint) bool { return c.Number == pin.Checkpoint }) {
			t.Fatalf("%s has lost the checkpoint of %+v", m.name, pin)
		}
		if pin.PreventsDrop() {
			pinned = append(pinned, pin.Checkpoint)
		}
	}
	if want := f.pinsOf(m); !slices.Equal(pinned, want) {
		t.Fatalf("the pins of %s are %+v, want %v", m.name, head.Pins, want)
	}
	if m == f.parent && len(head.Forks()) != len(f.forks) {
		t.Fatalf("the parent lists the forks %v, want %d", head.Forks(), len(f.forks))
	}
}

// wantCheckpoints compares every kept checkpoint of these members with its shadow. It reads them from the store,
// because a node's caches would hide a lost pack.
func (f *family) wantCheckpoints(t *testing.T, members ...*member) {
	t.Helper()
	for _, m := range members {
		numbers := f.kept(t, m)
		names, failures := make([]string, len(numbers)), make([]error, len(numbers))
		var extractions sync.WaitGroup
		for i, number := range numbers {
			names[i] = f.newName(fmt.Sprintf("checkpoint-%d-of-%s", number, m.name))
			extractions.Go(func() { failures[i] = f.first.extract(t.Context(), m.name, number, f.onHost(names[i])) })
		}
		extractions.Wait()
		stillKept := f.kept(t, m) // a prune may have followed the last save
		for i, number := range numbers {
			if slices.Contains(stillKept, number) {
				must(t, failures[i])
				f.places[0].wantTree(t, f.places[0].pod, f.name+"/"+names[i], asExtracted(m.shadowOf(number).tree))
			}
		}
	}
}

// wantNoPacks waits until the bucket contains no pack of these directories.
func (f *family) wantNoPacks(t *testing.T, dirs ...string) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), "the purge", func(context.Context) error {
		for _, dir := range dirs {
			if left := f.packsIn(t, dir); len(left) > 0 {
				return fmt.Errorf("%q are left", left)
			}
		}
		return nil
	}))
}

func (f *family) packsIn(t *testing.T, dir string) []string {
	t.Helper()
	return f.bucket.server.Keys(t, storePrefix+"/"+dir+"/packs/")
}
