package workspaces

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
)

// A workspace that is created before its backup is restored leaves the store with two directories for one name and owner.
// Either may contain the work that matters, so the controller keeps and reports both, and never chooses
// (docs/design/store.md#retention).

// reportDuplicates updates the condition DuplicateData, and has package retention keep or set aside the other directories.
func (r *reconciler) reportDuplicates(w *v1alpha1.Workspace) {
	if !r.RetainedData.AllSynced() {
		return
	}
	var duplicates []v1alpha1.RetainedDirectory
	if w.Prepared() {
		duplicates = r.retention.DuplicatesOf(w)
	}
	var undecided []string
	needsPermission := false
	for _, other := range duplicates {
		isRejected := other.IsAdoptable() && slices.Contains(v1alpha1.SetAsideIDs(w), other.StoreID)
		if isRejected || other.PurgeAt != nil {
			r.RequestRetention(w.Namespace, other.StoreID)
		}
		if !isRejected {
			undecided = append(undecided, other.StoreID)
			needsPermission = needsPermission || !other.IsAdoptable()
		}
	}
	if len(undecided) == 0 {
		meta.RemoveStatusCondition(&w.Status.Conditions, v1alpha1.ConditionDuplicateData)
		return
	}
	message := fmt.Sprintf("the workspace uses the directory %s, but the store also has %s for its name and owner, as after a late restore: %s",
		w.Status.StoreID, strings.Join(undecided, ", "), choiceHint(w))
	if needsPermission {
		message += fmt.Sprintf(", once a cluster administrator has allowed the earlier namespace's data with `node-mounts retained allow %s`", w.Namespace)
	}
	if catalog.Truncate(message) != catalog.FindCondition(w, v1alpha1.ConditionDuplicateData).Message {
		r.Warn(w, v1alpha1.ReasonDuplicateData, message)
	}
	catalog.SetCondition(w, r.Clock.Now(), metav1.Condition{
		Type: v1alpha1.ConditionDuplicateData, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonDuplicateData, Message: message,
	})
}

// awaitChoice returns the problem of a new workspace that could continue each of several directories.
func (r *reconciler) awaitChoice(w *v1alpha1.Workspace, candidates []catalog.Directory) error {
	var ids []string
	for _, dir := range candidates {
		ids = append(ids, dir.ID)
		r.RequestRetention(dir.Namespace, dir.ID) // the choice needs its RetainedData
	}
	slices.Sort(ids)
	return access.Problemf(v1alpha1.ReasonDuplicateData,
		"the store has the directories %s for this name and owner, as after a late restore: %s", strings.Join(ids, ", "), choiceHint(w))
}

func choiceHint(w *v1alpha1.Workspace) string {
	return fmt.Sprintf("choose one with `node-mounts retained choose ID -n %s`", w.Namespace)
}
