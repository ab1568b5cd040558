package system_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/textlog"
)

// TestTheStatusOfAWorkspace runs the agent and both controllers. It has its own API server, for their CRDs and Nodes.
//
//soak:also workspaces
func TestTheStatusOfAWorkspace(t *testing.T) {
	t.Parallel()
	c, api := newWorkspaceCluster(t)
	for name, story := range map[string]func(*workspaceWorld){
		"it is not saved without a working agent":       workspaceWithoutAgent,
		"a recreated Node does not disarm the takeover": nodeIsRecreated,
		"a node with an empty disk gives it up":         nodeLosesItsDisk,
		"one bad byte costs one file":                   oneByteIsDamaged,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			story(newWorkspaceWorld(t, c, api, sharesNodes))
		})
	}
	t.Run("its store is a bucket, which fails at times", func(t *testing.T) {
		t.Parallel()
		workspaceInABucket(t, c, api)
	})
	t.Run("hostile trees harm no other user", func(t *testing.T) {
		t.Parallel()
		hostileTreesHarmNoOtherUser(t, c, api)
	})
}

// This test needs an API server of its own, because the controllers also react to other tests' Nodes and MountPolicies.
func TestSavesAreReportedAndIdleWorkspacesCauseNoRequest(t *testing.T) {
	t.Parallel()
	c, api := newWorkspaceCluster(t)
	idleWorkspaces(newWorkspaceWorld(t, c, api))
}

// sharesNodes is a flag for workspace controllers that share an API server, and would remove each other's annotations. Only
// the case with a bucket, which tests that protection, runs without it.
const sharesNodes = "--max-node-protection=0"

func newWorkspaceCluster(t *testing.T) (*cluster, client.Client) {
	c := newCluster(t)
	_, err := envtest.InstallCRDs(c.server.Admin, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(t, err)
	scheme := runtime.NewScheme()
	must(t, errors.Join(corev1.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)))
	api, err := client.New(c.server.Admin, client.Options{Scheme: scheme})
	must(t, err)
	must(t, api.Create(t.Context(), policy.Default()))
	all := []string{"*"}
	c.server.User(t, "controller", rbacv1.PolicyRule{APIGroups: all, Resources: all, Verbs: all})
	c.createWorkspaceAccount(t, api)
	return c, api
}

// workspaceWorld is a node whose Pod has mounted a workspace at the target "w". The test plays kubelet for the Node and
// for the agent's Pod.
type workspaceWorld struct {
	*cowPod
	api       client.Client
	requests  requestLog
	node      *corev1.Node
	agentPod  *corev1.Pod
	workspace *v1alpha1.Workspace
	binding   *v1alpha1.MountBinding
}

// requestLog records the API requests of the agent and the controllers, except for watches.
type requestLog struct {
	mu    sync.Mutex // guards the fields
	last  time.Time
	lines []string
}

// kubeconfig returns one whose requests are recorded, and then sent with the credentials of another.
func (l *requestLog) kubeconfig(t *testing.T, other string) string {
	x := newProxy(t, configOf(t, other))
	forward := x.forward
	x.forward = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("watch") != "true" {
			l.mu.Lock()
			l.last = time.Now()
			l.lines = append(l.lines, r.Method+" "+r.URL.Path)
			l.mu.Unlock()
		}
		forward.ServeHTTP(w, r)
	})
	return plainKubeconfig(t, x.URL)
}

// checkQuietFor returns an error unless the last request is at least that old.
func (l *requestLog) checkQuietFor(period time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.last) < period {
		return fmt.Errorf("of %d requests, the last were %q", len(l.lines), l.lines[max(0, len(l.lines)-6):])
	}
	return nil
}

