package cli_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/ports"
)

// verified is a cluster as verify sees it: a real API server, in front of which
// commands in the agents' containers are faked.
type verified struct {
	*apiserver.Server
	kubeconfig string

	mu    sync.Mutex
	views map[string]nodeview.Node // by the agent's Pod; one that is missing serves none
}

func newVerified(t *testing.T) *verified {
	t.Helper()
	v := &verified{Server: apiserver.Start(t), views: map[string]nodeview.Node{}}
	must(t, verifytest.Install(t.Context(), v.Client(t)))
	apiserver.WaitForRBAC(t, v.Client(t))
	for _, node := range []string{"one", "two"} {
		v.reports(node, func(*nodeview.Node) {})
	}
	transport, err := rest.TransportFor(v.Admin)
	must(t, err)
	to, err := url.Parse(v.Admin.Host)
	must(t, err)
	proxy := &httputil.ReverseProxy{Transport: transport, Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(to) }}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/exec") {
			agentclienttest.Exec(w, r, v.exec)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	v.kubeconfig = filepath.Join(t.TempDir(), "kubeconfig")
	must(t, writeKubeconfig(&rest.Config{Host: server.URL}, "default", v.kubeconfig))
	return v
}

func (v *verified) exec(path, container string, command []string) agentclienttest.Result {
	v.mu.Lock()
	defer v.mu.Unlock()
	parts := strings.Split(path, "/")
	document, ok := v.views[parts[len(parts)-2]]
	if !ok || container != "driver" || !slices.Equal(command, []string{"node-mounts-agent", "gateway"}) {
		return agentclienttest.Result{Code: 1, Stderr: "error: ask the agent: connection refused\n"}
	}
	text, err := json.Marshal(document)
	if err != nil {
		return agentclienttest.Result{Code: 1, Stderr: err.Error()}
	}
	return agentclienttest.Result{Stdout: string(text)}
}

// reports changes the view of a healthy node.
func (v *verified) reports(node string, change func(*nodeview.Node)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	d := verifytest.View(node)
	change(d)
	v.views["agent-"+node] = *d
}

func (v *verified) run(t *testing.T, args ...string) ran {
	t.Helper()
	got := run(t, append([]string{"verify", "--kubeconfig", v.kubeconfig}, args...)...)
	if !slices.ContainsFunc(args, func(a string) bool { return strings.Contains(a, "json") || a == "yaml" }) {
		got.out = regexp.MustCompile(" {2,}").ReplaceAllString(got.out, "  ") // columns are as wide as they must be
	}
	return got
}

func TestVerify(t *testing.T) {
	v := newVerified(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *verified)
	}{
		{"a healthy cluster exits with status 0 and a warning", healthyIsOK},
		{"a failed check exits with status 3 in every format", failureEndsWithThree},
		{"an agent that serves no gateway is distinguished from an unreachable one", noGateway},
		{"agent-only does not require the Operator", agentOnly},
		{"a user without pods/exec gets an error that names it", mayNotExec},
		{"a failed probe reports the reason and leaves no Pod", probeCannot},
		{"an interrupted probe is not a failed check", probeInterrupted},
		{"an unknown node is not probed", probeOfNoNode},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, v) })
	}
}

func healthyIsOK(t *testing.T, v *verified) {
	got := v.run(t)
	if got.status != 0 {
		t.Fatalf("%+v", got)
	}
	for _, part := range []string{
		"CHECK  STATUS  NODE  DETAIL\n",
		"\nNode driver DaemonSet  ok  -  2/2 ready\n",
		"\nMount propagation (rshared)  ok  2 nodes  shared\n",
		"\nKernel supports mount_setattr (5.12+)  ok  2 nodes  6.8.0-1057-aws\n",
		"\nOperator and agent agree  ok  -  both halves on\n",
		"\nShared filesystem claim  ok  -  datalayer-shared-fs\n",
		"\nA runtime may NOT grant itself a mount  warn  -  datalayer-runtimes-sa can patch pods: yes; its token is not in any container that runs user code\n",
		"\nAgent Secret access matches config  ok  -  can-i get secrets: no; credentials off\n",
		"\nNo leaked mounts  ok  2 nodes  0 mounts would not unmount\n",
		"\n32 checks: 22 ok, 1 warn, 0 fail, 9 skip\n",
		"\nMounts work on 2 nodes, but review 1 security warning: A runtime may NOT grant itself a mount.\n",
	} {
		if !strings.Contains(got.out, part) {
			t.Errorf("no %q in\n%s", part, got.out)
		}
	}
	if !strings.HasPrefix(got.err, "hint: A runtime may NOT grant itself a mount: ") || strings.Contains(got.err, "error:") {
		t.Errorf("on standard error: %s", got.err)
	}
	v.documents(t, 0, func(d verifyDocument) {
		if !d.OK || d.Summary["ok"] != 22 || d.Summary["warn"] != 1 {
			t.Errorf("%+v", d)
		}
	})
}

