package teams_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/soak"
)

// usersPolicies are those of two services, and of the authors.
const usersPolicies = `
for name in agents others; do kubectl apply -f - <<END
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountPolicy
metadata: {name: $name}
spec:
  namespaceSelector: {matchExpressions: [{key: example.org/team, operator: Exists}]}
  allow:
    - {empty: {}, copyOnWrite: {maxSize: 1Gi, snapshotNames: [shared]}}
    - {secret: {name: "\$(user)-keys"}}
    - {git: {url: "https://example.org/*", secretNames: ["git-\$(user)", bucket-keys]}}
END
done`

// fleet is a cluster that runs both controllers with the chart's rights, behind a proxy that records their requests.
type fleet struct {
	*cluster
	root    string   // of the store
	metrics []string // the controllers' addresses

	workspaceController user
	startWorkspaces     func(t *testing.T, args ...string)
	stopWorkspaces      func()

	// Commands have a proxy of their own, so that a controller's request is never counted as theirs.
	controllerProxy, commandProxy *recordingProxy
}

// TestManyUsers runs its subtests in order.
//
//soak:also mounts
func TestManyUsers(t *testing.T) {
	f := newFleet(t)
	t.Run("the workspace controller's token takes no data", f.stolenToken)
	t.Run("a listing has one user's workspaces", f.listsByUser)
	t.Run("a grant sets the TTL", f.grantSetsTTL)
	t.Run("a user's names cannot be taken", f.namesCannotBeTaken)
	t.Run("another service cannot use a workspace", f.servicesAreSeparate)
	t.Run("every user has the name app", f.everyUserHasApp)
	t.Run("only the owner forks, promotes and pins", f.onlyOwnersFork)
	t.Run("forks stay within their user's limits", f.forksStayWithinLimits)
	t.Run("an interrupted call leaves no fork", f.interruptedFork)
	t.Run("the pin of an earlier object can be removed", f.unpinsAdoptedPin)
	t.Run("an idle workspace is deleted, and comes back", f.expires)
	t.Run("a deleted user leaves nothing", f.deletesAUser)
	t.Run("idle workspaces cost nothing", f.staysIdle)
	t.Run("a Secret reaches only the owner that it names", f.secretsNameTheirOwner)
	t.Run("a service's user has limits by default", f.defaultLimits)
	t.Run("full metadata blocks no purge", f.fullMetadataBlocksNoPurge)
	t.Run("users are kept out during a restore", f.usersAreKeptOut)
	t.Run("a user arrives before the restore", f.userArrivesBeforeRestore)
	t.Run("a user arrives in a new cluster before its restore", f.userArrivesInNewCluster)
	t.Run("a deleted namespace's data is kept", f.deletedNamespaceIsKept) // last, because it deletes the namespace blue
}

func newFleet(t *testing.T) *fleet {
	f := &fleet{cluster: newCluster(t), root: t.TempDir()}
	f.shell(t, usersPolicies, "")
	f.controllerProxy, f.commandProxy = newRecordingProxy(t, f.cluster), newRecordingProxy(t, f.cluster)

	var deployments appsv1.DeploymentList
	must(t, f.admin.List(t.Context(), &deployments, client.MatchingLabels{"app.kubernetes.io/component": "workspaces"}))
	f.metrics = []string{"127.0.0.1:" + ports.Reserve(t), "127.0.0.1:" + ports.Reserve(t)}
	f.stop()
	t.Cleanup(f.controllerProxy.start(t, f.controller, "--metrics-listen="+f.metrics[0]))
	pod := deployments.Items[0].Spec.Template.Spec
	f.workspaceController = user{"system:serviceaccount:" + system + ":" + pod.ServiceAccountName, "system:serviceaccounts"}
	f.startWorkspaces = func(t *testing.T, args ...string) {
		f.stopWorkspaces = f.controllerProxy.start(t, pod, append(args, "--metrics-listen="+f.metrics[1], "--root="+f.root, "--exports-service=")...)
	}
	f.startWorkspaces(t)
	t.Cleanup(func() { f.stopWorkspaces() })
	return f
}

// recordingProxy stands in front of the API server, and records the requests other than watches.
type recordingProxy struct {
	*cluster // has only a configuration, which leads to the proxy

	mu       sync.Mutex // guards requests
	requests []string
}

