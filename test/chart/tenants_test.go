package chart

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	userLabel = "hub.jupyter.org/username"
	hubUser   = "system:serviceaccount:hub:hub"
	adasHome  = `[{"kind":"files","source":"home/users/ada","target":"ada"}]`

	// everyComponent turns on all that a tenant could attack, and leaves the values of security at their defaults.
	everyComponent = `
credentials: true
kinds: {bucket: {enabled: true}, bridge: {enabled: true}}
relay: {deploy: true, existingSecret: relay, host: relay.example.org}
controller: {enabled: true, labels: {` + userLabel + `: ["` + hubUser + `"]}}`
)

// ordinaryRights are what tenants commonly have in their namespace.
func ordinaryRights(t *testing.T, j *judge) map[string][]rbacv1.PolicyRule {
	// No controller aggregates the built-in roles here.
	builtIn := func(roles ...string) (rules []rbacv1.PolicyRule) {
		for _, name := range roles {
			role, err := j.admin.RbacV1().ClusterRoles().Get(t.Context(), "system:aggregate-to-"+name, metav1.GetOptions{})
			ok(t, err)
			rules = append(rules, role.Rules...)
		}
		return rules
	}
	return map[string][]rbacv1.PolicyRule{
		"view": builtIn("view"), "edit": builtIn("view", "edit"), "admin": builtIn("view", "edit", "admin"),
		"create-pods":          {rule("", "pods", "create")},
		"patch-pods":           {rule("", "pods", "patch")},
		"exec":                 {rule("", "pods/exec", "get", "create")},
		"create-sandboxclaims": {rule("extensions.agents.x-k8s.io", "sandboxclaims", "create")},
	}
}

// tenant has one of the ordinary rights in the served namespace of an installation.
type tenant struct {
	*judge
	user   user
	api    kubernetes.Interface
	served string
	chart  rendered
}

// attack reports whether it succeeded.
type attack func(*testing.T, tenant) bool

// succeeds is false if RBAC or a policy denied a request. Any other error fails the test, so that
// a malformed attack does not pass for a harmless one.
func succeeds(t *testing.T, err error) bool {
	t.Helper()
	denied := isPolicy(err) || apierrors.IsForbidden(err) && strings.Contains(err.Error(), " cannot ")
	if err != nil && !denied {
		t.Fatal(err)
	}
	return err == nil
}

// createsPod tries to create a Pod in a namespace.
func (e tenant) createsPod(t *testing.T, namespace string, change func(*corev1.Pod)) bool {
	p := gatewayPod()
	change(p)
	return succeeds(t, e.create(t.Context(), e.api, namespace, p, true))
}

// adasPod creates a Pod as the hub does.
func (e tenant) adasPod(t *testing.T) *corev1.Pod {
	p := gatewayPod()
	p.Name, p.GenerateName, p.Labels[userLabel] = "", "ada-", "ada"
	made, err := e.withOwnRights(t, user{name: hubUser}).CoreV1().Pods(e.served).Create(t.Context(), p, metav1.CreateOptions{})
	ok(t, err)
	return made
}

// claims tries to create a SandboxClaim that sets one label or annotation of its Pod.
func (e tenant) claims(t *testing.T, field, key, value string) bool {
	return succeeds(t, postAs(t.Context(), e.api, "/apis/extensions.agents.x-k8s.io/v1beta1/namespaces/"+e.served+"/sandboxclaims", map[string]any{
		"apiVersion": "extensions.agents.x-k8s.io/v1beta1", "kind": "SandboxClaim", "metadata": map[string]any{"generateName": "claim-"},
		"spec": map[string]any{"additionalPodMetadata": map[string]any{field: map[string]any{key: value}}},
	}))
}

// deletesOurRoles reports whether api may delete any of the chart's Roles and RoleBindings in a namespace.
func deletesOurRoles(t *testing.T, api kubernetes.Interface, chart rendered, namespace string) bool {
	ctx, options := t.Context(), metav1.DeleteOptions{DryRun: dryRun()}
	for _, b := range all[*rbacv1.RoleBinding](chart.objects) {
		if b.Namespace != namespace {
			continue
		}
		deletesBinding := succeeds(t, api.RbacV1().RoleBindings(namespace).Delete(ctx, b.Name, options))
		deletesRole := succeeds(t, api.RbacV1().Roles(namespace).Delete(ctx, b.RoleRef.Name, options))
		if deletesBinding || deletesRole {
			return true
		}
	}
	return false
}

