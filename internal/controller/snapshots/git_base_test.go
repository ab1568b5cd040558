package snapshots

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

// useGitPolicy gives the fixture's user a policy that allows one URL, and 100Mi in the store.
func (f *workspaces) useGitPolicy() *v1alpha1.MountPolicy {
	f.Helper()
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: f.node.Name}, Spec: v1alpha1.MountPolicySpec{
		Allow:  []v1alpha1.Rule{{Git: &v1alpha1.GitRule{URL: firstURL}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{}}},
		Limits: &v1alpha1.Totals{Stored: new(resource.MustParse("100Mi"))},
	}}
	f.must(f.api.Create(f.Context(), p))
	f.user.Policy = p.Name
	return p
}

// changeHead acts as the writer.
func (f *workspaces) changeHead(w *v1alpha1.Workspace, change func(*records.Record)) {
	f.Helper()
	_, err := f.store.seriesOf(w).Update(f.Context(), func(head *records.Record) error {
		change(head)
		return nil
	})
	f.must(err)
}

// storeGit acts as the writer, and returns the size of the base.
func (f *workspaces) storeGit(w *v1alpha1.Workspace) int64 {
	f.Helper()
	root, packs := f.writeChunk(f.store.seriesOf(w), f.head(w), "base")
	f.changeHead(w, func(head *records.Record) { head.Git = records.Layer{Root: root, Packs: packs} })
	return pack.TotalSize(packs)
}

func (f *workspaces) expectBaseLimit(w *v1alpha1.Workspace, want int64) {
	f.Helper()
	f.sync(w)
	if limit := f.head(w).BaseLimit; limit != want || w.StoredBytes() != grant.StoreFactor*w.Status.Size.Value()+want {
		f.Fatalf("the base may take %d bytes, want %d; the status is %+v", limit, want, w.Status)
	}
}

func gitBaseIsCharged(f *workspaces) {
	p := f.useGitPolicy()
	w := f.createWorkspace("16Mi", onFirstURL)
	f.expectBaseLimit(w, 16<<20)
	f.open(w, "a")
	f.reportOn(w, "a", grant.WorkspaceReport{})
	f.expectCondition(w, saved, v1alpha1.ReasonInProgress, "")

	f.changeHead(w, func(head *records.Record) { head.BaseNeeds = 40 << 20 })
	f.expectBaseLimit(w, 40<<20)
	f.expectCondition(f.createWorkspace("16Mi", onFirstURL), ready, v1alpha1.ReasonLimitExceeded, "88Mi")

	f.changeHead(w, func(head *records.Record) { head.BaseNeeds = 60 << 20 })
	f.expectBaseLimit(w, 40<<20)
	f.expectCondition(w, saved, v1alpha1.ReasonBaseNotStored, "takes 60Mi")
	f.expectCondition(w, ready, mounted, "")
	if f.result.RequeueAfter == 0 {
		f.Error("nothing would notice that there is room")
	}
	p.Spec.Limits.Stored = new(resource.MustParse("108Mi"))
	f.must(f.api.Update(f.Context(), p))
	f.expectBaseLimit(w, 60<<20)

	f.expectBaseLimit(w, f.storeGit(w))
	f.expectCondition(w, saved, v1alpha1.ReasonStored, "")
	if !w.Status.Base.IsStored() {
		f.Errorf("the base is %+v", w.Status.Base)
	}
}

func gitBaseGetsNoRoomThatItsUserLacks(f *workspaces) {
	f.useGitPolicy()
	w := f.createWorkspace("32Mi", onFirstURL)
	f.expectCondition(w, ready, available, "")
	if head := f.head(w); head.BaseLimit != noRoomForBase || w.Status.BaseBytes != 0 {
		f.Fatalf("the base may take %d bytes, and is charged %d", head.BaseLimit, w.Status.BaseBytes)
	}
	f.open(w, "a")
	f.changeHead(w, func(head *records.Record) { head.BaseNeeds = 4 << 20 })
	f.expectBaseLimit(w, 4<<20)
}

func gitBaseWithoutALimit(f *workspaces) {
	w := f.createWorkspace("16Mi", onFirstURL, func(s *v1alpha1.WorkspaceSpec) { s.User = "" })
	f.expectBaseLimit(w, 0)
	f.expectCondition(w, saved, v1alpha1.ReasonStored, "")
}

func gitURLCountsOnceServed(f *workspaces) {
	const secondURL = "https://example.org/second"
	p := f.useGitPolicy()
	w := f.createWorkspace("16Mi", onFirstURL)
	f.open(w, "a")
	base := f.head(w).Base
	f.save(f.store.seriesOf(w), "file", 1)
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
