package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/controller/exports/exportstest"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
)

// rewriteEnv writes what the commands print into the scripts. Commit only what
// you understand.
const rewriteEnv = "CLI_TEST_REWRITE"

func TestMain(m *testing.M) {
	commands := map[string]func(){"node-mounts": program, "kubectl-node_mounts": program, "kubectl_complete-node_mounts": program, controllerCommand: controller}
	testscript.Main(m, commands)
}

// program is what main is.
func program() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	status := cli.Run(ctx, cli.Invocation{Args: os.Args, In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Version: "v1.2.3"})
	stop()
	os.Exit(status)
}

func TestScripts(t *testing.T) {
	kubectlDir := assets.Path(t, "kubernetes")
	s := apiserver.StartWithTunnel(t)
	startController(t, s.Admin)
	group := []string{v1alpha1.GroupVersion.Group}
	objects := rbacv1.PolicyRule{APIGroups: group, Resources: []string{"mountbindings", "mountsnapshots", "workspaces", "mountexports", "retaineddata"}, Verbs: []string{"*"}}
	delegates := rbacv1.PolicyRule{APIGroups: group, Resources: []string{"mountpolicies"}, Verbs: []string{"list", v1alpha1.VerbDelegate}}
	_, ada := s.User(t, "ada", objects,
		rbacv1.PolicyRule{APIGroups: group, Resources: []string{"mountpolicies"}, Verbs: []string{"list", v1alpha1.VerbUse}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods", "pods/exec"}, Verbs: []string{"get", "watch", "create"}})
	_, user := s.User(t, "writer", objects, delegates,
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"services/proxy"}, ResourceNames: []string{exportstest.ProxyName}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"persistentvolumeclaims"}, Verbs: []string{"list", "create"}},
		rbacv1.PolicyRule{APIGroups: []string{"extensions.agents.x-k8s.io"}, Resources: []string{"sandboxclaims"}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get", "list", "watch", "patch"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"namespaces", "events"}, Verbs: []string{"list"}})
	_, stranger := s.User(t, "stranger")
	_, reader := s.User(t, "reader",
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get", "list"}})
	_, asker := s.User(t, "asker", objects,
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods", "events", "nodes"}, Verbs: []string{"get", "list"}},
		rbacv1.PolicyRule{APIGroups: []string{"apps"}, Resources: []string{"daemonsets"}, Verbs: []string{"list"}})
	_, secretary := s.User(t, "secretary",
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get", "patch"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"secrets"}, Verbs: []string{"get", "create", "patch", "update"}})
	_, sharer := s.User(t, "sharer", objects, delegates,
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get", "list", "watch", "patch"}},
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"secrets"}, Verbs: []string{"get", "create", "patch", "update", "delete"}})
	_, editor := s.User(t, "editor", rbacv1.PolicyRule{APIGroups: group, Resources: []string{"workspaces"}, Verbs: []string{"get", "patch"}})
	_, namespaced := s.User(t, "namespaced")
	w := &world{api: s.Client(t), exportsRoot: exportstest.Start(t, s, io.Discard).Root}
	drivers, err := newAgents(w, asker)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(drivers.proxy.Close)
	t.Run("the Go helpers", w.bindingHelpers)
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/scripts",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		UpdateScripts:       os.Getenv(rewriteEnv) != "",
		Setup: func(env *testscript.Env) error {
			ns := "script-" + strings.TrimPrefix(filepath.Base(env.WorkDir), "script-")
			env.Values["namespace"] = ns
			env.Setenv("NAMESPACE", ns)
			env.Setenv("EXPORTED_STORE", w.exportsRoot)
			env.Setenv("KUBECONFIG", filepath.Join(env.WorkDir, "kubeconfig"))
			env.Setenv("PATH", env.Getenv("PATH")+":"+kubectlDir)
			_, err := w.api.CoreV1().Namespaces().Create(context.Background(),
				&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: ns}}, metav1.CreateOptions{})
			_, bound := w.api.RbacV1().RoleBindings(ns).Create(context.Background(), &rbacv1.RoleBinding{
				ObjectMeta: metav1.ObjectMeta{Name: "namespaced"},
				RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: "reader"},
				Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: "namespaced"}},
			}, metav1.CreateOptions{})
			return errors.Join(err, bound,
				writeKubeconfig(namespaced, ns, filepath.Join(env.WorkDir, "namespaced")),
				writeKubeconfig(editor, ns, filepath.Join(env.WorkDir, "editor")),
				writeKubeconfig(user, ns, env.Getenv("KUBECONFIG")),
				writeKubeconfig(ada, ns, filepath.Join(env.WorkDir, "ada")),
				writeKubeconfig(s.Admin, ns, filepath.Join(env.WorkDir, "admin")),
				writeKubeconfig(stranger, ns, filepath.Join(env.WorkDir, "stranger")),
				writeKubeconfig(secretary, ns, filepath.Join(env.WorkDir, "secretary")),
				writeKubeconfig(sharer, ns, filepath.Join(env.WorkDir, "sharer")),
				writeKubeconfig(reader, ns, filepath.Join(env.WorkDir, "stranger-reader")),
				drivers.kubeconfig(ns, filepath.Join(env.WorkDir, "asker")))
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": exits, "timesout": timesOut, "shows": shows, "pod": w.pod, "agent": w.agent, "annotate": w.annotate, "finish": w.finish, "end": w.end, "delete": w.delete, "copies": w.copies,
			"write": write, "resave": resave, "dropped": w.dropped, "driver": drivers.driver, "pending": w.pending,
			"relay": startRelay, "capture": capture, "report": w.report, "holder": w.holder, "saves": saves, "retained": w.retained, "store": w.store,
		},
	})
}

