package system_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/textlog"
)

const (
	// controllerEnv makes the test binary run the controller.
	controllerEnv = "SYSTEM_TEST_CONTROLLER"

	datasetPath  = "datasets/cats"
	snapshotName = "deps"
)

// edited is a node with its agent, and a controller for its namespace. Each user has a policy with their name.
type edited struct {
	t          *testing.T
	n          *node
	api        client.Client
	origin     *cowPod // has ended; its snapshot is the content of each MountSnapshot
	digest     string
	snapshot   *v1alpha1.MountSnapshot // nil while it is deleted
	barrier    string                  // see raiseBarrier
	kubeconfig string                  // the controller's
	controller *exec.Cmd               // nil while it is down
	log        textlog.Log             // the controller's
}

func newEdited(t *testing.T, c *cluster) *edited {
	_, err := envtest.InstallCRDs(c.server.Admin, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(t, err)
	e := &edited{t: t, origin: newCowPod(t, c, "")}
	e.n = e.origin.n
	scheme, config := runtime.NewScheme(), rest.CopyConfig(c.server.Admin)
	must(t, errors.Join(corev1.AddToScheme(scheme), v1alpha1.AddToScheme(scheme)))
	config.QPS = -1
	e.api, err = client.New(config, client.Options{Scheme: scheme})
	must(t, err)
	all := []string{"*"}
	c.server.User(t, "controller", rbacv1.PolicyRule{APIGroups: all, Resources: all, Verbs: all})
	e.kubeconfig = c.server.Kubeconfig(t, "controller")
	t.Cleanup(func() {
		if e.killController(); t.Failed() {
			t.Logf("the controller's log:\n%s", e.log.String())
		}
	})
	e.start()
	e.digest = e.origin.takeSnapshot()
	e.origin.delete()
	e.toggleSnapshot()
	return e
}

// start starts the agent and the controller, unless they run.
func (e *edited) start() {
	if !e.n.agent.Alive() {
		e.origin.startAgent(agentOptions{})
	}
	if e.controller == nil {
		cmd := exec.Command("/proc/self/exe", "--namespace="+e.n.namespace, "--workspaces", "--metrics-listen=0", "--health-listen=0")
		cmd.Env, cmd.Stderr = append(os.Environ(), controllerEnv+"=1", "KUBECONFIG="+e.kubeconfig), &e.log
		must(e.t, cmd.Start())
		e.controller = cmd
	}
}

func (e *edited) killAgent() {
	e.t.Log("kill the agent")
	e.n.agent.Kill()
}

func (e *edited) killController() {
	if e.controller != nil {
		e.t.Log("kill the controller")
		_ = e.controller.Process.Kill()
		_ = e.controller.Wait()
		e.controller = nil
	}
}

// raiseBarrier starts the processes, and gives each Pod a new mount. A watch is ordered, so a grant with that mount
// reflects all earlier edits.
func (e *edited) raiseBarrier(step int) {
	e.t.Logf("step %d", step)
	e.start()
	for _, user := range randomUsers {
		eventually(e.t, "the policy "+user, func() string {
			var p v1alpha1.MountPolicy
			must(e.t, e.api.Get(e.t.Context(), client.ObjectKey{Name: user}, &p))
			return unless(len(p.Status.Conditions) > 0 && p.Status.Conditions[0].ObservedGeneration == p.Generation, "the controller has not seen it")
		})
	}
	e.barrier = fmt.Sprint("step-", step)
	o := e.binding("barrier")
	e.apply(o, func() {
		o.Spec.Policy = randomUsers[0]
		o.Spec.Pods.Selector = &metav1.LabelSelector{MatchLabels: map[string]string{e.n.c.names.Label: "true"}}
		o.Spec.Mounts = []v1alpha1.Mount{{Target: e.barrier, SharedFolder: &v1alpha1.SharedFolderSource{Path: "home"}}}
	})
}

func (e *edited) runPod(name, team string) *cowPod {
	e.t.Logf("run a new Pod %s", name)
	p := &cowPod{pod: e.n.run(name), t: e.t}
	e.label(p, team, true)
	return p
}

// label sets a Pod's team. Unless it is pooled, it loses the gateway label.
func (e *edited) label(p *cowPod, team string, pooled bool) {
	value := map[bool]string{true: `"true"`, false: "null"}[pooled]
	patch := fmt.Appendf(nil, `{"metadata": {"labels": {"team": %q, %q: %s}}}`, team, e.n.c.names.Label, value)
	named := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: e.n.namespace, Name: p.name}}
	must(e.t, e.api.Patch(e.t.Context(), named, client.RawPatch(types.MergePatchType, patch)))
}