// newNodeWithPod returns a world in which neither the agent nor a controller runs yet.
func newNodeWithPod(t *testing.T, c *cluster, api client.Client) *workspaceWorld {
	n := c.node(t)
	n.made = filepath.Join(n.SharedVolume, storedir.Reserved)
	w := &workspaceWorld{cowPod: &cowPod{pod: n.run("sandbox"), t: t}, api: api}
	pooled := fmt.Sprintf(`{"metadata": {"labels": {%q: "true"}}}`, c.names.Label)
	w.patch(&corev1.Pod{ObjectMeta: w.meta(w.name)}, pooled)
	w.createNode()
	w.createAgentPod()
	n.kubeconfig = w.requests.kubeconfig(t, n.kubeconfig)
	return w
}

// startControllers passes flags to the workspace controller, and returns its log.
func (w *workspaceWorld) startControllers(c *cluster, flags ...string) *textlog.Log {
	kubeconfig := w.requests.kubeconfig(w.t, c.server.Kubeconfig(w.t, "controller"))
	w.startController(kubeconfig, "--workspaces")
	kubeconfig = w.requests.kubeconfig(w.t, c.server.Kubeconfig(w.t, workspaceAccount))
	args := []string{"workspaces", "--release-namespace=" + w.n.namespace, "--agent-selector=app=agent"}
	return w.startController(kubeconfig, append(args, flags...)...)
}

func (w *workspaceWorld) bindWorkspace() {
	w.workspace = w.createWorkspace("work")
	w.binding = &v1alpha1.MountBinding{ObjectMeta: w.meta("work")}
	w.binding.Spec.Pods.Name = w.name
	w.binding.Spec.Mounts = []v1alpha1.Mount{{Target: "w", Workspace: &v1alpha1.WorkspaceSource{Name: w.workspace.Name}}}
	must(w.t, w.api.Create(w.t.Context(), w.binding))
}

func newWorkspaceWorld(t *testing.T, c *cluster, api client.Client, controllerFlags ...string) *workspaceWorld {
	w := newNodeWithPod(t, c, api)
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID)})
	store := filepath.Join(w.n.SharedVolume, storedir.Root)
	must(t, os.MkdirAll(store, 0o700))
	w.startControllers(c, append(controllerFlags, "--root="+store)...)
	w.bindWorkspace()
	w.awaitStatus("the mount", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer != "" && w.copyAt("w").Mounted })
	w.write("w/saved")
	w.awaitStatus("a periodic save", func(s v1alpha1.WorkspaceStatus) bool { return s.SavedAt != nil })
	w.save()
	w.awaitSaved(metav1.ConditionTrue, "")
	return w
}

func (w *workspaceWorld) meta(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: w.n.namespace, Name: name}
}

func (w *workspaceWorld) patch(o client.Object, patch string) {
	w.t.Helper()
	must(w.t, w.api.Patch(w.t.Context(), o, client.RawPatch("application/merge-patch+json", []byte(patch))))
}

func (w *workspaceWorld) startController(kubeconfig string, args ...string) *textlog.Log {
	var log textlog.Log
	cmd := exec.Command("/proc/self/exe", append(args, "--namespace="+w.n.namespace, "--metrics-listen=0", "--health-listen=0")...)
	cmd.Env = append(os.Environ(), controllerEnv+"=1", "KUBECONFIG="+kubeconfig)
	cmd.Stderr = &log
	must(w.t, cmd.Start())
	w.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if w.t.Failed() {
			w.t.Logf("the log of the controller %s:\n%s", args[0], log.String())
		}
	})
	return &log
}

func (w *workspaceWorld) createNode() {
	w.node = &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: w.n.name}}
	must(w.t, w.api.Create(w.t.Context(), w.node))
	w.setReady(w.node, corev1.ConditionTrue)
}

func (w *workspaceWorld) createAgentPod() {
	w.agentPod = &corev1.Pod{ObjectMeta: w.meta("agent")}
	w.agentPod.Labels = map[string]string{"app": "agent"}
	w.agentPod.Spec = corev1.PodSpec{NodeName: w.n.name, Containers: []corev1.Container{{Name: "agent", Image: "agent"}}}
	must(w.t, w.api.Create(w.t.Context(), w.agentPod))
	w.setReady(w.agentPod, corev1.ConditionTrue)
}

