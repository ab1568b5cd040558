package chart

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/kube"
	releasev1 "helm.sh/helm/v4/pkg/release/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/cli-runtime/pkg/genericclioptions"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	generatedSecret = "relay.deploy: true"
	hookName        = fullname + "-revoke-first"
)

// helm runs Helm's actions in the release's namespace. There is no kubelet, so they wait only for hooks.
type helm struct {
	*judge
	objects client.Client
}

// The subtests run in order. Those before the installation need a cluster without policies.
func TestHelmOnARealAPIServer(t *testing.T) {
	t.Parallel()
	j := startServer(t)
	objects, err := client.New(j.configOf(user{}), client.Options{})
	ok(t, err)
	h := helm{j, objects}
	t.Run("the API server accepts every object", h.everyObject)
	t.Run("an upgrade passes nodes that are down", func(t *testing.T) { upgradeWithNodesDown(t, j) })
	t.Run("only the margin stays free where kubelet evicts nothing", func(t *testing.T) { evictionThreshold(t, j) })
	t.Run("a tenant's look-alike DaemonSet blocks nothing", func(t *testing.T) { lookAlikeAgents(t, j) })
	j.runAgents(t)
	t.Run("an upgrade is refused exactly if it strands a mount", func(t *testing.T) { strandingUpgrades(t, j) })

	r, err := h.install(t, "nm", false, installed, generatedSecret, withWorkspaces)
	ok(t, err)
	t.Run("only the agent and the supervisor need more than restricted Pod Security", func(t *testing.T) { h.podSecurity(t, r) })
	t.Run("the hook may only list Pods and Workspaces, and is always deleted", func(t *testing.T) { preDeleteHook(t, r) })
	t.Run("an upgrade is refused if it strands a workspace", func(t *testing.T) { strandedWorkspaces(t, j) })
	t.Run("a service gets no right to Secrets before its admission policy", h.newService)
	t.Run("a second release must not collide with the first", h.secondRelease)
	t.Run("mounts and data outlast upgrades and uninstalling", func(t *testing.T) { h.lifecycle(t, r) })
}

func (h helm) configuration(t *testing.T) *action.Configuration {
	t.Helper()
	flags := genericclioptions.NewConfigFlags(true)
	flags.KubeConfig, flags.CacheDir, flags.Namespace = new(h.kubeconfig(t, user{})), new(t.TempDir()), new(namespace)
	flags.WrapConfigFn = func(*rest.Config) *rest.Config { return h.configOf(user{}) }
	configuration := action.NewConfiguration()
	ok(t, configuration.Init(flags, namespace, "secrets"))
	return configuration
}

// install returns when the release's admission policies are in force, so that no later request races with them.
func (h helm) install(t *testing.T, name string, takeOwnership bool, values ...string) (rendered, error) {
	t.Helper()
	install := action.NewInstall(h.configuration(t))
	install.ReleaseName, install.Namespace, install.TakeOwnership = name, namespace, takeOwnership
	install.WaitStrategy, install.DisableOpenAPIValidation = kube.HookOnlyStrategy, true
	release, err := install.RunWithContext(t.Context(), the(t), merge(t, values...))
	if err != nil {
		return rendered{}, err
	}
	apiserver.WaitForAdmissionPolicies(t, h.admin)
	return decodeRelease(t, release.(*releasev1.Release)), nil
}

func (h helm) upgrade(t *testing.T, values string) error {
	t.Helper()
	upgrade := action.NewUpgrade(h.configuration(t))
	upgrade.Namespace, upgrade.ResetThenReuseValues = namespace, true
	upgrade.WaitStrategy, upgrade.DisableOpenAPIValidation = kube.HookOnlyStrategy, true
	_, err := upgrade.RunWithContext(t.Context(), "nm", the(t), merge(t, values))
	return err
}

