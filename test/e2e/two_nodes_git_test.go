package e2e_test

import (
	"fmt"
	"testing"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// workspaceOutlivesItsGitServer mounts a workspace and a copy of its snapshot on a node that has never fetched their
// repository.
func workspaceOutlivesItsGitServer(t *testing.T, c twoNodes) {
	admin, server := c.admin(t), c.first.server
	origin := c.second.create(t, c.second.here(pooled(t, "offline-origin", nil)))
	copied := c.first.create(t, c.first.here(pooled(t, "offline-copy", nil)))
	next := c.first.run(t, c.first.here(pooled(t, "offline-next", nil)))
	origin, copied = c.second.waitReady(t, origin), c.first.waitReady(t, copied)
	repo := gitserver.NewRepository(t, c.first.repo.Root, "offline.git")
	commit := repo.CommitFiles("main", map[string]string{"README.md": "only one node has fetched this\n"})
	admin.do(t, "kubectl create secret generic offline --from-literal token=short-lived; kubectl label secret offline "+v1alpha1.MountableLabel+"=true")
	base := fmt.Sprintf("git: {url: %q, commit: %q, branch: main, secretName: offline}", server.URL(repo.Name), commit)
	c.first.apply(t, workspaceManifest("offline", "ada", base)+workspaceBinding(origin, "offline", "ada"))
	c.second.wantNotes(t, origin, "")
	c.second.in(t, origin, "sh", "-ec", "echo work >"+inPod+"/work/notes")
	admin.do(t, "kubectl delete mountbinding "+origin.Name)
	c.first.awaitWorkspace(t, "offline", func(w *v1alpha1.Workspace) bool { return w.Status.Writer == "" && w.Status.SavedAt != nil })

	server.BeginOutage()
	defer server.EndOutage()
	asked := server.Count("unavailable")
	admin.do(t, "kubectl delete secret offline")
	c.first.apply(t, "{apiVersion: mounts.datalayer.io/v1alpha1, kind: MountSnapshot, metadata: {name: offline, namespace: "+runtimes+"}, spec: {user: ada, workspace: {name: offline}}}")
	admin.awaitReason(t, "mountsnapshot/offline", v1alpha1.ReasonStored)
	c.first.apply(t, workspaceBinding(next, "offline", "ada"))
	c.first.applyBinding(t, copied.Name, "user: ada, pods: {name: "+copied.Name+"}, mounts: [{target: work, snapshot: {name: offline}}]")
	const script, want = "cd " + inPod + "/work; cat README.md .git/HEAD", "only one node has fetched this\nref: refs/heads/main\n"
	c.first.wantNotes(t, next, "work\n")
	c.first.wantOutput(t, next, script, want)
	c.first.wantNotes(t, copied, "work\n")
	c.first.wantOutput(t, copied, script, want)
	admin.do(t, "kubectl wait --for=condition=Saved workspace/offline")
	if more := server.Count("unavailable") - asked; more > 0 {
		t.Errorf("the Git server got %d requests", more)
	}
	admin.do(t, "kubectl delete mountbinding offline-next offline-copy; node-mounts delete workspace offline; node-mounts delete snapshot offline")
}