func newRecordingProxy(t *testing.T, c *cluster) *recordingProxy {
	server, err := url.Parse(c.config.Host)
	must(t, err)
	forward := httputil.NewSingleHostReverseProxy(server)
	forward.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	forward.Transport, err = rest.TransportFor(c.config)
	must(t, err)
	p := &recordingProxy{}
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("watch") {
			p.mu.Lock()
			p.requests = append(p.requests, r.Method+" "+r.URL.String())
			p.mu.Unlock()
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	p.cluster = &cluster{config: &rest.Config{Host: front.URL}, dir: c.dir, log: c.log}
	return p
}

// takeRequests returns the requests since its last call.
func (p *recordingProxy) takeRequests() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.requests
	p.requests = nil
	return taken
}

// reconciles returns the counters of both controllers. It omits the timers with which the controller of MountBindings
// counts each namespace and checks the Secrets of bridges from its cache, whether or not there are workspaces.
func (f *fleet) reconciles(t *testing.T) (counters []string) {
	for _, address := range f.metrics {
		for line := range strings.Lines(scrape(t, address)) {
			isRecount := strings.Contains(line, `"restrictions",result="requeue_after"`) || strings.Contains(line, `"bridge-secrets",result="requeue_after"`)
			if strings.HasPrefix(line, "controller_runtime_reconcile_total") && !isRecount {
				counters = append(counters, line)
			}
		}
	}
	if len(counters) == 0 {
		t.Fatal("the controllers count no reconciles")
	}
	return counters
}

func scrape(t *testing.T, address string) string {
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/metrics", nil)
	must(t, err)
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	text, err := io.ReadAll(response.Body)
	must(t, err)
	must(t, response.Body.Close())
	return string(text)
}

// command runs node-mounts through its proxy, and returns its output. Unlike those of run, its arguments may have spaces.
func (f *fleet) command(t *testing.T, args ...string) (string, int) {
	t.Helper()
	var out, errOut bytes.Buffer
	args = slices.Concat([]string{"node-mounts", args[0], "--kubeconfig", f.commandProxy.kubeconfig(t, user{})}, args[1:])
	status := cli.Run(t.Context(), cli.Invocation{Args: args, Out: &out, Err: &errOut})
	if status != 0 {
		return out.String() + errOut.String(), status
	}
	return out.String(), status
}

// list returns the names that `node-mounts workspaces` prints.
func (f *fleet) list(t *testing.T, args ...string) (names []string) {
	t.Helper()
	out, _ := f.command(t, append([]string{"workspaces", "-o", "json"}, args...)...)
	var found []v1alpha1.Workspace
	if err := json.Unmarshal([]byte(out), &found); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, w := range found {
		names = append(names, w.Name)
	}
	return names
}

func served(name string) v1alpha1.Access { return v1alpha1.Access{Policy: "agents", User: name} }

func authored(name string) v1alpha1.Access {
	return v1alpha1.Access{Policy: "researchers", Author: &v1alpha1.Author{Name: name, Groups: []string{"red"}}}
}

func newWorkspace(namespace, name string, owner v1alpha1.Access) *v1alpha1.Workspace {
	return &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec:       v1alpha1.WorkspaceSpec{Access: owner, Size: new(resource.MustParse("16Mi"))},
	}
}

// bindingOf returns a binding whose template creates or continues a workspace. It has no Pod.
func bindingOf(w *v1alpha1.Workspace) *v1alpha1.MountBinding {
	template := &v1alpha1.WorkspaceTemplate{Fork: w.Spec.Fork, Size: w.Spec.Size, IdleTTLSeconds: w.Spec.IdleTTLSeconds}
	return &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: w.Namespace, Name: w.Name},
		Spec: v1alpha1.MountBindingSpec{
			Access: w.Spec.Access, Pods: v1alpha1.PodSelector{Name: "suspended"},
			Mounts: []v1alpha1.Mount{{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: w.Name, Template: template}}},
		},
	}
}

func (f *fleet) awaitObject(t *testing.T, what string, o client.Object, done func() bool) {
	t.Helper()
	await.Until(t, what, func() bool { return f.admin.Get(t.Context(), client.ObjectKeyFromObject(o), o) == nil && done() })
}

func (f *fleet) awaitRetained(t *testing.T, w *v1alpha1.Workspace) {
	t.Helper()
	retained := retainedDataOf(w.Namespace, w)
	f.awaitObject(t, "the retained data", retained, func() bool { return retained.Data.Reason == v1alpha1.RetainedDeleted })
}