// verifyDocument is what -o json and -o yaml print.
type verifyDocument struct {
	OK      bool            `json:"ok"`
	Summary map[string]int  `json:"summary"`
	Results []verify.Result `json:"results"`
	Probe   []verify.Result `json:"probe"`
}

// documents runs verify in each structured form.
func (v *verified) documents(t *testing.T, status int, look func(verifyDocument)) {
	t.Helper()
	for _, form := range [][]string{{"-o", "json"}, {"--json"}, {"-o", "yaml"}} {
		got := v.run(t, form...)
		var d verifyDocument
		if err := yaml.UnmarshalStrict([]byte(got.out), &d); err != nil || got.status != status {
			t.Errorf("%v: status %d, %v: %+v", form, got.status, err, got)
		}
		if isJSON := json.Valid([]byte(got.out)); isJSON == slices.Contains(form, "yaml") {
			t.Errorf("%v: JSON: %t", form, isJSON)
		}
		look(d)
	}
}

func failureEndsWithThree(t *testing.T, v *verified) {
	v.reports("two", func(n *nodeview.Node) { n.Facts.KubeletPropagation = nodeview.Private })
	defer v.reports("two", func(*nodeview.Node) {})
	got := v.run(t)
	for _, part := range []string{
		"\nMount propagation (rshared)  ok  one  shared\n",
		"\nMount propagation (rshared)  fail  two  kubelet's directory /var/lib/kubelet is private\n",
		", 1 fail, ",
	} {
		if !strings.Contains(got.out, part) {
			t.Errorf("no %q in\n%s", part, got.out)
		}
	}
	if want := "error: Mount propagation (rshared): two: kubelet's directory /var/lib/kubelet is private\nhint: Run `mount --make-rshared /`"; got.status != 3 || !strings.Contains(got.err, want) {
		t.Errorf("status %d: %s", got.status, got.err)
	}
	v.documents(t, 3, func(d verifyDocument) {
		i := slices.IndexFunc(d.Results, func(r verify.Result) bool { return r.Status == verify.Fail })
		if d.OK || d.Summary["fail"] != 1 || i < 0 || d.Results[i].Node != "two" || d.Results[i].Hint == "" {
			t.Errorf("%+v", d)
		}
	})
}

func noGateway(t *testing.T, v *verified) {
	v.mu.Lock()
	delete(v.views, "agent-two")
	v.mu.Unlock()
	defer v.reports("two", func(*nodeview.Node) {})
	got := v.run(t)
	for _, part := range []string{
		"fail  two  the agent is running but does not serve /gateway: query the agent in its container: ask the agent: connection refused",
		"\nEvery node queried  ok  -  2 nodes\n",
	} {
		if !strings.Contains(got.out, part) {
			t.Errorf("no %q in\n%s", part, got.out)
		}
	}
	if got.status != 3 {
		t.Errorf("status %d", got.status)
	}
}

func agentOnly(t *testing.T, v *verified) {
	deployments := v.Client(t).AppsV1().Deployments(verifytest.OperatorNamespace)
	op := verifytest.OperatorDeployment()
	must(t, deployments.Delete(t.Context(), op.Name, metav1.DeleteOptions{}))
	op.Spec.Template.Spec.Containers[0].Env = nil
	_, err := deployments.Create(t.Context(), &op, metav1.CreateOptions{})
	must(t, err)
	if got := v.run(t); got.status != 3 || !strings.Contains(got.err, "error: Operator and agent agree: the Operator's half is off") {
		t.Errorf("%+v", got)
	}
	if got := v.run(t, "--agent-only"); got.status != 0 {
		t.Errorf("%+v", got)
	}
	must(t, deployments.Delete(t.Context(), op.Name, metav1.DeleteOptions{}))
}

// mayNotExec goes to the API server itself, as an account with the rights that the
// documentation lists but for pods/exec.
func mayNotExec(t *testing.T, v *verified) {
	_, reader := v.User(t, "reader", readerRules()...)
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, writeKubeconfig(reader, "default", kubeconfig))
	got := run(t, "verify", "--kubeconfig", kubeconfig)
	if got.status != 3 || !strings.Contains(got.err, "error: Every node queried: one,two: could not be queried: you may not run commands in the agents' Pods") {
		t.Errorf("%+v", got)
	}
	if strings.Contains(got.out, "could not be checked") {
		t.Errorf("the account lacks another right:\n%s", got.out)
	}
	_, stranger := v.User(t, "stranger")
	must(t, writeKubeconfig(stranger, "default", kubeconfig))
	if got := run(t, "verify", "--kubeconfig", kubeconfig); got.status != 3 || !strings.Contains(got.err, "forbidden") || strings.Contains(got.out, " ok ") {
		t.Errorf("%+v", got)
	}
}