func writeKubeconfig(cfg *rest.Config, namespace, path string) error {
	c := clientcmdapi.NewConfig()
	c.Clusters["test"] = &clientcmdapi.Cluster{Server: cfg.Host, CertificateAuthorityData: cfg.CAData}
	c.AuthInfos["user"] = &clientcmdapi.AuthInfo{ClientCertificateData: cfg.CertData, ClientKeyData: cfg.KeyData}
	c.Contexts["here"] = &clientcmdapi.Context{Cluster: "test", AuthInfo: "user", Namespace: namespace}
	c.Contexts["there"] = &clientcmdapi.Context{Cluster: "test", AuthInfo: "user", Namespace: "default"}
	c.CurrentContext = "here"
	return clientcmd.WriteToFile(*c, path)
}

// exits STATUS PROGRAM ARG...: the program ends with this status.
func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits STATUS PROGRAM [ARG...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		var exit *exec.ExitError
		if !errors.As(err, &exit) {
			ts.Fatalf("%v", err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("exit status %d, want %d", got, want)
	}
}

// timesout PATTERN PROGRAM ARG...: the program times out, and a line of its standard error matches. On a busy machine,
// its time can run out before it has seen what it is to report. It is then run again, so it must be idempotent.
func timesOut(ts *testscript.TestScript, neg bool, args []string) {
	pattern := regexp.MustCompile("(?m)" + args[0])
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	ts.Check(await.Poll(ctx, "the program reports what it waits for", func() error {
		exits(ts, neg, append([]string{"4"}, args[1:]...))
		if !pattern.MatchString(ts.ReadFile("stderr")) {
			return fmt.Errorf("no match for %q", args[0])
		}
		return nil
	}))
}

// shows FILE: the last output is the file, but for uids, ages, hashes and the names of bindings, which the
// file has as UID, AGE, HASH and BINDING.
func shows(ts *testscript.TestScript, _ bool, args []string) {
	got := regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`).ReplaceAllString(ts.ReadFile("stdout"), "UID")
	got = regexp.MustCompile(`(?m) [0-9]+s$`).ReplaceAllString(got, " AGE")
	got = regexp.MustCompile(`(hash"?: "?)[0-9a-f]{16}`).ReplaceAllString(got, "${1}HASH")
	got = regexp.MustCompile(`(binding"?: "?)[-a-z0-9]+`).ReplaceAllString(got, "${1}BINDING")
	if want := ts.ReadFile(args[0]); got != want {
		ts.Fatalf("the output is\n%s\nwant %s:\n%s", got, args[0], want)
	}
}

// world is what the scripts' commands act on: the API with every right.
type world struct {
	api         kubernetes.Interface
	exportsRoot string
}

func namespaceOf(ts *testscript.TestScript) string {
	ns, _ := ts.Value("namespace").(string)
	return ns
}

// pod NAME [NODE]: there is a pooled Pod, running where there is a node.
func (w *world) pod(ts *testscript.TestScript, _ bool, args []string) {
	names := grant.NamesFor("")
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: args[0], Labels: map[string]string{names.Label: "true"}},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "runtime", Image: "sandbox"}}},
	}
	if len(args) > 1 {
		p.Spec.NodeName = args[1]
	}
	pods := w.api.CoreV1().Pods(namespaceOf(ts))
	p, err := pods.Create(context.Background(), p, metav1.CreateOptions{})
	ts.Check(err)
	if p.Spec.NodeName != "" {
		w.phase(ts, p, corev1.PodRunning)
	}
}

func (w *world) phase(ts *testscript.TestScript, p *corev1.Pod, phase corev1.PodPhase) {
	p.Status.Phase = phase
	_, err := w.api.CoreV1().Pods(p.Namespace).UpdateStatus(context.Background(), p, metav1.UpdateOptions{})
	ts.Check(err)
}

// finish NAME: the Pod's containers have ended.
func (w *world) finish(ts *testscript.TestScript, _ bool, args []string) {
	p, err := w.api.CoreV1().Pods(namespaceOf(ts)).Get(context.Background(), args[0], metav1.GetOptions{})
	ts.Check(err)
	w.phase(ts, p, corev1.PodSucceeded)
}

// end NAME: the Pod is being deleted, and nothing ends its containers.
func (w *world) end(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(w.api.CoreV1().Pods(namespaceOf(ts)).Delete(context.Background(), args[0], metav1.DeleteOptions{}))
}

// delete NAME: the Pod is gone.
func (w *world) delete(ts *testscript.TestScript, _ bool, args []string) {
	now := int64(0)
	ts.Check(w.api.CoreV1().Pods(namespaceOf(ts)).Delete(context.Background(), args[0], metav1.DeleteOptions{GracePeriodSeconds: &now}))
}

// annotate NAME mounts|ready|holder-problems TEXT: writes an annotation directly, or
// removes it with "-".
func (w *world) annotate(ts *testscript.TestScript, _ bool, args []string) {
	names := grant.NamesFor("")
	key := map[string]string{"mounts": names.Mounts, "ready": names.Ready, "holder-problems": names.HolderProblems}[args[1]]
	var text *string
	if args[2] != "-" {
		text = &args[2]
	}
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": map[string]*string{key: text}}})
	ts.Check(err)
	_, err = w.api.CoreV1().Pods(namespaceOf(ts)).Patch(context.Background(), args[0], types.MergePatchType, body, metav1.PatchOptions{})
	ts.Check(err)
}

// copies POD TARGET=ID...: the Pod's status lists exactly these copies. An ID has no leading zeros.
func (w *world) copies(ts *testscript.TestScript, _ bool, args []string) {
	p, err := w.api.CoreV1().Pods(namespaceOf(ts)).Get(context.Background(), args[0], metav1.GetOptions{})
	ts.Check(err)
	st, err := grant.DecodeStatus(p.Annotations[grant.NamesFor("").Ready])
	ts.Check(err)
	var got []string
	for _, c := range st.Copies {
		got = append(got, c.Target+"="+strings.TrimLeft(c.ID, "0"))
	}
	if !slices.Equal(got, args[1:]) {
		ts.Fatalf("the copies are %v", got)
	}
}

// pending POD MESSAGE: the agent has emitted an Event about why the Pod has no status.
func (w *world) pending(ts *testscript.TestScript, _ bool, args []string) {
	ctx, ns := context.Background(), namespaceOf(ts)
	p, err := w.api.CoreV1().Pods(ns).Get(ctx, args[0], metav1.GetOptions{})
	ts.Check(err)
	_, err = w.api.CoreV1().Events(ns).Create(ctx, &corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{GenerateName: p.Name},
		InvolvedObject: corev1.ObjectReference{Kind: "Pod", Namespace: ns, Name: p.Name, UID: p.UID},
		Reason:         "NodeMountsPending", Message: args[1],
	}, metav1.CreateOptions{})
	ts.Check(err)
}
