package workspaces

import (
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// filledLeaving returns a workspace, and limits its user to room bytes besides.
func (f *workspaces) filledLeaving(room int64) *v1alpha1.Workspace {
	f.Helper()
	w := f.filled("16Mi")
	f.limit(grant.FormatSize(w.StoredBytes() + room))
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Policy = f.user.Policy })
	return w
}

func storedBytesAreLimited(f *workspaces) {
	w := f.filledLeaving(1 << 20)
	f.save(f.store.SeriesOf(w), "large", 600<<10)
	large := f.head(w).Newest()
	first, second := f.snapshotAs(f.user, w), f.snapshotOf(w, "")
	f.stall(first)
	f.expect(second, waiting, "another snapshot of this user")
	f.expectFiles(first, "large")
	f.expect(second, v1alpha1.ReasonLimitExceeded, "that limits.stored")
	f.expectNothingLeft(second)
	f.save(f.store.SeriesOf(w), "small", 300<<10)
	f.expectFiles(f.snapshotOf(w, ""), "small")

	// A snapshot whose TTL is over lingers until the next sweep.
	f.clock.Step(2 * time.Hour)
	f.must(f.api.Delete(f.Context(), first))
	last := f.snapshotAt(w, large)
	r := f.process().snapshots
	for range 3 {
		_, err := r.Reconcile(f.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(last)})
		f.must(err)
	}
	if f.reload(last); !f.hasDir(first) || last.Done() {
		f.Fatal("the next snapshot does not wait for the purge")
	}
	f.must(f.sweep())
	f.expectFiles(last, "large")
}

// chargesFollowTheStore changes a few workspaces at random under one running controller, with failures of the store and
// of the API server. After each change, the usage that a refusal names must be that of the directories in the store.
func chargesFollowTheStore(f *workspaces) {
	f.limit("559Mi")
	f.events.Events = nil // the test reads none
	f.restart()
	random := rand.New(rand.NewPCG(1, 2))
	tooLarge := f.createWorkspace("80Mi")
	all := []*v1alpha1.Workspace{f.filled("16Mi"), f.filled("16Mi"), f.createWorkspace("16Mi")}
	for step := range 40 {
		i := random.IntN(len(all))
		w := all[i]
		exists := f.reload(w)
		switch choice := random.IntN(5); {
		case !exists:
			all[i] = f.recreate(w, func(s *v1alpha1.WorkspaceSpec) { s.Size = new(resource.MustParse("16Mi")) })
		case choice == 0:
			f.restart()
		case choice == 1:
			f.resize(w, "32Mi")
		case choice == 2:
			f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest++ }) // which fills the directory
		case choice == 3:
			f.requestPurge(w)
			fallthrough
		default:
			f.retain(w)
		}
		f.reconcileWithFailure(all[i], random.IntN(2) == 0)
		f.sync(all[i])
		stored := f.storedBytes()
		if stored > 559<<20 {
			f.Fatalf("after the step %d, the user stores %d bytes", step, stored)
		}
		f.expectCondition(tooLarge, ready, v1alpha1.ReasonLimitExceeded, "uses "+grant.FormatSize(stored)+" of")
	}
}

// reconcileWithFailure loses either the responses to the commits of one reconcile, or its writes to the API server.
func (f *workspaces) reconcileWithFailure(w *v1alpha1.Workspace, isOfStore bool) {
	write := f.write
	defer func() { f.hook, f.write = performAll, write }()
	if isOfStore {
		f.hook = func(op storagetest.Op, _ string, perform func() error) error {
			if err := perform(); err != nil || op != storagetest.Commit {
				return err
			}
			return os.ErrDeadlineExceeded
		}
	} else {
		f.write = func(func() error) error { return os.ErrDeadlineExceeded }
	}
	_, _ = f.workspaceReconciler().Reconcile(f.Context(), workers.RequestFor(w)) // the caller repeats it
}

// storedBytes reads all directories of the namespace.
func (f *workspaces) storedBytes() (total int64) {
	f.Helper()
	ids, err := f.store.ListAll(f.Context(), f.namespace)
	f.must(err)
	for _, id := range ids {
		dir, err := f.store.Read(f.Context(), f.namespace, id)
		f.must(err)
		total += dir.Bytes
	}
	return total
}

// A tenant can make the write of the status fail, and an adoption would later get the recorded size without a check.
func recordedGrowthStaysCharged(f *workspaces) {
	f.limit("700Mi")
	f.restart()
	w := f.filled("16Mi")
	other := f.createWorkspace("80Mi")
	f.resize(w, "80Mi")
	f.beforeCommit(func() { f.resize(w.DeepCopy(), "16Mi") })
	f.reconcileWorkspace(w)

	f.hook = func(storagetest.Op, string, func() error) error { return os.ErrDeadlineExceeded }
	f.reconcileWorkspace(w) // which knows only the size in the status
	f.hook = performAll
	f.expectCondition(other, ready, v1alpha1.ReasonLimitExceeded, "uses 560Mi")

	f.sync(w)
	f.restart()
	f.expectCondition(other, ready, v1alpha1.ReasonLimitExceeded, "uses 560Mi")
}

func undeletablePackBlocksNothing(f *workspaces) {
	f.limit("1Gi")
	f.restart()
	w, purged := f.filled("16Mi"), f.filled("16Mi")
	f.hook = func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Delete && strings.HasSuffix(name, ".pack") {
			return os.ErrPermission
		}
		return perform()
	}
	f.requestPurge(purged)
	f.remove(purged)
	f.reconcileWorkspace(purged)
	if f.sweep(purged) == nil {
		f.Error("the purge is not retried")
	}
	f.expectFiles(f.snapshotOf(w, ""), "file")
}

// Back under its first repository, the larger workspace would pass for one whose maxSize has been lowered.
func servedRepositoryLimitsSize(f *workspaces) {
	const small, large = "example.org/small", "example.org/large"
	rule := func(repository, maxSize string) v1alpha1.Rule {
		return v1alpha1.Rule{Image: &v1alpha1.ImageRule{Reference: repository}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: new(resource.MustParse(maxSize))}}
	}
	from := func(repository string) func(*v1alpha1.WorkspaceSpec) {
		return func(s *v1alpha1.WorkspaceSpec) {
			s.Image = &v1alpha1.ImageSource{Reference: repository + "@sha256:" + strings.Repeat("a", 64)}
		}
	}
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: f.node.Name}}
	p.Spec.Allow = []v1alpha1.Rule{rule(small, "16Mi"), rule(large, "64Mi")}
	f.must(f.api.Create(f.Context(), p))
	f.user.Policy = p.Name
	w := f.filled("16Mi", from(small))

	f.edit(w, from(large))
	fork := f.createWorkspace("64Mi", forkOf(w, f.head(w).Newest()))
	f.expectCondition(fork, ready, v1alpha1.ReasonPolicyDenied, "16Mi")
	f.resize(w, "64Mi")
	f.expectCondition(w, ready, v1alpha1.ReasonPolicyDenied, "16Mi")

	f.open(w, "b")
	if f.expectCondition(w, ready, mounted, ""); w.Status.Size.String() != "64Mi" {
		f.Errorf("once the other repository has served the image, the status is %+v", w.Status)
	}
}