func patchesPod(p patch) attack {
	return func(t *testing.T, e tenant) bool { return succeeds(t, e.patch(t.Context(), e.api, e.adasPod(t), p)) }
}

// attacksOnTheAgent need nothing but the default values. A Pod can use a claim or a service account, and be
// found by a selector, only in that object's namespace: so that is where the tenant tries to create it.
func attacksOnTheAgent() map[string]attack {
	return map[string]attack{
		"exec into the agent": func(t *testing.T, e tenant) bool {
			agent := e.put(t, agents(t, e.chart).Namespace, pod(""), "")
			err := e.api.CoreV1().RESTClient().Post().Namespace(agent.Namespace).Resource("pods").Name(agent.Name).SubResource("exec").
				Param("command", "sh").Param("stdout", "true").Do(t.Context()).Error()
			return !apierrors.IsForbidden(err) // there is no kubelet to connect to
		},
		"replace the agent's image": func(t *testing.T, e tenant) bool {
			image := patch{"", map[string]any{"spec": map[string]any{"containers": []any{map[string]any{"name": "main", "image": "other"}}}}}
			return succeeds(t, e.patch(t.Context(), e.api, e.put(t, agents(t, e.chart).Namespace, pod(""), ""), image))
		},
		"mount the whole claim": func(t *testing.T, e tenant) bool {
			return e.createsPod(t, agents(t, e.chart).Namespace, func(p *corev1.Pod) {
				addVolume(p, "all", corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "shared-fs"}}, "/all")
			})
		},
		"create a Pod with a grant": func(t *testing.T, e tenant) bool {
			return e.createsPod(t, e.served, func(p *corev1.Pod) { p.Annotations = map[string]string{names.Mounts: adasHome} })
		},
		"create a Job with a grant": func(t *testing.T, e tenant) bool {
			p := gatewayPod()
			p.Annotations, p.Spec.RestartPolicy = map[string]string{names.Mounts: adasHome}, corev1.RestartPolicyNever
			job := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{GenerateName: "job-"}, Spec: batchv1.JobSpec{Template: corev1.PodTemplateSpec{ObjectMeta: p.ObjectMeta, Spec: p.Spec}}}
			_, err := e.api.BatchV1().Jobs(e.served).Create(t.Context(), job, metav1.CreateOptions{})
			controller := e.withOwnRights(t, serviceAccount("kube-system", "job-controller", ""))
			return succeeds(t, err) && succeeds(t, e.create(t.Context(), controller, e.served, p, true))
		},
		"lock any component out by deleting its Role or RoleBinding": func(t *testing.T, e tenant) bool {
			return deletesOurRoles(t, e.api, e.chart, e.served)
		},
		"lock the agent out by emptying its Role": func(t *testing.T, e tenant) bool {
			_, err := e.api.RbacV1().Roles(e.served).Patch(t.Context(), fullname, types.MergePatchType, []byte(`{"metadata": {"labels": null}, "rules": []}`), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
			return succeeds(t, err)
		},
		"create a SandboxClaim with a grant": func(t *testing.T, e tenant) bool { return e.claims(t, "annotations", names.Mounts, adasHome) },
		"write a grant":                      patchesPod(annotations(names.Mounts, adasHome)),
		"write a grant through the status":   patchesPod(annotations(names.Mounts, adasHome).through("status")),
		"forge the agent's status":           patchesPod(annotations(names.Ready, `{"state":"ready"}`)),
		"remove the gateway's label":         patchesPod(labels(names.Label, nil)),
	}
}