// uninstall acts as the kubelet of the hook's Pod: it runs the containers' commands with the Pod's account.
func (h helm) uninstall(t *testing.T) (hookOutput string, err error) {
	t.Helper()
	uninstall := action.NewUninstall(h.configuration(t))
	uninstall.WaitStrategy, uninstall.Timeout, uninstall.DeletionPropagation = kube.HookOnlyStrategy, 2*time.Minute, "background"
	ended := make(chan error, 1)
	go func() {
		_, err := uninstall.Run("nm")
		ended <- err
	}()
	var hook corev1.Pod
	await.NoError(t, "the hook's Pod", func() error {
		return h.objects.Get(t.Context(), client.ObjectKey{Namespace: namespace, Name: hookName}, &hook)
	})
	account := serviceAccount(namespace, hook.Spec.ServiceAccountName, "")
	apiserver.WaitForRBAC(t, h.admin)
	var out strings.Builder
	hook.Status.Phase = corev1.PodSucceeded
	for _, c := range hook.Spec.Containers {
		args := slices.Concat(c.Command, c.Args, []string{"--kubeconfig", h.kubeconfig(t, account)})
		if cli.Run(t.Context(), cli.Invocation{Args: args, Out: &out, Err: &out}) != 0 {
			hook.Status.Phase = corev1.PodFailed
		}
	}
	ok(t, h.objects.Status().Update(t.Context(), &hook))
	return out.String(), <-ended
}

func (h helm) everyObject(t *testing.T) {
	for name, values := range valuesFiles(t) {
		for _, o := range must(t, values).objects {
			if err := h.objects.Create(t.Context(), o.(client.Object), client.DryRunAll); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
}

func (h helm) podSecurity(t *testing.T, r rendered) {
	for _, level := range []string{"baseline", "restricted"} {
		labels := map[string]string{"pod-security.kubernetes.io/enforce": level}
		ok(t, h.objects.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: level, Labels: labels}}))
	}
	admit := func(level string, spec corev1.PodSpec) error {
		return h.create(t.Context(), h.admin, level, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "a"}, Spec: spec}, true)
	}
	supervisor := supervisors(t, r).Spec.Template.Spec
	wantError(t, admit("baseline", agents(t, r).Spec.Template.Spec), `violates PodSecurity "baseline`)
	wantError(t, admit("baseline", supervisor), "")
	wantError(t, admit("restricted", supervisor), `violates PodSecurity "restricted`)
	wantError(t, admit("restricted", named[*corev1.Pod](t, r.hooks, hookName).Spec), "")
	for _, name := range []string{relayName, fullname + "-controller"} {
		wantError(t, admit("restricted", named[*appsv1.Deployment](t, r.objects, name).Spec.Template.Spec), "")
	}
}

func hookRights(account string) []string {
	may := namespace + "/" + account + ": list "
	return []string{may + "pods in all namespaces", may + "workspaces.mounts.datalayer.io in all namespaces"}
}

func preDeleteHook(t *testing.T, r rendered) {
	if got := rights(t, r.hooks); !slices.Equal(got, hookRights(hookName)) {
		t.Errorf("it may %q", got)
	}
	for _, o := range r.hooks {
		a := o.(client.Object).GetAnnotations()
		if a["helm.sh/hook"] != "pre-delete" || !strings.Contains(a["helm.sh/hook-delete-policy"], "hook-succeeded,hook-failed") {
			t.Errorf("the %T has the annotations %v", o, a)
		}
	}
}

// newService renders against the cluster, as an upgrade does. Helm runs no later hook after an error.
func (h helm) newService(t *testing.T) {
	upgrade := action.NewUpgrade(h.configuration(t))
	upgrade.Namespace, upgrade.ResetThenReuseValues, upgrade.DryRunStrategy = namespace, true, action.DryRunServer
	release, err := upgrade.RunWithContext(t.Context(), "nm", the(t), merge(t, "services.agent.sandboxNamespace: "+runtimes))
	ok(t, err)
	r := decodeRelease(t, release.(*releasev1.Release))
	if hook := named[*rbacv1.RoleBinding](t, r.hooks, "agent-secrets").Annotations["helm.sh/hook"]; hook != "post-install,post-upgrade" {
		t.Errorf("the RoleBinding is the hook %q", hook)
	}
	for _, binding := range all[*rbacv1.RoleBinding](r.objects) {
		if binding.RoleRef.Name == "agent-secrets" {
			t.Errorf("%s binds the Role before the hooks", binding.Name)
		}
	}
}

