package workspaces

import (
	"os"

	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

func twoDirectoriesAwaitChoice(f *workspaces) {
	restored := f.filled("")
	f.retain(restored)
	restore := f.backUp(restored)
	f.must(os.RemoveAll(f.dir(restored)))
	early := f.recreate(restored)
	f.open(early, "b")
	f.save(f.store.SeriesOf(early), "new", 1)
	f.release(early, "b")
	f.sync(early)

	restore()
	f.clock.Step(2 * retentionTime)
	f.must(f.sweep())
	f.expectCondition(early, v1alpha1.ConditionDuplicateData, v1alpha1.ReasonDuplicateData, restored.Status.StoreID)
	f.clock.Step(2 * retentionTime)
	f.retain(early)
	w := f.recreate(restored)
	f.expectCondition(w, ready, v1alpha1.ReasonDuplicateData, early.Status.StoreID)

	w.Annotations = map[string]string{v1alpha1.StoreIDAnnotation: restored.Status.StoreID, v1alpha1.SetAsideAnnotation: " other, " + early.Status.StoreID + "\n"}
	f.must(f.api.Update(f.Context(), w))
	if f.expectAdopted(w, restored); meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionDuplicateData) != nil {
		f.Errorf("the choice is not accepted: %+v", w.Status.Conditions)
	}
	f.must(f.sweep())

	// What is set aside outlasts the chosen directory, and does not take its place.
	f.retain(w)
	f.clock.Step(2 * retentionTime)
	if f.must(f.sweep()); f.hasDir(restored) || !f.hasDir(early) {
		f.Fatalf("the chosen directory exists: %t; the other: %t", f.hasDir(restored), f.hasDir(early))
	}
	f.expectNew(f.recreate(restored), early)
}