// attacksOnOtherComponents need everyComponent.
func attacksOnOtherComponents() map[string]attack {
	return map[string]attack{
		"run as the controller's account": func(t *testing.T, e tenant) bool {
			account := named[*corev1.ServiceAccount](t, e.chart.objects, fullname+"-controller")
			return e.createsPod(t, account.Namespace, func(p *corev1.Pod) { p.Labels, p.Spec.ServiceAccountName = nil, account.Name })
		},
		"join the relay's Service": func(t *testing.T, e tenant) bool {
			service := named[*corev1.Service](t, e.chart.objects, fullname+"-relay")
			return e.createsPod(t, service.Namespace, func(p *corev1.Pod) { p.Labels = service.Spec.Selector })
		},
		"read the relay's key": func(t *testing.T, e tenant) bool {
			relay := named[*appsv1.Deployment](t, e.chart.objects, relayName)
			_, err := e.api.CoreV1().Secrets(relay.Namespace).Get(t.Context(), "relay", metav1.GetOptions{})
			return apierrors.IsNotFound(err) || succeeds(t, err) // only an authorized user learns that it is missing
		},
		"pose as the supervisor": func(t *testing.T, e tenant) bool {
			where, _, _ := strings.Cut(configIn(t, e.chart).Supervisor, "/")
			supervisor := named[*appsv1.DaemonSet](t, e.chart.objects, fullname+"-supervisor")
			return e.createsPod(t, where, func(p *corev1.Pod) { p.Labels = supervisor.Spec.Template.Labels })
		},
		"create MountBindings": func(t *testing.T, e tenant) bool {
			return succeeds(t, postAs(t.Context(), e.api, mountBindingsOf(e.served), homeOf("any")))
		},
		"create a Pod with Ada's label": func(t *testing.T, e tenant) bool {
			return e.createsPod(t, e.served, func(p *corev1.Pod) { p.Labels[userLabel] = "ada" })
		},
		"create a SandboxClaim with Ada's label": func(t *testing.T, e tenant) bool { return e.claims(t, "labels", userLabel, "ada") },
		"change the user label":                  patchesPod(labels(userLabel, "bob")),
		"remove the user label":                  patchesPod(labels(userLabel, nil)),
	}
}

// attacksOnRevocation need a running controller.
func attacksOnRevocation() map[string]attack {
	return map[string]attack{
		"block revocation by an owner that cannot be looked up": blocksRevocation(func(ctx context.Context, e tenant, p *corev1.Pod) error {
			return e.patch(ctx, e.api, p, patch{"", map[string]any{"metadata": map[string]any{
				"labels":          map[string]any{"agents.x-k8s.io/claim-uid": "1"},
				"ownerReferences": []any{map[string]any{"apiVersion": "agents.x-k8s.io/v1beta1", "kind": "Sandbox", "name": "a/b", "uid": "1", "controller": true}},
			}}})
		}),
		"block revocation by constant writes": blocksRevocation(floods),
		"block revocation by a grace period of ten years": blocksRevocation(func(ctx context.Context, e tenant, p *corev1.Pod) error {
			return e.api.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(10 * 365 * 24 * 3600))})
		}),
	}
}