func (h helm) secondRelease(t *testing.T) {
	const name, root = "{fullnameOverride: second, sharedVolume.claimName: homes}", "agent.root: /var/lib/second"
	for values, want := range map[string]string{
		"{}":                                    "already use agent.root",
		"{" + root + ", namespaces: [default]}": "already use pods.annotationPrefix",
	} {
		_, err := h.install(t, "second", false, name, values)
		wantError(t, err, want)
	}
	wantError(t, h.upgrade(t, "pods.annotationPrefix: example.org"), "pods.annotationPrefix cannot change")
	verdict(t, h.objects.Create(t.Context(), agents(t, must(t, name)), client.DryRunAll), "one-release")
	second, err := h.install(t, "second", false, name, root, `{namespaces: ["*"], pods.annotationPrefix: example.org}`)
	ok(t, err)
	if strings.Contains(second.text, "kind: CustomResourceDefinition") {
		t.Error("the second release has the first one's CRDs")
	}
	args := named[*corev1.Pod](t, second.hooks, "second-revoke-first").Spec.Containers[0].Args
	if got := rights(t, second.hooks); !slices.Equal(got, hookRights("second-revoke-first")) ||
		!slices.Equal(args, []string{"--annotation-prefix=example.org", "--all-namespaces"}) {
		t.Errorf("its hook has the arguments %q, and may %q", args, got)
	}
}

// kept returns the content of the objects that hold data, by their UIDs, and fails if one is being deleted.
func (h helm) kept(t *testing.T, r rendered) map[string]any {
	t.Helper()
	data := map[string]any{}
	for _, o := range r.objects {
		kind := o.GetObjectKind().GroupVersionKind()
		if !slices.Contains([]string{"CustomResourceDefinition", "PersistentVolumeClaim", "Secret"}, kind.Kind) {
			continue
		}
		var live unstructured.Unstructured
		live.SetGroupVersionKind(kind)
		ok(t, h.objects.Get(t.Context(), client.ObjectKeyFromObject(o.(client.Object)), &live))
		if live.GetDeletionTimestamp() != nil {
			t.Errorf("the %s %s is being deleted", kind.Kind, live.GetName())
		}
		data[string(live.GetUID())] = live.Object["data"]
	}
	return data
}

func (h helm) lifecycle(t *testing.T, r rendered) {
	secret, before := named[*corev1.Secret](t, r.objects, relayName).Data, h.kept(t, r)
	if len(before) != 9 || len(secret["key"]) < 16 || len(secret["token"]) < 16 || slices.Equal(secret["key"], secret["token"]) {
		t.Errorf("%d objects hold data, want seven CRDs, a claim and a Secret; the Secret has %q", len(before), secret)
	}
	removePod := h.runPod(t, runtimes, granted(adasHome, ""))
	wantError(t, h.upgrade(t, "agent.root: /other"), "would strand the mounts of 1 Pod(s)")
	wantError(t, h.upgrade(t, "agent.logLevel: debug"), "")
	output, err := h.uninstall(t)
	wantError(t, err, "revoke-first")
	if !strings.Contains(output, "still have mounts or copies, such as "+runtimes+"/sandbox") {
		t.Errorf("the hook printed %q", output)
	}
	ok(t, h.objects.Get(t.Context(), client.ObjectKeyFromObject(agents(t, r)), &appsv1.DaemonSet{}))
	// Helm leaves the release in the state "uninstalling", which a rollback to the same revision ends.
	wantError(t, h.upgrade(t, "{}"), "has no deployed releases")
	rollback := action.NewRollback(h.configuration(t))
	rollback.Version, rollback.WaitStrategy, rollback.ServerSideApply = 2, kube.HookOnlyStrategy, "auto"
	ok(t, rollback.Run("nm"))
	ok(t, h.upgrade(t, "{}"))

	removePod()
	_, err = h.uninstall(t)
	ok(t, err)
	_, err = h.install(t, "renamed", false, installed, generatedSecret, withWorkspaces)
	wantError(t, err, "invalid ownership metadata")
	renamed, err := h.install(t, "renamed", true, installed, generatedSecret, withWorkspaces)
	ok(t, err)
	if after := h.kept(t, renamed); !reflect.DeepEqual(after, before) {
		t.Errorf("%v became %v", before, after)
	}
}
