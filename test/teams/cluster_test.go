// Package teams_test sets up docs/operations/several-teams.md on a real API server, with the rendered chart, the
// controller and the CLI, and checks who gets what. There is no node, so the Pods' grants are the result.
package teams_test

import (
	"bytes"
	"context"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	releasev1 "helm.sh/helm/v4/pkg/release/v1"
	"helm.sh/helm/v4/pkg/strvals"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	// controllerEnv makes the test binary run the controller.
	controllerEnv = "TEAMS_TEST_CONTROLLER"
	// cliEnv makes it run node-mounts.
	cliEnv = "TEAMS_TEST_CLI"
	system = "node-mounts-system"
	// controllerPod is the controller's host name, and so its identity in a leader election.
	controllerPod = "controller"
	applyChart    = "kubectl apply --server-side --force-conflicts --validate=false -f -"
	// values are those of the installation that the guide upgrades: the other kinds of its policies, and a label that a rule may use.
	values = `
sharedVolume: {claimName: shared}
credentials: true
kinds: {git: {enabled: true}, nfs: {enabled: true}, image: {enabled: true}, bridge: {enabled: true}, secret: {enabled: true}, bucket: {enabled: true}}
relay: {host: relay.example.org}
controller: {recheckInterval: 1s, labels: {example.org/project: ["system:serviceaccount:hub:hub"]}}`
)

func TestMain(m *testing.M) {
	if os.Getenv(controllerEnv) != "" {
		if err := syscall.Sethostname([]byte(controllerPod)); err != nil { // start gives it a UTS namespace
			log.Fatal(err)
		}
		os.Exit(controllercmd.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	}
	if os.Getenv(cliEnv) != "" {
		os.Exit(cli.Run(context.Background(), cli.Invocation{Args: os.Args, In: os.Stdin, Out: os.Stdout, Err: os.Stderr}))
	}
	os.Exit(m.Run())
}

// user is an account to impersonate. The zero value is the administrator.
type user struct{ name, group string }

type cluster struct {
	config     *rest.Config
	admin      client.Client
	clientset  kubernetes.Interface // the administrator's
	dir        string
	controller corev1.PodSpec
	log        *os.File // the controller's
	stop       func()   // the controller
}

func newCluster(t *testing.T) *cluster {
	server := apiserver.Start(t)
	c := &cluster{config: server.Admin, clientset: server.Client(t), dir: t.TempDir()}
	_, err := envtest.InstallCRDs(c.config, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(t, err)
	c.admin = c.as(t, user{})
	c.log, err = os.Create(filepath.Join(c.dir, "controller.log"))
	must(t, err)
	t.Cleanup(func() {
		if c.stop != nil {
			c.stop()
		}
		if t.Failed() {
			t.Logf("the controller's log:\n%s", c.readLog(t))
		}
		_ = c.log.Close()
	})
	c.follow(t, "1. Serve the teams' namespaces")
	c.install(t)
	c.startController(t)
	for _, section := range []string{"2. Write the policies", "3. Say who may use them", "4. Give each user a Pod"} {
		c.follow(t, section)
	}
	apiserver.WaitForAdmissionPolicies(t, c.clientset)
	return c
}

// follow runs the commands of one section of the guide. It only records the arguments of helm, for install.
func (c *cluster) follow(t *testing.T, section string) {
	t.Helper()
	c.followPage(t, "operations/several-teams.md", section)
}

func (c *cluster) followPage(t *testing.T, page, section string) {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
	must(t, err)
	_, rest, _ := strings.Cut(string(text), "\n## "+section+"\n")
	rest, _, _ = strings.Cut(rest, "\n## ")
	_, rest, _ = strings.Cut(rest, "\n```sh\n")
	script, _, found := strings.Cut(rest, "\n```")
	if !found {
		t.Fatalf("the guide has no commands in %q", section)
	}
	c.shell(t, `helm() { echo "$*" >helm-arguments; }; `+script, "")
}

// shell runs a script as the administrator, and waits until its changes to RBAC have taken effect.
func (c *cluster) shell(t *testing.T, script, input string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", "-euc", script)
	cmd.Dir, cmd.Stdin = c.dir, strings.NewReader(input)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig(t, user{}), "KUBECACHEDIR="+c.dir, "PATH="+assets.Path(t, "kubernetes")+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	apiserver.WaitForRBAC(t, c.clientset)
}

// install applies the chart with the values of the guide's `helm upgrade`, and keeps the spec of the controller's Pod.
func (c *cluster) install(t *testing.T) {
	var set map[string]any
	must(t, yaml.Unmarshal([]byte(values), &set))
	arguments, err := os.ReadFile(filepath.Join(c.dir, "helm-arguments"))
	must(t, err)
	parts := strings.Split(strings.TrimSpace(string(arguments)), " --set ")
	if want := "upgrade node-mounts charts/node-mounts -n " + system + " --reset-then-reuse-values --wait"; parts[0] != want {
		t.Fatalf("the guide runs helm %s, want helm %s", parts[0], want)
	}
	for _, assignments := range parts[1:] {
		must(t, strvals.ParseInto(assignments, set))
	}
	c.shell(t, "kubectl create namespace datalayer-runtimes; kubectl create namespace "+system+"; "+applyChart, render(t, set))
	var deployments appsv1.DeploymentList
	must(t, c.admin.List(t.Context(), &deployments, client.MatchingLabels{"app.kubernetes.io/component": "controller"}))
	c.controller = deployments.Items[0].Spec.Template.Spec
}

// render returns the chart's manifest.
func render(t *testing.T, values map[string]any) string {
	chart, err := loader.Load("../../charts/node-mounts")
	must(t, err)
	install := action.NewInstall(action.NewConfiguration())
	install.DryRunStrategy, install.ReleaseName, install.Namespace = action.DryRunClient, "node-mounts", system
	install.KubeVersion, err = common.ParseKubeVersion("v1.37.0")
	must(t, err)
	release, err := install.Run(chart, values)
	must(t, err)
	return release.(*releasev1.Release).Manifest
}

// startController runs the controller with the chart's arguments and service account.
func (c *cluster) startController(t *testing.T) {
	t.Helper()
	c.stop = c.start(t, c.controller)
}

// start runs the command of a controller's Pod, with further arguments.
func (c *cluster) start(t *testing.T, pod corev1.PodSpec, args ...string) (stop func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0], slices.Concat(pod.Containers[0].Args, []string{"--leader-elect=false", "--metrics-listen=0", "--health-listen=0"}, args)...)
	account := user{"system:serviceaccount:" + system + ":" + pod.ServiceAccountName, "system:serviceaccounts"}
	cmd.Env = append(os.Environ(), controllerEnv+"=1", "KUBECONFIG="+c.kubeconfig(t, account))
	cmd.Stdout, cmd.Stderr = c.log, c.log
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUTS}
	must(t, cmd.Start())
	return sync.OnceFunc(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
}