// annotations returns a Pod's grant, and its status or the zero value.
func (p *cowPod) annotations() (grant.Set, grant.Status) {
	now, err := p.get()
	must(p.t, err)
	status, _ := grant.DecodeStatus(now.Annotations[p.n.c.names.Ready])
	return grant.Decode(now.Annotations[p.n.c.names.Mounts]), status
}

// apply creates or updates an object with what change sets.
func (e *edited) apply(o client.Object, change func()) {
	_, err := controllerutil.CreateOrPatch(e.t.Context(), e.api, o, func() error { change(); return nil })
	must(e.t, err)
}

func (e *edited) binding(name string) *v1alpha1.MountBinding {
	return &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: e.n.namespace, Name: name}}
}

func (e *edited) applyBinding(name string, b modelBinding) {
	e.t.Logf("apply the binding %s: %v", name, b)
	spec := v1alpha1.MountBindingSpec{Access: v1alpha1.Access{Policy: b.user, User: b.user}, Pods: v1alpha1.PodSelector{Name: b.pods}}
	if slices.Contains(randomTeams, b.pods) {
		spec.Pods = v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"team": b.pods}}}
	}
	for target, base := range b.bases {
		m := v1alpha1.Mount{Target: target, CopyOnWrite: &v1alpha1.CopyOnWrite{}}
		switch base {
		case baseEmpty:
			m.Empty = &v1alpha1.EmptySource{}
		case baseDataset:
			m.SharedFolder = &v1alpha1.SharedFolderSource{Path: datasetPath}
		case baseSnapshot:
			m.Snapshot = &v1alpha1.SnapshotSource{Name: snapshotName}
		}
		spec.Mounts = append(spec.Mounts, m)
	}
	o := e.binding(name)
	e.apply(o, func() { o.Spec = spec })
}

func (e *edited) deleteBinding(name string) {
	e.t.Logf("delete the binding %s", name)
	must(e.t, client.IgnoreNotFound(e.api.Delete(e.t.Context(), e.binding(name))))
}

// requestDiscard adds an ID to a binding that only discards. The earlier IDs stay, and must hit no later copy.
func (e *edited) requestDiscard(p *cowPod, user, id string) {
	e.t.Logf("%s discards %s in %s", user, id, p.name)
	o := e.binding("discard-" + p.name + "-" + user)
	e.apply(o, func() {
		o.Spec.Access, o.Spec.Pods.Name = v1alpha1.Access{Policy: user, User: user}, p.name
		if !slices.Contains(o.Spec.Discard, id) {
			o.Spec.Discard = append(o.Spec.Discard[max(len(o.Spec.Discard)-10, 0):], id)
		}
	})
}

// applyPolicy allows the barrier, and the bases that are not denied to the user.
func (e *edited) applyPolicy(user string, denied map[request]bool) {
	size := resource.NewQuantity(grant.MinSize, resource.BinarySI)
	rules := []v1alpha1.Rule{{SharedFolder: &v1alpha1.PathRule{Path: "home"}}}
	if !denied[request{user: user, base: baseDataset}] {
		rules = append(rules, v1alpha1.Rule{SharedFolder: &v1alpha1.PathRule{Path: datasetPath}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: size}})
	}
	if !denied[request{user: user, base: baseEmpty}] {
		rules = append(rules, v1alpha1.Rule{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: size, SnapshotNames: []string{snapshotName}}})
	}
	e.t.Logf("apply the policy %s, with the denials %v", user, denied)
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: user}}
	e.apply(p, func() { p.Spec.Allow = rules })
}

// toggleSnapshot deletes the MountSnapshot, or creates another one and acts as the workspace controller.
func (e *edited) toggleSnapshot() {
	e.t.Logf("the snapshot exists: %v", e.snapshot == nil)
	if e.snapshot != nil {
		must(e.t, e.api.Delete(e.t.Context(), e.snapshot))
		e.snapshot = nil
		return
	}
	s := &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Namespace: e.n.namespace, Name: snapshotName},
		Spec:       v1alpha1.MountSnapshotSpec{Workspace: &v1alpha1.WorkspaceRef{Name: "origin"}},
	}
	must(e.t, e.api.Create(e.t.Context(), s))
	id := "copy-" + string(s.UID)
	must(e.t, os.CopyFS(e.origin.inStore(snapshotName+"@"+id).Path(), os.DirFS(e.origin.inStore(snapshotRef).Path())))
	s.Status = v1alpha1.MountSnapshotStatus{
		Conditions: []metav1.Condition{{Type: v1alpha1.ConditionReady, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonStored, LastTransitionTime: metav1.Now()}},
		Base:       v1alpha1.BaseOf(grant.Base{Kind: grant.KindEmpty}, ""), Digest: e.digest,
	}
	s.Status.StoreID, s.Status.ObjectUID = id, s.UID
	must(e.t, e.api.Status().Update(e.t.Context(), s))
	e.snapshot = s
}
