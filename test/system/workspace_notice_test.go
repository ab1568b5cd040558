package system_test

import (
	"strings"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/storetest"
)

func graceSeconds(seconds int) func(*agentconfig.Config) {
	return func(c *agentconfig.Config) { c.Agent.GraceSeconds = seconds }
}

// spotNodeIsReclaimed gives each notice that a node can get before it disappears. No periodic save is due meanwhile.
func spotNodeIsReclaimed(w *bucketWorld) {
	w.mountInNewPod("spot", "spot", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi"), SaveIntervalSeconds: 3600})
	w.awaitMount()

	w.expectSave("disrupted", func() {
		patch := []byte(`{"status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]}}`)
		pod := &corev1.Pod{ObjectMeta: w.meta(w.name)}
		must(w.t, w.api.Status().Patch(w.t.Context(), pod, client.RawPatch("application/strategic-merge-patch+json", patch)))
	})
	w.expectSave("terminating", func() { w.terminate(3600) })
	w.expectSave("signaled", w.stopAgent)

	// A bucket that hangs neither keeps the agent running nor leaves the copy frozen.
	w.expectSave("restarted", func() { w.startAgentOnBucket(graceSeconds(1)) })
	w.front.SetFaults(storetest.Always(storetest.Hang))
	w.write("w/hung")
	w.stopAgent()
	if log := w.n.agent.Log(); !strings.Contains(log, "stopping before a workspace is saved") {
		w.t.Errorf("the agent does not report the unsaved workspace: %s", log)
	}
	w.front.SetFaults(storetest.NoFaults)
	w.expectSave("thawed", func() { w.startAgentOnBucket(graceSeconds(3600)) })

	// The agent completes a final save that is failing when the signal arrives.
	w.front.SetFaults(storetest.Always(storetest.Unavailable))
	w.write("w/final")
	must(w.t, w.ctr.Stop())
	w.awaitSaved(metav1.ConditionFalse, "the store's bucket")
	must(w.t, unix.Kill(w.n.agent.PID, unix.SIGTERM))
	await.Until(w.t, "the signal", func() bool { return strings.Contains(w.n.agent.Log(), "saving the workspaces before stopping") })
	w.front.SetFaults(storetest.NoFaults)
	w.n.agent.WaitExited()
	w.reconcile()
	w.awaitStatus("the release", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer == "" })

	w.startAgentOnBucket() // it discards the cached image, so the files come from the bucket
	w.tornDown()
	w.remove()
	w.forgotten()
	w.mountInNewPod("successor", "spot", v1alpha1.WorkspaceTemplate{Size: quantity("16Mi")})
	w.awaitMount()
	for _, name := range []string{"disrupted", "terminating", "signaled", "hung", "thawed", "final"} {
		w.mustFind("w/"+name, true)
	}
	w.end()
}

// expectSave writes a file, and waits for the checkpoint that the notice causes.
func (w *bucketWorld) expectSave(file string, notice func()) {
	w.t.Helper()
	before := w.workspace.Status.Checkpoint.Number
	w.write("w/" + file)
	notice()
	if !w.n.agent.Alive() { // it may not have reported its save
		w.patch(w.workspace, `{"spec": {"saveIntervalSeconds": 3000}}`)
	}
	w.awaitStatus("the save of "+file, func(s v1alpha1.WorkspaceStatus) bool { return s.Checkpoint.Number > before })
}

func (w *bucketWorld) stopAgent() {
	w.t.Helper()
	if status := w.n.agent.Stop(); status != 0 {
		w.t.Fatalf("the agent exits with the status %d", status)
	}
}
