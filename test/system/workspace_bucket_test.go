package system_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/storetest"
)

// bucketWorld is a workspaceWorld without a shared volume. Its agent and its workspace controller share one store proxy.
type bucketWorld struct {
	*workspaceWorld
	minio                        *storetest.S3
	front                        *storetest.Front
	program, socket, credentials string
	proxy                        *agenttest.Process
}

// workspaceInABucket runs the store proxy's own binary, on MinIO.
func workspaceInABucket(t *testing.T, c *cluster, api client.Client) {
	w := newBucketWorld(t, c, api)

	// The Secret does not exist yet.
	w.bindWorkspace()
	w.awaitReady(w.workspace, &w.workspace.Status.Conditions, v1alpha1.ReasonStoreUnavailable, "store.secretName")
	w.awaitReady(w.binding, &w.binding.Status.Conditions, v1alpha1.ReasonStoreUnavailable, "store.secretName")
	storetest.WriteSecret(t, w.credentials, w.minio.Secret())
	w.awaitStatus("the mount", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer != "" && w.copyAt("w").Mounted })
	w.write("w/saved")
	w.save()
	forked := v1alpha1.ForkSource{Workspace: w.workspace.Name, Checkpoint: w.workspace.Status.Checkpoint.Number}
	snapshot := &v1alpha1.MountSnapshot{ObjectMeta: w.meta("first")}
	snapshot.Spec.Workspace = &v1alpha1.WorkspaceRef{Name: w.workspace.Name}
	must(t, api.Create(t.Context(), snapshot))
	w.awaitReady(snapshot, &snapshot.Status.Conditions, v1alpha1.ReasonStored, "")

	// The final save outlasts an outage, and a proxy that is killed during it.
	w.front.SetFaults(storetest.Always(storetest.Unavailable))
	w.write("w/last")
	w.awaitProtection(true, "NodeMountProtected") // before a drain, which the annotations would not stop
	must(t, api.Delete(t.Context(), w.binding))
	w.awaitSaved(metav1.ConditionFalse, "the store's bucket")
	w.patch(w.node, fmt.Sprintf(`{"metadata": {"annotations": {%q: null}}}`, doNotDisrupt)) // as another release would
	w.awaitProtection(true, "NodeMountProtected")
	w.proxy.Kill()
	w.expectNoCredentialInLog()
	w.front.SetFaults(storetest.NoFaults)
	w.startProxy()
	w.awaitStatus("the release", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer == "" })
	w.awaitProtection(false, "NodeMountProtectionEnded")

	// The node forgets its image of the workspace, so the files can only come from the bucket.
	w.n.agent.Kill()
	w.eraseDisk()
	w.startAgentOnBucket()
	w.binding = &v1alpha1.MountBinding{ObjectMeta: w.meta("again"), Spec: w.binding.Spec}
	w.binding.Spec.Mounts = append(w.binding.Spec.Mounts,
		v1alpha1.Mount{Target: "copy", Snapshot: &v1alpha1.SnapshotSource{Name: snapshot.Name}},
		v1alpha1.Mount{Target: "fork", Workspace: &v1alpha1.WorkspaceSource{Name: "attempt", Template: &v1alpha1.WorkspaceTemplate{Fork: &forked}}})
	must(t, api.Create(t.Context(), w.binding))
	w.awaitReady(w.binding, &w.binding.Status.Conditions, v1alpha1.ReasonMounted, "")
	w.mustFind("w/saved", true)
	w.mustFind("w/last", true)
	for _, target := range []string{"copy", "fork"} {
		w.mustFind(target+"/saved", true)
		w.mustFind(target+"/last", false)
	}
	anotherClustersDataIsLeftAlone(w, c)
	w.end()

	dir := "prefix/" + w.n.namespace + "/" + w.workspace.Status.StoreID + "/"
	isRecord := func(key string) bool { return strings.Contains(key, "records/") && strings.HasSuffix(key, ".json") }
	if keys := w.minio.Keys(t, dir); !slices.ContainsFunc(keys, isRecord) {
		t.Errorf("%s has %q", dir, keys)
	}

	ownPolicy := w.createPolicy()
	spotNodeIsReclaimed(w)
	policyIsLowered(w, ownPolicy)
}

func newBucketWorld(t *testing.T, c *cluster, api client.Client) *bucketWorld {
	dir := t.TempDir()
	w := &bucketWorld{
		workspaceWorld: newNodeWithPod(t, c, api), minio: storetest.StartMinIO(t),
		program: filepath.Join(dir, "node-mounts-store"), socket: filepath.Join(dir, "store.sock"), credentials: t.TempDir(),
	}
	w.front = w.minio.Front(t, "127.0.0.1:0")
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags", "-s -w", "-o", w.program, "../../cmd/node-mounts-store")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building the store proxy: %v: %s", err, out)
	}
	w.startProxy()
	w.startAgentOnBucket()
	w.startControllers(c, "--store-socket="+w.socket)
	return w
}

func (w *bucketWorld) startProxy() {
	cmd := exec.Command(w.program, "--url="+w.front.URL("prefix"), "--socket="+w.socket, "--credentials-dir="+w.credentials)
	w.proxy = agenttest.StartProcess(w.t, cmd, testTimeout)
}

func (w *bucketWorld) startAgentOnBucket(config ...agenttest.Configure) {
	inBucket := func(c *agentconfig.Config) {
		c.SharedVolume.ClaimName = ""
		c.Store.URL = w.front.URL("prefix")
	}
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID), config: append(config, inBucket), flags: []string{"--store-socket=" + w.socket}})
}

func (w *bucketWorld) expectNoCredentialInLog() {
	log := w.proxy.Log()
	for key, value := range w.minio.Secret() {
		if strings.Contains(log, value) || !strings.Contains(log, "a request has failed") {
			w.t.Errorf("the proxy's log has the value of %s, or lacks the failure: %s", key, log)
		}
	}
}

// awaitReady waits for the reason and the text of the condition Ready. conditions are those of o.
func (w *workspaceWorld) awaitReady(o client.Object, conditions *[]metav1.Condition, reason, text string) {
	w.t.Helper()
	await.NoError(w.t, reason, func() error {
		must(w.t, w.api.Get(w.t.Context(), client.ObjectKeyFromObject(o), o))
		ready := meta.FindStatusCondition(*conditions, v1alpha1.ConditionReady)
		if ready == nil || ready.Reason != reason || !strings.Contains(ready.Message, text) {
			return fmt.Errorf("%s has %+v", o.GetName(), ready)
		}
		return nil
	})
}