func (f *fleet) series(namespace, id string) records.Series {
	return records.Series{Storage: storage.Local(f.root), Dir: storedir.Dir(namespace, id)}
}

// fill waits for a workspace, and acts as a node that opens it and saves a file. It keeps the lock.
func (f *fleet) fill(t *testing.T, w *v1alpha1.Workspace) records.Series {
	t.Helper()
	f.awaitObject(t, "the workspace "+w.Name, w, w.Prepared)
	series := f.series(w.Namespace, w.Status.StoreID)
	_, err := series.Update(t.Context(), func(r *records.Record) error {
		r.Open(records.Writer{ID: "a", Node: "writer", Pod: "sandbox"}, "")
		return nil
	})
	must(t, err)
	_, err = checkpointstest.Save(t.Context(), series, map[string]string{"file": w.Name})
	must(t, err)
	return series
}

// touch has the controller read a workspace's directory, as a node's report would.
func (f *fleet) touch(t *testing.T, w *v1alpha1.Workspace) {
	t.Helper()
	patch := client.MergeFrom(w.DeepCopy())
	metav1.SetMetaDataAnnotation(&w.ObjectMeta, "touched", w.ResourceVersion)
	must(t, f.admin.Patch(t.Context(), w, patch))
}

// createFilled creates a workspace that has a file and is released.
func (f *fleet) createFilled(t *testing.T, w *v1alpha1.Workspace) *v1alpha1.Workspace {
	t.Helper()
	must(t, f.admin.Create(t.Context(), w))
	must(t, f.fill(t, w).Release(t.Context(), "a"))
	f.touch(t, w)
	f.awaitObject(t, "the release of "+w.Name, w, func() bool { // the controller writes the finalizers after the status
		return w.Status.SavedAt != nil && w.Status.Writer == "" && !slices.Contains(w.Finalizers, v1alpha1.WorkspaceFinalizer)
	})
	return w
}

func (f *fleet) listsByUser(t *testing.T) {
	names := []string{"eve", "eve2", "Eve", "eve,spec.user=eve2", `a\b = "c", d!=e`, "ève%20+&#?/", "-"}
	for i, name := range names {
		must(t, f.admin.Create(t.Context(), newWorkspace("red", fmt.Sprint("served-", i), served(name))))
		must(t, f.admin.Create(t.Context(), newWorkspace("red", fmt.Sprint("authored-", i), authored(name))))
	}
	must(t, f.admin.Create(t.Context(), newWorkspace("red", "without-user", served(""))))
	must(t, f.admin.Create(t.Context(), newWorkspace("blue", "elsewhere", served("eve"))))
	for i, name := range names {
		for flag, want := range map[string]string{"--user=": fmt.Sprint("served-", i), "--author=": fmt.Sprint("authored-", i)} {
			if got := f.list(t, "-n", "red", flag+name); !slices.Equal(got, []string{want}) {
				t.Errorf("%s%s lists %q, want %s", flag, name, got, want)
			}
		}
	}
	if got := f.list(t, "-A", "--user=eve"); !slices.Equal(got, []string{"elsewhere", "served-0"}) {
		t.Errorf("all namespaces have %q", got)
	}
	f.run(t, user{}, 2, "workspaces --user=", "the name is empty")
	f.run(t, user{}, 0, "workspaces --author=eve2", "NAME USER", "authored-1 eve2", "never")
	f.shell(t, `kubectl get workspaces -n red >table; grep -E '^NAME +USER .* LAST-USED' table; grep -E '^served-1 +eve2 ' table; grep -E '^authored-1 +eve2 ' table`, "")
	must(t, f.admin.DeleteAllOf(t.Context(), &v1alpha1.Workspace{}, client.InNamespace("red")))
}

func (f *fleet) grantSetsTTL(t *testing.T) {
	w := newWorkspace("red", "timed", authored("ada"))
	f.run(t, ada(), 1, "grant ada --target work --workspace timed --idle-ttl 1h", v1alpha1.ReasonWorkspaceNotFound)
	f.run(t, ada(), 0, "grant ada --target work --workspace timed --idle-ttl 1h --size 16Mi")
	f.awaitObject(t, "the workspace", w, func() bool { return w.Spec.IdleTTLSeconds == 3600 })
	f.run(t, ada(), 0, "grant ada --target work --workspace timed --idle-ttl 720h")
	f.awaitObject(t, "the new TTL", w, func() bool { return w.Spec.IdleTTLSeconds == 720*3600 })
	f.run(t, ada(), 0, "workspaces --author ada", "IDLE-TTL", "30d")

	// An author can delete what they have, without the right to list Secrets.
	f.run(t, ada(), 0, "delete-user ada --author", "2 objects of \"ada\" deleted", "their Secrets")
	if left := f.list(t, "-n", "red", "--author=ada"); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
}