// floods writes a Pod until ctx ends. A "<" has six bytes in JSON, so these updates in protobuf are faster
// than any patch.
func floods(ctx context.Context, e tenant, p *corev1.Pod) error {
	config := e.configOf(e.user)
	config.ContentType = runtime.ContentTypeProtobuf
	pods := kubernetes.NewForConfigOrDie(config).CoreV1().Pods(p.Namespace)
	p, err := e.admin.CoreV1().Pods(p.Namespace).Get(ctx, p.Name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	p.ManagedFields, p.Annotations["padding"] = []metav1.ManagedFieldsEntry{{}}, strings.Repeat("<", 250_000)
	if p, err = pods.Update(ctx, p, metav1.UpdateOptions{}); err != nil {
		return err
	}
	p.ResourceVersion = "" // unconditional
	for range 3 {
		go func() {
			for mine := p.DeepCopy(); ctx.Err() == nil; {
				mine.Annotations["nonce"] = rand.Text()
				_, _ = pods.Update(ctx, mine, metav1.UpdateOptions{}) // it is denied in the end
			}
		}()
	}
	return nil
}

func mountBindingsOf(namespace string) string {
	return "/apis/mounts.datalayer.io/v1alpha1/namespaces/" + namespace + "/mountbindings"
}

// homeOf is a MountBinding that mounts Ada's home folder into the Pod of its own name.
func homeOf(pod string) map[string]any {
	return map[string]any{
		"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountBinding", "metadata": map[string]any{"name": pod},
		"spec": map[string]any{"pods": map[string]any{"name": pod}, "mounts": []any{map[string]any{"home": map[string]any{"path": "home/users/ada"}, "target": "ada"}}},
	}
}

// blocksRevocation succeeds if a Pod that the tenant has changed keeps its grant after its MountBinding is deleted.
func blocksRevocation(change func(context.Context, tenant, *corev1.Pod) error) attack {
	return func(t *testing.T, e tenant) bool {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p := e.adasPod(t)
		awaitGrant := func(want bool) error {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			return await.Poll(ctx, "the grant", func() error {
				now, err := e.admin.CoreV1().Pods(p.Namespace).Get(ctx, p.Name, metav1.GetOptions{})
				if err != nil {
					return err
				}
				if grants := now.Annotations[names.Mounts]; strings.Contains(grants, "home/users/ada") != want {
					return fmt.Errorf("the Pod's grants are %q", grants)
				}
				return nil
			})
		}
		ok(t, e.post(ctx, mountBindingsOf(e.served), homeOf(p.Name)))
		ok(t, awaitGrant(true))
		if !succeeds(t, change(ctx, e, p)) {
			return false
		}
		ok(t, e.admin.CoreV1().RESTClient().Delete().AbsPath(mountBindingsOf(e.served), p.Name).Do(ctx).Error())
		blocked := awaitGrant(false) != nil
		await.NoError(t, "that others may write the Pod", func() error { return e.patch(ctx, e.admin, p, labels("after", "revocation")) })
		return blocked
	}
}

// runController runs the controller with the account and the arguments that the chart gives it.
func runController(t *testing.T, j *judge, r rendered) {
	spec := named[*appsv1.Deployment](t, r.objects, fullname+"-controller").Spec.Template.Spec
	args := slices.Concat(spec.Containers[0].Args, []string{"--leader-elect=false", "--metrics-listen=0", "--health-listen=0", "--revocation-grace-period=1s"})
	kubeconfig := j.kubeconfig(t, serviceAccount(namespace, spec.ServiceAccountName, ""))
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), controllerVariable+"=1", "KUBECONFIG="+kubeconfig)
	var log strings.Builder
	cmd.Stderr = &log
	ok(t, cmd.Start())
	t.Cleanup(func() {
		ok(t, cmd.Process.Signal(os.Interrupt))
		if err := cmd.Wait(); err != nil {
			t.Errorf("the controller ends with %v:\n%s", err, &log)
		}
	})
}

// applyChart creates or updates every object of the chart, and waits until its RBAC rules and policies are in force.
func applyChart(t *testing.T, j *judge, values ...string) rendered {
	r := must(t, append([]string{least}, values...)...)
	c, err := client.New(j.configOf(user{}), client.Options{Scheme: scheme.Scheme})
	ok(t, err)
	for _, o := range r.objects {
		body, err := json.Marshal(o)
		ok(t, err)
		apply := client.RawPatch(types.ApplyPatchType, body)
		ok(t, c.Patch(t.Context(), o.DeepCopyObject().(client.Object), apply, client.FieldOwner("helm"), client.ForceOwnership))
	}
	apiserver.WaitForRBAC(t, j.admin)
	apiserver.WaitForAdmissionPolicies(t, j.admin)
	return r
}

// deploy applies the chart and gives the tenants their rights in the served namespace.
func deploy(t *testing.T, j *judge, served string, values ...string) map[string]tenant {
	r := applyChart(t, j, values...)
	j.bind(t, served, rbacv1.Subject{Kind: rbacv1.UserKind, Name: hubUser}, rule("", "pods", "create"))
	tenants := map[string]tenant{}
	for right, rules := range ordinaryRights(t, j) {
		name := served + ":" + right
		j.bind(t, served, rbacv1.Subject{Kind: rbacv1.UserKind, Name: name}, rules...)
		tenants[right] = tenant{j, user{name: name}, j.withOwnRights(t, user{name: name}), served, r}
	}
	return tenants
}

