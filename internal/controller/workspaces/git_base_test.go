package workspaces

import (
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

const firstURL = "https://example.org/first"

func onFirstURL(s *v1alpha1.WorkspaceSpec) {
	s.Git = &v1alpha1.GitSource{URL: firstURL, Commit: strings.Repeat("a", 40)}
}

// useGitPolicy gives the fixture's user a policy that allows one URL, and 164Mi in the store.
func (f *workspaces) useGitPolicy() *v1alpha1.MountPolicy {
	f.Helper()
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: f.node.Name}, Spec: v1alpha1.MountPolicySpec{
		Allow:  []v1alpha1.Rule{{Git: &v1alpha1.GitRule{URL: firstURL}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{}}},
		Limits: &v1alpha1.Totals{Stored: new(resource.MustParse("164Mi"))},
	}}
	f.must(f.api.Create(f.Context(), p))
	f.user.Policy = p.Name
	return p
}

// changeHead acts as the writer.
func (f *workspaces) changeHead(w *v1alpha1.Workspace, change func(*records.Record)) {
	f.Helper()
	_, err := f.store.SeriesOf(w).Update(f.Context(), func(head *records.Record) error {
		change(head)
		return nil
	})
	f.must(err)
}

// storeGit acts as the writer, and returns the size of the base.
func (f *workspaces) storeGit(w *v1alpha1.Workspace) int64 {
	f.Helper()
	root, packs := f.writeChunk(f.store.SeriesOf(w), f.head(w), "base")
	f.changeHead(w, func(head *records.Record) { head.Git = records.Layer{Root: root, Packs: packs} })
	return pack.TotalSize(packs)
}

func (f *workspaces) expectBaseCharge(w *v1alpha1.Workspace, want int64) {
	f.Helper()
	if f.sync(w); w.StoredBytes() != (grant.StoreFactor+grant.DefaultHistoryFactor)*w.Status.Size.Value()+want {
		f.Fatalf("the status is %+v, want %d bytes for the base", w.Status, want)
	}
}

func gitBaseIsCharged(f *workspaces) {
	f.useGitPolicy()
	tooLarge := f.createWorkspace("32Mi", onFirstURL)
	f.expectCondition(tooLarge, ready, v1alpha1.ReasonLimitExceeded, "needs 264Mi besides, including 40Mi until its Git base is stored")

	w, second := f.createWorkspace("16Mi", onFirstURL), f.createWorkspace("16Mi", onFirstURL)
	f.expectBaseCharge(w, checkoutSize)
	f.open(w, "a")
	f.expectCondition(w, saved, v1alpha1.ReasonInProgress, "")
	f.expectCondition(second, ready, v1alpha1.ReasonLimitExceeded, "uses 152Mi")

	// The writer can store the base although the object is gone.
	f.retain(w)
	f.expectCondition(second, ready, v1alpha1.ReasonLimitExceeded, "uses 152Mi")
	w = f.recreate(w)
	f.expectBaseCharge(w, checkoutSize)

	f.expectBaseCharge(w, f.storeGit(w))
	f.expectCondition(w, saved, v1alpha1.ReasonStored, "")
	if !w.Status.Base.IsStored() {
		f.Errorf("the base is %+v", w.Status.Base)
	}
}

func gitURLCountsOnceServed(f *workspaces) {
	const secondURL = "https://example.org/second"
	p := f.useGitPolicy()
	w := f.createWorkspace("16Mi", onFirstURL)
	f.open(w, "a")
	base := f.head(w).Base
	f.save(f.store.SeriesOf(w), "file", 1)
	f.changeHead(w, func(head *records.Record) { head.Base = base })
	f.release(w, "a")
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.SaveRequest = 1 })
	f.expectCondition(w, saved, v1alpha1.ReasonBaseNotStored, "mount the workspace once more")
	if w.Status.SaveRequest != 1 || w.Status.SaveRequestError == "" {
		f.Errorf("a save without the base has succeeded: %+v", w.Status)
	}

	p.Spec.Allow[0].Git.URL = secondURL
	f.must(f.api.Update(f.Context(), p))
	f.edit(w, func(s *v1alpha1.WorkspaceSpec) { s.Git.URL = secondURL })
	f.sync(w)
	f.expect(f.snapshotOf(w, ""), v1alpha1.ReasonPolicyDenied, "")

	f.open(w, "b") // the agent commits the new URL once that has served the commit
	f.release(w, "b")
	f.sync(w)
	s := f.snapshotOf(w, "")
	f.expect(s, v1alpha1.ReasonStored, "")
	if s.Status.Base.Git.URL != secondURL || s.Status.DiskBytes == 0 {
		f.Errorf("the snapshot's status is %+v", s.Status)
	}
}