func (f *fleet) expires(t *testing.T) {
	w := newWorkspace("red", "expiring", served("ida"))
	w.Spec.IdleTTLSeconds = 1
	binding := bindingOf(w)
	must(t, f.admin.Create(t.Context(), binding.DeepCopy()))
	must(t, f.fill(t, w).Release(t.Context(), "a"))
	f.awaitObject(t, "the end of the TTL", w, func() bool { return strings.Contains(w.ReadyCondition().Message, "the MountBinding expiring needs it") })
	must(t, f.admin.Delete(t.Context(), binding))
	f.awaitRetained(t, w)
	await.Until(t, "the Event", func() bool {
		var events corev1.EventList
		must(t, f.admin.List(t.Context(), &events, client.MatchingFields{"reason": v1alpha1.EventExpired}))
		return len(events.Items) > 0
	})

	id := w.Status.StoreID
	must(t, f.admin.Create(t.Context(), binding))
	f.awaitObject(t, "the adoption", w, func() bool { return w.Status.Adopted && w.Status.StoreID == id && w.Status.LastUsedAt != nil })
}

// staysIdle has workspaces without a TTL, with one that is not over, and with one that a binding keeps them beyond.
func (f *fleet) staysIdle(t *testing.T) {
	count := soak.Size(30, 1000)
	for i := range count {
		w := newWorkspace("blue", fmt.Sprint("idle-", i), served(fmt.Sprint("user-", i/3)))
		w.Spec.IdleTTLSeconds = []int32{0, 86400, 1}[i%3]
		if w.Spec.IdleTTLSeconds == 1 {
			must(t, f.admin.Create(t.Context(), bindingOf(w)))
		} else {
			must(t, f.admin.Create(t.Context(), w))
		}
	}
	await.Within(30*time.Minute).Every(time.Second).Until(t, "the workspaces", func() bool {
		var all v1alpha1.WorkspaceList
		must(t, f.admin.List(t.Context(), &all, client.InNamespace("blue")))
		isSettled := func(w v1alpha1.Workspace) bool {
			ready := w.ReadyCondition()
			awaitsTTL := w.Spec.IdleTTLSeconds == 1 && !strings.Contains(ready.Message, "needs it")
			return strings.HasPrefix(w.Name, "idle-") && ready.Status == metav1.ConditionTrue && !awaitsTTL
		}
		return len(slices.DeleteFunc(all.Items, func(w v1alpha1.Workspace) bool { return !isSettled(w) })) == count
	})

	// The full period exceeds each interval at which the controllers retry, and the life of a watch.
	period := soak.Size(2*time.Second, 90*time.Second)
	before := f.reconciles(t)
	await.Within(2*time.Minute+4*period).Every(period).NoError(t, "a whole period without work", func() error {
		previous := before
		before = f.reconciles(t)
		requests := f.controllerProxy.takeRequests()
		changed := slices.DeleteFunc(slices.Clone(before), func(counter string) bool { return slices.Contains(previous, counter) })
		if len(requests) > 0 || len(changed) > 0 {
			return fmt.Errorf("%d requests, such as %q, and the reconciles %q", len(requests), requests[:min(len(requests), 5)], changed)
		}
		return nil
	})

	f.commandProxy.takeRequests() // those of earlier subtests
	got := f.list(t, "-n", "blue", "--user=user-1")
	requests := f.commandProxy.takeRequests()
	if !slices.Equal(got, []string{"idle-3", "idle-4", "idle-5"}) {
		t.Errorf("the user has %q", got)
	}
	if f.canSelectFields(t) && len(requests) != 1 {
		t.Errorf("the listing has taken the requests %q", requests)
	}
}

// canSelectFields is false for Kubernetes 1.30. For later versions, it also checks what the API server selects.
func (f *fleet) canSelectFields(t *testing.T) bool {
	version, err := f.clientset.Discovery().ServerVersion()
	must(t, err)
	if version.Minor == "30" {
		return false
	}
	f.shell(t, `[ "$(kubectl get workspaces -n blue --field-selector spec.user=user-1 -o name | wc -l)" = 3 ]`, "")
	return true
}