func (c *cluster) readLog(t *testing.T) string {
	text, err := os.ReadFile(c.log.Name())
	must(t, err)
	return string(text)
}

func (c *cluster) kubeconfig(t *testing.T, u user) string {
	t.Helper()
	auth := &clientcmdapi.AuthInfo{ClientCertificateData: c.config.CertData, ClientKeyData: c.config.KeyData, Impersonate: u.name}
	if u.name != "" {
		auth.ImpersonateGroups = []string{u.group}
	}
	file, err := os.CreateTemp(c.dir, "kubeconfig")
	must(t, err)
	must(t, file.Close())
	must(t, clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:  map[string]*clientcmdapi.Cluster{"test": {Server: c.config.Host, CertificateAuthorityData: c.config.CAData}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{"test": auth},
		Contexts:  map[string]*clientcmdapi.Context{"test": {Cluster: "test", AuthInfo: "test"}}, CurrentContext: "test",
	}, file.Name()))
	return file.Name()
}

func (c *cluster) as(t *testing.T, u user) client.Client {
	t.Helper()
	config, scheme := rest.CopyConfig(c.config), runtime.NewScheme()
	config.QPS, config.WarningHandler = -1, rest.NoWarnings{}
	must(t, clientgoscheme.AddToScheme(scheme))
	must(t, v1alpha1.AddToScheme(scheme))
	options := client.Options{Scheme: scheme}
	if u.name != "" {
		config.Impersonate = rest.ImpersonationConfig{UserName: u.name, Groups: []string{u.group}}
		options.Mapper = c.admin.RESTMapper()
	}
	api, err := client.New(config, options)
	must(t, err)
	return api
}

// run runs node-mounts in the namespace red, and fails unless it has the exit status and prints all of want.
func (c *cluster) run(t *testing.T, u user, status int, command string, want ...string) string {
	t.Helper()
	var out bytes.Buffer
	args := slices.Concat([]string{"node-mounts"}, strings.Fields(command), []string{"-n", "red", "--kubeconfig", c.kubeconfig(t, u)})
	got := cli.Run(t.Context(), cli.Invocation{Args: args, Out: &out, Err: &out})
	text := strings.Join(strings.Fields(out.String()), " ")
	if got != status || slices.ContainsFunc(want, func(s string) bool { return !strings.Contains(text, s) }) {
		t.Errorf("%s: %s exits with %d; want %d and %q:\n%s", u.name, command, got, status, want, &out)
	}
	return text
}

func (c *cluster) pod(t *testing.T, namespace, name string) *corev1.Pod {
	t.Helper()
	var p corev1.Pod
	must(t, c.admin.Get(t.Context(), client.ObjectKey{Namespace: namespace, Name: name}, &p))
	return &p
}

// granted returns the entries of the Pod's current grant.
func (c *cluster) granted(t *testing.T, p *corev1.Pod) []grant.Mount {
	t.Helper()
	return grant.Decode(c.pod(t, p.Namespace, p.Name).Annotations[grant.NamesFor("").Mounts]).Mounts
}

// awaitGrant waits until the Pod's grant has exactly these entries, as "TARGET=SOURCE".
func (c *cluster) awaitGrant(t *testing.T, p *corev1.Pod, want ...string) {
	t.Helper()
	await.Until(t, p.Name+" to have "+strings.Join(want, ", "), func() bool {
		var got []string
		for _, m := range c.granted(t, p) {
			got = append(got, m.Target+"="+m.Source)
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func isDenied(err error) bool {
	return err != nil && strings.Contains(err.Error(), "ValidatingAdmissionPolicy") && !strings.Contains(err.Error(), "resulted in error")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
