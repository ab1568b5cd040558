package install_test

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"helm.sh/helm/v4/pkg/action"
	helmcli "helm.sh/helm/v4/pkg/cli"
	"helm.sh/helm/v4/pkg/kube"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// setting is a variable of the agents as they are installed.
func (p *testEnv) setting(t *testing.T, name string) string {
	t.Helper()
	set, err := p.api.AppsV1().DaemonSets(p.namespace).Get(t.Context(), p.namespace, metav1.GetOptions{})
	must(t, err)
	for _, e := range set.Spec.Template.Spec.Containers[0].Env {
		if e.Name == name {
			return e.Value
		}
	}
	return ""
}

func testValuesAreKept(t *testing.T, _ *apiserver.Server, p *testEnv) {
	const git, nfs = "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", "DATALAYER_NODE_MOUNT_GATEWAY_NFS"
	p.request.Operator, p.request.SkipPreflight = nil, true
	first := p.request.Values
	gateway := first["nodeMountGateway"].(map[string]any)
	gateway["repositories"], gateway["git"] = true, map[string]any{"proxy": "http://ada:canary-1@proxy:3128"}
	first["image"] = map[string]any{"repository": "registry.example.org/own"}
	upgrade := func(values map[string]any, says ...string) {
		t.Helper()
		before := len(p.progress())
		p.request.Values = values
		if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
			t.Fatal(err)
		}
		told := p.progress()[before:]
		for _, one := range says {
			if !strings.Contains(told, one) {
				t.Errorf("no %q in\n%s", one, told)
			}
		}
		if strings.Contains(told, "canary") || strings.Count(told, " -> ") != len(says) {
			t.Errorf("%d changes and no secret expected in\n%s", len(says), told)
		}
	}
	upgrade(first)
	upgrade(map[string]any{"nodeMountGateway": map[string]any{"nfs": true, "git": map[string]any{"proxy": "http://ada:canary-2@proxy:3128"}}},
		"nodeMountGateway.nfs: false -> true\n", "nodeMountGateway.git.proxy: (not shown) -> (not shown)\n")
	if p.setting(t, git) != "true" || p.setting(t, nfs) != "true" {
		t.Errorf("repositories are %q, nfs %q", p.setting(t, git), p.setting(t, nfs))
	}
	// What changes nothing now counts when buckets are turned on.
	upgrade(map[string]any{"nodeMountGateway": map[string]any{"s3": map[string]any{"ports": []any{9000}}}}, "nodeMountGateway.s3.ports: [443] -> [9000]\n")
	upgrade(map[string]any{})
	p.request.ResetValues = true
	delete(gateway, "repositories")
	delete(first, "image")
	upgrade(first, "nodeMountGateway.repositories: true -> false\n", "nodeMountGateway.nfs: true -> false\n", "nodeMountGateway.s3.ports: [9000] -> [443]\n",
		`image.repository: "registry.example.org/own" -> "ghcr.io/datalayer/node-mounts"`, "nodeMountGateway.git.proxy: (not shown) -> (not shown)\n")
	if p.setting(t, git) != "false" || p.setting(t, nfs) != "false" {
		t.Errorf("repositories are %q, nfs %q", p.setting(t, git), p.setting(t, nfs))
	}
	if report, err := p.cluster.Install(t.Context(), p.request); err != nil || report.Change != install.Unchanged {
		t.Errorf("again: %v, %s", err, report.Change)
	}
}

func testOtherNamespace(t *testing.T, s *apiserver.Server, p *testEnv) {
	p.request.Operator, p.request.SkipPreflight = nil, true
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	move := func(to string) {
		t.Helper()
		_, err := p.api.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: to}}, metav1.CreateOptions{})
		must(t, err)
		p.cluster.Helm, err = install.NewHelm(s.Admin, to, io.Discard)
		must(t, err)
		p.request.Namespace = to
	}
	move(p.namespace + "-2")
	_, err := p.cluster.Install(t.Context(), p.request)
	if err == nil || !strings.Contains(err.Error(), "release "+install.ReleaseName+" in namespace "+p.namespace) ||
		strings.Contains(err.Error(), "metadata") || !strings.Contains(hintOf(err), "run this command with -n "+p.namespace) {
		t.Errorf("install: %v\n%s", err, hintOf(err))
	}
	plain := p.request
	plain.Values = map[string]any{}
	if _, err = p.cluster.Install(t.Context(), plain); !strings.Contains(hintOf(err), "is installed in namespace") || !strings.Contains(hintOf(err), p.namespace) {
		t.Errorf("install without values: %v\n%s", err, hintOf(err))
	}
	_, err = p.cluster.Uninstall(t.Context(), install.UninstallRequest{Timeout: time.Minute})
	if !errors.Is(err, install.ErrNotInstalled) || !strings.Contains(hintOf(err), "`node-mounts uninstall -n "+p.namespace+"`") {
		t.Errorf("uninstall: %v\n%s", err, hintOf(err))
	}
	applied := p.namespace + "-3" // with kubectl
	move(applied)
	p.request.Values["fullnameOverride"] = applied
	_, err = p.api.CoreV1().ServiceAccounts(applied).Create(t.Context(), &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: applied}}, metav1.CreateOptions{})
	must(t, err)
	if _, err := p.cluster.Install(t.Context(), p.request); err == nil || !strings.Contains(err.Error(), "not by Helm") {
		t.Errorf("install over what kubectl has applied: %v\n%s", err, hintOf(err))
	}
}

