package system_test

import (
	"testing"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// promotionKeepsUnsavedEdit requests promotions as kubectl does, so only the controller can have the parent saved.
func (s *sharedNode) promotionKeepsUnsavedEdit(t *testing.T) {
	parent := s.newSandbox(t, "parent", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	parent.write("w/main")
	source := &v1alpha1.ForkSource{Workspace: parent.workspace.Name, Checkpoint: parent.checkpoint()}
	fork := s.newSandbox(t, "attempt", v1alpha1.WorkspaceTemplate{Fork: source})
	promotion := func(file string) v1alpha1.RewindRequest {
		fork.write("w/" + file)
		return v1alpha1.RewindRequest{Fork: fork.workspace.Name, Checkpoint: fork.checkpoint()}
	}
	parent.rewind(promotion("first"))
	parent.rewind(promotion("second"))

	third := promotion("third")
	parent.write("w/mine")
	if result := parent.tryRewind(third); result.Reason != v1alpha1.ReasonParentChanged || result.Changed != 1 {
		t.Fatalf("the result is %+v", result)
	}
	parent.mustFind("w/mine", true)
	parent.rewind(parent.forced(third))
	parent.mustFind("w/third", true)
	parent.mustFind("w/mine", false)
	parent.rewind(v1alpha1.RewindRequest{Checkpoint: parent.workspace.Status.Rewind.Previous.Number})
	parent.mustFind("w/mine", true)
	fork.end()
	parent.end()
}