// onProbePod calls act in the background when the next probe has created its Pod.
func (v *verified) onProbePod(t *testing.T, act func(*corev1.Pod)) {
	pods := v.Client(t).CoreV1().Pods(verifytest.RuntimesNamespace)
	_, changes := apiserver.WatchPods(t.Context(), t, pods, metav1.ListOptions{LabelSelector: "app.kubernetes.io/component=probe"})
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		for change := range changes.ResultChan() {
			if change.Type == watch.Added {
				act(change.Object.(*corev1.Pod))
				return
			}
		}
	})
}

// probeCannot reports as kubelet that the Pod can never start. A short timeout would also hit the Pod's creation and deletion.
func probeCannot(t *testing.T, v *verified) {
	pods := v.Client(t).CoreV1().Pods(verifytest.RuntimesNamespace)
	v.onProbePod(t, func(p *corev1.Pod) {
		noImage := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ErrImageNeverPull"}}
		p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: p.Spec.Containers[0].Name, State: noImage}}
		if _, err := pods.UpdateStatus(context.WithoutCancel(t.Context()), p, metav1.UpdateOptions{}); err != nil {
			t.Error(err)
		}
	})
	got := v.run(t, "--probe", "--node", "one")
	for _, part := range []string{
		"\nNODE  PROBE  STATUS  DETAIL\n",
		"\none  a Pod runs  fail  the Pod is not running: ",
		"\none  a directory is granted  skip  not reached\n",
		"\none  the Pod is deleted in time  ok  ",
	} {
		if !strings.Contains(got.out, part) {
			t.Errorf("no %q in\n%s", part, got.out)
		}
	}
	if got.status != 3 || !strings.Contains(got.err, "Probing one in namespace datalayer-runtimes.\n") || !strings.Contains(got.err, "error: a Pod runs: one: ") {
		t.Errorf("status %d: %s", got.status, got.err)
	}
	list, err := v.Client(t).CoreV1().Pods(verifytest.RuntimesNamespace).List(t.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/component=probe"})
	must(t, err)
	if len(list.Items) > 0 {
		t.Errorf("a Pod is left: %s", list.Items[0].Name)
	}
}

func probeInterrupted(t *testing.T, v *verified) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	v.onProbePod(t, func(*corev1.Pod) { cancel() })
	got := runUntil(ctx, "verify", "--kubeconfig", v.kubeconfig, "--probe", "--node", "one")
	if got.status != 1 || !strings.Contains(got.err, "error: interrupted\n") || strings.Count(got.err, "error: ") != 1 ||
		!strings.Contains(got.err, "one: a Pod runs: skip (interrupted)\none: the Pod is deleted in time: ok (") || strings.Contains(got.out, " fail ") {
		t.Errorf("%+v", got)
	}
}

func probeOfNoNode(t *testing.T, v *verified) {
	got := v.run(t, "--probe", "--node", "onee")
	if got.status != 1 || !strings.Contains(got.err, "error: there is no agent on a node \"onee\"\nhint: did you mean one?\n") || strings.Contains(got.err, "Probing") {
		t.Errorf("%+v", got)
	}
}

func TestAnUnreachableClusterIsAnErrorAndNotAFailedCheck(t *testing.T) {
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, writeKubeconfig(&rest.Config{Host: "http://127.0.0.1:" + ports.Reserve(t)}, "default", kubeconfig))
	got := run(t, "verify", "--kubeconfig", kubeconfig)
	if got.status != 1 || got.out != "" || !strings.HasPrefix(got.err, "error: list the agents' DaemonSets: ") || !strings.Contains(got.err, "hint: ") {
		t.Errorf("%+v", got)
	}
}

// readerRules are what docs/reference/security.md lists, without pods/exec.
func readerRules() []rbacv1.PolicyRule {
	reads := func(group string, resources ...string) rbacv1.PolicyRule {
		return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: resources, Verbs: []string{"get", "list"}}
	}
	return []rbacv1.PolicyRule{
		reads("admissionregistration.k8s.io", "validatingadmissionpolicies", "validatingadmissionpolicybindings"),
		reads("", "namespaces", "pods", "events", "serviceaccounts", "persistentvolumeclaims"),
		reads("apps", "daemonsets", "deployments"),
		reads(rbacv1.GroupName, "roles", "rolebindings", "clusterroles", "clusterrolebindings"),
		{APIGroups: []string{"authorization.k8s.io"}, Resources: []string{"subjectaccessreviews"}, Verbs: []string{"create"}},
	}
}
