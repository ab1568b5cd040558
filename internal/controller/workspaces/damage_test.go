package workspaces

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/checks"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

const checkInterval = 24 * time.Hour

// check runs the reconciler of checks once, and reports whether that has read the store.
func (f *workspaces) check(o v1alpha1.Checked) bool {
	f.Helper()
	var hasRead atomic.Bool
	hook := f.hook
	defer func() { f.hook = hook }()
	f.hook = func(op storagetest.Op, name string, perform func() error) error {
		hasRead.Store(true)
		return hook(op, name, perform)
	}
	r := &checks.Reconciler{Catalog: f.process().Catalog, Kind: catalog.KindOf(o), Interval: checkInterval}
	_, err := r.Reconcile(f.Context(), workers.RequestFor(o))
	f.must(err)
	f.reload(o)
	return hasRead.Load()
}

func (f *workspaces) requestCheck(o v1alpha1.Checked, request string) {
	f.Helper()
	f.reload(o)
	o.SetAnnotations(labels.Merge(o.GetAnnotations(), labels.Set{v1alpha1.CheckAnnotation: request}))
	f.must(f.api.Update(f.Context(), o))
}

// expectDamaged takes the status "" for an absent condition.
func (f *workspaces) expectDamaged(o v1alpha1.Checked, status metav1.ConditionStatus, texts ...string) {
	f.Helper()
	damaged := catalog.FindCondition(o, v1alpha1.ConditionDamaged)
	if damaged.Status != status {
		f.Fatalf("the condition is %+v, want the status %q", damaged, status)
	}
	for _, text := range texts {
		if !strings.Contains(damaged.Message, text) {
			f.Errorf("the message is %q, want %q", damaged.Message, text)
		}
	}
}

// savedWithTwoFiles returns a released workspace, and a function that damages or repairs its file "bad".
func (f *workspaces) savedWithTwoFiles() (w *v1alpha1.Workspace, flip func(v1alpha1.Checked)) {
	f.Helper()
	w = f.createWorkspace("16Mi")
	f.open(w, "a")
	_, err := checkpointstest.Save(f.Context(), f.store.SeriesOf(w), map[string]string{"bad": checkpointstest.Incompressible(5000), "good": "text"})
	f.must(err)
	f.revoke()
	f.release(w, "a")
	f.sync(w)
	return w, func(o v1alpha1.Checked) {
		f.must(checkpointstest.Flip(f.Context(), f.store.SeriesOf(o), f.head(o).Packs[0], 2500))
	}
}

func damageIsFoundInTime(f *workspaces) {
	w, flip := f.savedWithTwoFiles()
	flip(w)
	if f.check(w) {
		f.Error("a new workspace was checked")
	}
	f.clock.Step(checkInterval + time.Minute)
	f.check(w)
	f.sync(w)
	f.expectDamaged(w, metav1.ConditionTrue, `"bad"`, f.head(w).Packs[0].Name, "spec.acceptDamage to "+f.head(w).Damage.Name())
	f.expectEvents(v1alpha1.ReasonDamaged)
	if f.check(w) || strings.Contains(catalog.FindCondition(w, v1alpha1.ConditionDamaged).Message, "good") {
		f.Errorf("it was checked again, or names an intact file: %+v", w.Status)
	}

	flip(w) // as from a backup
	f.requestCheck(w, "1")
	f.check(w)
	f.sync(w)
	f.expectDamaged(w, "")
	if f.check(w) || w.Status.Check.Request != "1" {
		f.Errorf("the request has not ended: %+v", w.Status)
	}
}

func missingPackIsChecked(f *workspaces) {
	w, _ := f.savedWithTwoFiles()
	f.must(os.Remove(filepath.Join(f.dir(w), "packs", f.head(w).Packs[0].Name)))
	f.sync(w)
	f.expectDamaged(w, metav1.ConditionUnknown)

	working := f.hook
	f.hook = func(storagetest.Op, string, func() error) error { return errors.New("the server is down") }
	f.check(w)
	f.expectDamaged(w, metav1.ConditionUnknown, "the server is down")
	f.hook = working
	f.sync(w)
	if f.check(w) {
		f.Error("a failed check was repeated at once")
	}
	f.clock.Step(checks.FailedInterval)
	f.check(w)
	f.sync(w)
	f.expectDamaged(w, metav1.ConditionTrue)
	if f.check(w) {
		f.Error("known damage was checked again")
	}
}

func snapshotIsChecked(f *workspaces) {
	w, flip := f.savedWithTwoFiles()
	s := f.snapshotOf(w, "")
	f.expectFiles(s, "bad", "good")
	flip(s)
	f.requestCheck(s, "1")
	f.check(s)
	f.expectDamaged(s, metav1.ConditionTrue, `"bad"`)
	f.must(os.RemoveAll(f.dir(s)))
	f.requestCheck(s, "2")
	f.check(s)
	f.expectDamaged(s, metav1.ConditionTrue, "restore the directory")

	flip(w)
	f.expect(f.snapshotOf(w, ""), failed, `"bad"`)
	f.check(w)
	f.expectDamaged(w, metav1.ConditionTrue, `"bad"`)
}