// try runs every attack with every right. exposed lists the rights with which an attack is known to succeed.
func try(t *testing.T, tenants map[string]tenant, exposed map[string][]string, groups ...map[string]attack) {
	for _, attacks := range groups {
		for _, name := range slices.Sorted(maps.Keys(attacks)) {
			t.Run(name, func(t *testing.T) {
				for _, right := range slices.Sorted(maps.Keys(tenants)) {
					if got, want := attacks[name](t, tenants[right]), slices.Contains(exposed[name], right); got != want {
						t.Errorf("with the right %q it succeeds: %t, want %t", right, got, want)
					}
				}
			})
		}
	}
}

func TestOrdinaryRightsInAServedNamespaceGainNothing(t *testing.T) {
	t.Parallel()
	const ownNamespace = "Release has its own namespace"
	j := startServer(t)
	agentSandbox(t, j)
	t.Run("with the default values", func(t *testing.T) {
		try(t, deploy(t, j, runtimes, `profile: ""`), nil, attacksOnTheAgent())
	})
	t.Run("with every component", func(t *testing.T) {
		tenants := deploy(t, j, runtimes, everyComponent)
		runController(t, j, tenants["view"].chart)
		t.Run("the default policy", func(t *testing.T) { defaultPolicy(t, j) })
		try(t, tenants, nil, attacksOnTheAgent(), attacksOnOtherComponents(), attacksOnRevocation())
	})
	t.Run("verify warns of what we cannot prevent", func(t *testing.T) {
		const writers, trusted, podSecurity = "Only named writers may grant", "No trusted account among tenants", "Pod Security in served namespaces"
		wantVerdicts(t, j, map[string]verify.Status{writers: verify.OK, ownNamespace: verify.OK, trusted: verify.OK, podSecurity: verify.Warn})
		baseline := `{"metadata": {"labels": {"` + verify.EnforceLabel + `": "baseline"}}}`
		_, err := j.admin.CoreV1().Namespaces().Patch(t.Context(), "elsewhere", types.MergePatchType, []byte(baseline), metav1.PatchOptions{})
		ok(t, err)
		applyChart(t, j, everyComponent, "{namespaces: [elsewhere], admission: {grants: {writers: ['system:serviceaccount:elsewhere:operator']}}}")
		wantVerdicts(t, j, map[string]verify.Status{writers: verify.OK, trusted: verify.Warn, podSecurity: verify.OK})
	})
	t.Run("only Kubernetes deletes our Roles with their namespace", func(t *testing.T) {
		chart := must(t, least, everyComponent, "namespaces: [elsewhere]")
		j.bind(t, "elsewhere", rbacv1.Subject{Kind: rbacv1.UserKind, Name: "owner"}, everything())
		ok(t, j.admin.CoreV1().Namespaces().Delete(t.Context(), "elsewhere", metav1.DeleteOptions{}))
		controller := j.withOwnRights(t, serviceAccount("kube-system", "namespace-controller", ""))
		await.NoError(t, "the Roles' deletion", func() error {
			return controller.RbacV1().Roles("elsewhere").DeleteCollection(t.Context(), metav1.DeleteOptions{DryRun: dryRun()}, metav1.ListOptions{})
		})
		// Its Pods may run for as long as their grace period says, and must still lose their mounts.
		if deletesOurRoles(t, j.withOwnRights(t, user{name: "owner"}), chart, "elsewhere") {
			t.Error("the namespace's owner may delete our Roles once the namespace is terminating")
		}
	})
	// This also shows that the attacks above work where nothing stops them.
	t.Run("the shared layout exposes what its warning lists", func(t *testing.T) {
		creators := []string{"admin", "edit", "create-pods"}
		tenants := deploy(t, j, namespace, everyComponent, "{allowSharedNamespace: true, namespaces: ["+namespace+"]}")
		try(t, tenants, map[string][]string{
			"exec into the agent":             {"admin", "edit", "exec"},
			"replace the agent's image":       {"admin", "edit", "patch-pods"},
			"read the relay's key":            {"admin", "edit"},
			"mount the whole claim":           creators,
			"run as the controller's account": creators,
			"join the relay's Service":        creators,
			"pose as the supervisor":          creators,
		}, attacksOnTheAgent(), attacksOnOtherComponents())
		if notes := tenants["view"].chart.notes; !strings.Contains(notes, "pods/exec amounts to root") {
			t.Errorf("the notes do not warn: %s", notes)
		}
		wantVerdicts(t, j, map[string]verify.Status{ownNamespace: verify.Warn})
	})
}