// setReady sets the Ready condition of a Pod or a Node.
func (w *workspaceWorld) setReady(o client.Object, status corev1.ConditionStatus) {
	patch := fmt.Appendf(nil, `{"status": {"conditions": [{"type": "Ready", "status": %q}]}}`, status)
	must(w.t, w.api.Status().Patch(w.t.Context(), o, client.RawPatch("application/merge-patch+json", patch)))
}

func (w *workspaceWorld) createWorkspace(name string) *v1alpha1.Workspace {
	workspace := &v1alpha1.Workspace{ObjectMeta: w.meta(name)}
	workspace.Spec = v1alpha1.WorkspaceSpec{Size: resource.NewQuantity(grant.MinSize, resource.BinarySI), SaveIntervalSeconds: 5}
	must(w.t, w.api.Create(w.t.Context(), workspace))
	return workspace
}

func (w *workspaceWorld) awaitStatus(what string, holds func(v1alpha1.WorkspaceStatus) bool) {
	w.t.Helper()
	await.NoError(w.t, what, func() error {
		must(w.t, w.api.Get(w.t.Context(), client.ObjectKeyFromObject(w.workspace), w.workspace))
		if !holds(w.workspace.Status) {
			return fmt.Errorf("the status is %+v", w.workspace.Status)
		}
		return nil
	})
}

func (w *workspaceWorld) awaitSaved(status metav1.ConditionStatus, text string) {
	w.t.Helper()
	w.awaitStatus(fmt.Sprintf("Saved=%s with %q", status, text), func(s v1alpha1.WorkspaceStatus) bool {
		saved := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionSaved)
		return saved != nil && saved.Status == status && strings.Contains(saved.Message, text)
	})
}

// save requests a save, and waits until it has succeeded.
func (w *workspaceWorld) save() {
	w.t.Helper()
	number := w.workspace.Spec.SaveRequest + 1
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"saveRequest": %d}}`, number))
	w.awaitStatus("the requested save", func(s v1alpha1.WorkspaceStatus) bool { return s.SaveRequest == number })
	if failure := w.workspace.Status.SaveRequestError; failure != "" {
		w.t.Fatal(failure)
	}
}

// reconcile returns once the workspace controller has seen all earlier changes of the Node and the agent's Pod.
func (w *workspaceWorld) reconcile() {
	w.t.Helper()
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"saveIntervalSeconds": %d}}`, w.workspace.Spec.SaveIntervalSeconds+1))
	w.awaitStatus("a reconcile", func(s v1alpha1.WorkspaceStatus) bool {
		return meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionReady).ObservedGeneration == w.workspace.Generation
	})
}

// end deletes the Pod, and waits for the release.
func (w *workspaceWorld) end() {
	w.t.Helper()
	w.delete()
	w.awaitStatus("the release", func(s v1alpha1.WorkspaceStatus) bool { return s.Writer == "" })
}

func idleWorkspaces(w *workspaceWorld) {
	before := w.workspace.Status.Record
	w.write("w/more")
	w.awaitStatus("the next periodic save", func(s v1alpha1.WorkspaceStatus) bool { return s.Record > before })

	w.createWorkspace("unmounted")
	// The period has several save intervals, and a resync of the agent.
	await.NoError(w.t, "a period without requests", func() error { return w.requests.checkQuietFor(agent.ResyncInterval + 2*time.Second) })
	w.awaitSaved(metav1.ConditionTrue, "")
	w.end()
}