// helm is what `helm uninstall` does.
func (p *testEnv) helm(t *testing.T, cfg *rest.Config) error {
	t.Helper()
	settings := helmcli.New()
	settings.KubeConfig = kubeconfig(t, cfg, "")
	settings.SetNamespace(p.namespace)
	c := action.NewConfiguration(action.ConfigurationSetLogger(slog.DiscardHandler))
	must(t, c.Init(settings.RESTClientGetter(), p.namespace, "secret"))
	un := action.NewUninstall(c)
	un.Timeout, un.WaitStrategy = time.Minute, kube.StatusWatcherStrategy
	_, err := un.Run(install.ReleaseName)
	return err
}

// kubeconfig is a file that leads to the server, as a service account where one is
// named.
func kubeconfig(t *testing.T, cfg *rest.Config, account string) string {
	t.Helper()
	c := clientcmdapi.NewConfig()
	c.Clusters["c"] = &clientcmdapi.Cluster{Server: cfg.Host, CertificateAuthorityData: cfg.CAData}
	c.AuthInfos["u"] = &clientcmdapi.AuthInfo{ClientCertificateData: cfg.CertData, ClientKeyData: cfg.KeyData, Impersonate: account}
	c.Contexts["x"] = &clientcmdapi.Context{Cluster: "c", AuthInfo: "u"}
	c.CurrentContext = "x"
	file := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, clientcmd.WriteToFile(*c, file))
	return file
}

// hooks runs the Pods of the chart's hooks until the test ends, with the rights of their
// account. What each said comes out of the channel.
func (p *testEnv) hooks(t *testing.T, cfg *rest.Config) <-chan string {
	t.Helper()
	account := kubeconfig(t, cfg, "system:serviceaccount:"+p.namespace+":"+p.namespace+"-revoke-first")
	pods, said := p.api.CoreV1().Pods(p.namespace), make(chan string, 10)
	w, err := pods.Watch(t.Context(), metav1.ListOptions{})
	must(t, err)
	go func() {
		for event := range w.ResultChan() {
			pod, isPod := event.Object.(*corev1.Pod)
			if !isPod || event.Type != watch.Added || pod.Annotations["helm.sh/hook"] == "" {
				continue
			}
			var log bytes.Buffer
			command := append(slices.Clone(pod.Spec.Containers[0].Command), "--kubeconfig", account)
			pod.Status.Phase = corev1.PodSucceeded
			if cli.Run(t.Context(), cli.Invocation{Args: command, In: strings.NewReader(""), Out: &log, Err: &log}) != 0 {
				pod.Status.Phase = corev1.PodFailed
			}
			said <- log.String()
			if _, err := pods.UpdateStatus(t.Context(), pod, metav1.UpdateOptions{}); err != nil {
				t.Errorf("the hook's Pod: %v", err)
			}
		}
	}()
	return said
}

func testHelmUninstall(t *testing.T, s *apiserver.Server, p *testEnv) {
	half := p.request.Operator
	p.request.Operator, p.request.SkipPreflight = nil, true
	answer := map[string]string{"runtime-pools.datalayer.io/node-mount-gateway-ready": `{"failed":{},"hash":"h","mounted":["ada"],"state":"ready"}`}
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "sandbox", Annotations: answer}, Spec: corev1.PodSpec{NodeName: "one", Containers: []corev1.Container{{Name: "c", Image: "i"}}}}
	_, err := p.api.CoreV1().Pods(p.namespace).Create(t.Context(), pod, metav1.CreateOptions{})
	must(t, err)
	installed := func(change install.Change) {
		t.Helper()
		if report, err := p.cluster.Install(t.Context(), p.request); err != nil || report.Change != change {
			t.Fatalf("install: %v, %s", err, report.Change)
		}
	}
	installed(install.Installed)
	said := p.hooks(t, s.Admin)
	for range 2 {
		err := p.helm(t, s.Admin)
		if told := <-said; err == nil || !strings.Contains(err.Error(), "revoke-first") || !strings.Contains(told, "some Pods have mounts: "+p.namespace+"/sandbox") ||
			!strings.Contains(told, "node-mounts revoke sandbox --all --wait -n "+p.namespace) || !strings.Contains(told, "--no-hooks") {
			t.Errorf("with mounts: %v\n%s", err, told)
		}
		p.noHooks(t)
	}
	installed(install.Unchanged)
	must(t, p.api.CoreV1().Pods(p.namespace).Delete(t.Context(), "sandbox", metav1.DeleteOptions{GracePeriodSeconds: new(int64(0))}))
	if err := p.helm(t, s.Admin); err != nil || <-said != "" {
		t.Errorf("without mounts: %v", err)
	}
	p.noHooks(t)
	installed(install.Installed) // so it was gone
	if _, err := p.cluster.Uninstall(t.Context(), install.UninstallRequest{Timeout: time.Minute, Operator: half}); err != nil || len(said) > 0 {
		t.Errorf("the command waits for %d hooks: %v", len(said), err)
	}
}

// noHooks fails where something of a hook is left.
func (p *testEnv) noHooks(t *testing.T) {
	t.Helper()
	name, options := p.namespace+"-revoke-first", metav1.GetOptions{}
	_, pod := p.api.CoreV1().Pods(p.namespace).Get(t.Context(), name, options)
	_, account := p.api.CoreV1().ServiceAccounts(p.namespace).Get(t.Context(), name, options)
	_, role := p.api.RbacV1().Roles(p.namespace).Get(t.Context(), name, options)
	_, binding := p.api.RbacV1().RoleBindings(p.namespace).Get(t.Context(), name, options)
	for what, err := range map[string]error{"Pod": pod, "account": account, "Role": role, "RoleBinding": binding} {
		if !apierrors.IsNotFound(err) {
			t.Errorf("the hook's %s is left (%v)", what, err)
		}
	}
}
