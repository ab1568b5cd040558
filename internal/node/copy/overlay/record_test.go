package overlay

import (
	"testing"

	"github.com/datalayer/node-mounts/internal/plan"
)

// The copy of the snapshot would otherwise mount the workspace's copy and replace its record, after which nothing would save it.
func TestACopyOfASnapshotAndAWorkspaceWithTheSameReferenceHaveDifferentDirectories(t *testing.T) {
	ofSnapshot := Request{Key: plan.CopyKey{Target: "work", Snapshot: "ada@1"}}
	workspace := Request{Key: plan.CopyKey{Target: "work", Workspace: "ada@1"}}
	if ofSnapshot.Name() == workspace.Name() {
		t.Errorf("both are in %s", ofSnapshot.Name())
	}
}