func workspaceWithoutAgent(w *workspaceWorld) {
	// It hangs or crashes, and kubelet notices.
	w.n.agent.Kill()
	w.write("w/unsaved")
	w.setReady(w.agentPod, corev1.ConditionFalse)
	w.awaitSaved(metav1.ConditionUnknown, "agent is not ready")

	must(w.t, w.api.Delete(w.t.Context(), w.agentPod, client.GracePeriodSeconds(0)))
	w.awaitSaved(metav1.ConditionUnknown, "has no agent")
	if w.workspace.Status.Takeover != "" {
		w.t.Error("a missing agent allows a takeover")
	}

	before := w.workspace.Status.Record
	w.createAgentPod()
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID)})
	w.awaitStatus("the new agent's save", func(s v1alpha1.WorkspaceStatus) bool { return s.Record > before })
	w.awaitSaved(metav1.ConditionTrue, "")

	// The node is cut off, so its Pods still seem ready.
	w.setReady(w.node, corev1.ConditionUnknown)
	w.awaitSaved(metav1.ConditionUnknown, "node is not ready")
	w.setReady(w.node, corev1.ConditionTrue)
	w.awaitSaved(metav1.ConditionTrue, "")
	w.end()
}

func nodeIsRecreated(w *workspaceWorld) {
	w.n.agent.Kill()
	must(w.t, w.api.Delete(w.t.Context(), w.node))
	w.awaitStatus("the takeover", func(s v1alpha1.WorkspaceStatus) bool { return s.Takeover == s.Writer })
	w.createNode()
	w.reconcile()
	if s := w.workspace.Status; s.Takeover != s.Writer {
		w.t.Fatalf("another Node of the same name has disarmed the takeover: %+v", s)
	}

	// It turns out to be the same machine, whose Pod still works on the workspace.
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID)})
	w.awaitStatus("the takeover to be withdrawn", func(s v1alpha1.WorkspaceStatus) bool { return s.Takeover == "" })
	w.awaitSaved(metav1.ConditionTrue, "")
	w.end()
}

// A preempted machine returns with its Node and its Pods, but with an empty disk.
func nodeLosesItsDisk(w *workspaceWorld) {
	lastSave := w.workspace.Status.SavedAt.UTC()
	w.n.agent.Kill()
	w.write("w/unsaved")
	must(w.t, w.ctr.Stop())
	w.n.powerFails()
	w.eraseDisk()
	w.n.boot = "the second boot"
	w.startAgent(agentOptions{podUID: string(w.agentPod.UID)})
	must(w.t, w.SetUpVolume(false))
	w.startContainer()

	var file statusfile.Status
	await.Until(w.t, "the mount", func() bool {
		file, _ = statusfile.Read(w.VolumePath()) // it does not exist at first
		return slices.Contains(file.Mounted, "w")
	})
	w.mustFind("w/saved", true)
	w.mustFind("w/unsaved", false)
	if want := (grant.Loss{Cause: grant.LossTakeover, SavedAt: lastSave}); file.ChangesLost["w"] != want {
		w.t.Errorf("the status file has %+v, want %+v", file, want)
	}
	w.awaitStatus("the loss", func(s v1alpha1.WorkspaceStatus) bool {
		return meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionChangesLost)
	})
	await.Until(w.t, "the binding to show the loss", func() bool {
		must(w.t, w.api.Get(w.t.Context(), client.ObjectKeyFromObject(w.binding), w.binding))
		return meta.IsStatusConditionTrue(w.binding.Status.Conditions, v1alpha1.ConditionChangesLost)
	})
	if loss := w.binding.Status.Mounts[0].ChangesLost; loss == nil || !loss.SavedAt.Time.Equal(lastSave) {
		w.t.Errorf("the binding has %+v", w.binding.Status)
	}
	w.end()
}

// eraseDisk deletes the agent's journal and copies. No agent may run.
func (w *workspaceWorld) eraseDisk() {
	copies := filepath.Join(w.n.Root, "cow")
	mounts, err := w.n.Mounts()
	must(w.t, err)
	for _, m := range slices.Backward(mounts) {
		if mnt.Within(copies, m.Point) && m.Point != copies {
			must(w.t, unix.Unmount(m.Point, unix.MNT_DETACH))
		}
	}
	for _, dir := range []string{copies, filepath.Join(w.n.Root, "journal")} {
		entries, err := os.ReadDir(dir)
		must(w.t, err)
		for _, entry := range entries {
			must(w.t, os.RemoveAll(filepath.Join(dir, entry.Name())))
		}
	}
}
