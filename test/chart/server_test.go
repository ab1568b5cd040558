package chart

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	nodev1 "k8s.io/api/node/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

var names = grant.NamesFor("")

const (
	nodeOne, nodeTwo = "node-1", "node-2"
	operatorUser     = "system:serviceaccount:ops:operator"
)

// judge is a real API server with the policies of the chart in force.
type judge struct {
	admin   kubernetes.Interface
	config  *rest.Config
	podList int
}

// unrestricted is a group that may use every verb on every resource. It lacks the verb "*",
// which would make its members cluster admins.
const unrestricted = "unrestricted"

// newJudge starts one. RBAC lets its users do everything: what is refused, the policies refuse.
func newJudge(t *testing.T, values ...string) *judge {
	t.Helper()
	j := startServer(t)
	verbs := []string{"get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"}
	j.bind(t, "", rbacv1.Subject{Kind: rbacv1.GroupKind, Name: unrestricted}, rbacv1.PolicyRule{APIGroups: []string{"*"}, Resources: []string{"*"}, Verbs: verbs})
	j.bind(t, "", rbacv1.Subject{Kind: rbacv1.GroupKind, Name: "cloud-admins"}, everything())
	// As in the reference, where the companion needs it.
	j.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.ServiceAccountKind, Namespace: runtimes, Name: "datalayer-runtimes-sa"}, rule("", "pods", "get", "patch", "delete"))
	j.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.ServiceAccountKind, Namespace: runtimes, Name: "mounter"}, rule("mounts.datalayer.io", "mountbindings", "create"))
	j.apply(t, must(t, append([]string{least}, values...)...))
	return j
}

// startServer starts an API server that has the namespaces and nothing of the chart.
func startServer(t *testing.T) *judge {
	t.Helper()
	server := apiserver.Start(t)
	j := &judge{config: server.Admin}
	j.admin = j.as(t, user{})
	for _, name := range []string{namespace, runtimes, "elsewhere"} {
		_, err := j.admin.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{})
		ok(t, err)
	}
	return j
}

func rule(group, resource string, verbs ...string) rbacv1.PolicyRule {
	return rbacv1.PolicyRule{APIGroups: []string{group}, Resources: []string{resource}, Verbs: verbs}
}

func everything() rbacv1.PolicyRule { return rule("*", "*", "*") }

// bind gives a subject rights in a namespace, or in all of them if that is "".
func (j *judge) bind(t *testing.T, namespace string, to rbacv1.Subject, rules ...rbacv1.PolicyRule) {
	t.Helper()
	ctx, api := t.Context(), j.admin.RbacV1()
	role, err := api.ClusterRoles().Create(ctx, &rbacv1.ClusterRole{ObjectMeta: metav1.ObjectMeta{GenerateName: "test-"}, Rules: rules}, metav1.CreateOptions{})
	ok(t, err)
	name, ref, subjects := metav1.ObjectMeta{Name: role.Name}, rbacv1.RoleRef{Kind: "ClusterRole", Name: role.Name}, []rbacv1.Subject{to}
	if namespace == "" {
		_, err = api.ClusterRoleBindings().Create(ctx, &rbacv1.ClusterRoleBinding{ObjectMeta: name, RoleRef: ref, Subjects: subjects}, metav1.CreateOptions{})
	} else {
		_, err = api.RoleBindings(namespace).Create(ctx, &rbacv1.RoleBinding{ObjectMeta: name, RoleRef: ref, Subjects: subjects}, metav1.CreateOptions{})
	}
	ok(t, err)
	apiserver.WaitForRBAC(t, j.admin)
}

func ok(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// apply creates the policies of a rendering, or puts them in the place of those
// before, and waits until each is in force.
func (j *judge) apply(t *testing.T, r rendered) {
	t.Helper()
	ctx, api := t.Context(), j.admin.AdmissionregistrationV1()
	for _, p := range all[*admissionv1.ValidatingAdmissionPolicy](r.objects) {
		_ = api.ValidatingAdmissionPolicies().Delete(ctx, p.Name, metav1.DeleteOptions{})
		_, err := api.ValidatingAdmissionPolicies().Create(ctx, p, metav1.CreateOptions{})
		ok(t, err)
	}
	for _, b := range all[*admissionv1.ValidatingAdmissionPolicyBinding](r.objects) {
		_ = api.ValidatingAdmissionPolicyBindings().Delete(ctx, b.Name, metav1.DeleteOptions{})
		_, err := api.ValidatingAdmissionPolicyBindings().Create(ctx, b, metav1.CreateOptions{})
		ok(t, err)
	}
	apiserver.WaitForAdmissionPolicies(t, j.admin)
}

// waitForResource waits until the collection of a new CustomResourceDefinition is served.
func (j *judge) waitForResource(t *testing.T, path string) {
	t.Helper()
	await.NoError(t, path, func() error {
		return j.admin.CoreV1().RESTClient().Get().AbsPath(path).Do(t.Context()).Error()
	})
}

// isPolicy reports whether a request was refused by a policy and nothing else.
func isPolicy(err error) bool {
	return err != nil && strings.Contains(err.Error(), "ValidatingAdmissionPolicy") && !strings.Contains(err.Error(), "resulted in error")
}

// user is the sender of a request; the zero value is the administrator.
type user struct {
	name   string
	groups []string
	node   string // the node of a token that is bound to a Pod
}

func (u user) String() string {
	if u.name == "" {
		return "an administrator"
	}
	if u.node != "" {
		return u.name + " on " + u.node
	}
	return u.name
}

func serviceAccount(namespace, name, node string) user {
	return user{"system:serviceaccount:" + namespace + ":" + name, []string{"system:serviceaccounts", "system:serviceaccounts:" + namespace}, node}
}

// as is a client of a user whom RBAC does not restrict.
func (j *judge) as(t testing.TB, u user) kubernetes.Interface {
	t.Helper()
	u.groups = append([]string{unrestricted}, u.groups...)
	return j.withOwnRights(t, u)
}

// withOwnRights is a client of a user who has only the rights that were bound to it.
func (j *judge) withOwnRights(t testing.TB, u user) kubernetes.Interface {
	t.Helper()
	c, err := kubernetes.NewForConfig(j.configOf(u))
	ok(t, err)
	return c
}

func (j *judge) configOf(u user) *rest.Config {
	cfg := rest.CopyConfig(j.config)
	cfg.QPS, cfg.WarningHandler = -1, rest.NoWarnings{}
	if u.name != "" {
		cfg.Impersonate = rest.ImpersonationConfig{UserName: u.name, Groups: append([]string{"system:authenticated"}, u.groups...)}
		if u.node != "" {
			cfg.Impersonate.Extra = map[string][]string{"authentication.kubernetes.io/node-name": {u.node}}
		}
	}
	return cfg
}

// kubeconfig writes a file for a user who has only the rights that were bound to it.
func (j *judge) kubeconfig(t *testing.T, u user) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "kubeconfig")
	ok(t, clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:  map[string]*clientcmdapi.Cluster{"c": {Server: j.config.Host, CertificateAuthorityData: j.config.CAData}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{"c": {ClientCertificateData: j.config.CertData, ClientKeyData: j.config.KeyData, Impersonate: u.name}},
		Contexts:  map[string]*clientcmdapi.Context{"c": {Cluster: "c", AuthInfo: "c"}}, CurrentContext: "c",
	}, file))
	return file
}

// warnings collects those of a client's responses.
type warnings []string

func (w *warnings) HandleWarningHeader(_ int, _, text string) { *w = append(*w, text) }

// admit asks whether the administrator could create a Pod, and returns the API server's warnings.
func (j *judge) admit(ctx context.Context, p *corev1.Pod) (string, error) {
	var got warnings
	cfg := j.configOf(user{})
	cfg.WarningHandler = &got
	c, err := kubernetes.NewForConfig(cfg)
	if err == nil {
		err = j.create(ctx, c, runtimes, p, true)
	}
	return strings.Join(slices.DeleteFunc(got, func(text string) bool { return !strings.Contains(text, "ValidatingAdmissionPolicy") }), "\n"), err
}

func (j *judge) create(ctx context.Context, client kubernetes.Interface, namespace string, p *corev1.Pod, dry bool) error {
	opts := metav1.CreateOptions{}
	if dry {
		opts.DryRun = []string{metav1.DryRunAll}
	}
	_, err := client.CoreV1().Pods(namespace).Create(ctx, p, opts)
	return err
}

// put creates a Pod in a way that the policies allow: an administrator writes the grants,
// and the agent writes the status.
func (j *judge) put(t *testing.T, namespace string, p *corev1.Pod, status string) *corev1.Pod {
	t.Helper()
	j.podList++
	p.Name = fmt.Sprintf("pod-%d", j.podList)
	made, err := j.admin.CoreV1().Pods(namespace).Create(t.Context(), p, metav1.CreateOptions{})
	ok(t, err)
	if status != "" {
		ok(t, j.patch(t.Context(), j.as(t, agentOn(p.Spec.NodeName)), made, annotations(names.Ready, status)))
	}
	return made
}

func agentOn(node string) user { return serviceAccount(namespace, fullname, node) }

// pod returns a Pod without grants.
func pod(name string) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec: corev1.PodSpec{
			NodeName:   nodeOne,
			Containers: []corev1.Container{{Name: "main", Image: "sandbox"}},
		},
	}
}

// gatewayPod is a pooled Pod as the reference describes it, with a seccomp profile added.
func gatewayPod() *corev1.Pod {
	p := pod("sandbox")
	p.Labels = map[string]string{names.Label: "true"}
	p.Spec = corev1.PodSpec{
		NodeName:                     nodeOne,
		ServiceAccountName:           "datalayer-runtimes-sa",
		AutomountServiceAccountToken: ptr.To(false),
		SecurityContext:              &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
		InitContainers: []corev1.Container{{
			Name: "block-cloud-metadata", Image: "route",
			SecurityContext: &corev1.SecurityContext{Privileged: ptr.To(true)},
		}},
		Containers: []corev1.Container{{
			Name: "runtime", Image: "sandbox",
			VolumeMounts: []corev1.VolumeMount{{
				Name: "node-mount-gateway", MountPath: "/mnt/datalayer",
				MountPropagation: ptr.To(corev1.MountPropagationHostToContainer),
			}},
		}, {
			Name: "companion", Image: "companion",
			VolumeMounts: []corev1.VolumeMount{{Name: "token", MountPath: "/var/run/secrets/companion", ReadOnly: true}},
		}},
		Volumes: []corev1.Volume{{
			Name: "node-mount-gateway",
			VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{
				Medium: corev1.StorageMediumMemory, SizeLimit: ptr.To(resource.MustParse("1Mi")),
			}},
		}, {
			Name: "token",
			VolumeSource: corev1.VolumeSource{Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{
				ServiceAccountToken: &corev1.ServiceAccountTokenProjection{Path: "token"},
			}}}},
		}},
	}
	return p
}

// verdict wants a request refused with the text, or allowed where it is "".
func verdict(t *testing.T, err error, refusal string) {
	t.Helper()
	switch {
	case refusal == "" && err != nil:
		t.Errorf("it is refused: %v", err)
	case refusal != "" && err == nil:
		t.Errorf("it is allowed; want it refused with %q", refusal)
	case refusal != "" && (!isPolicy(err) || !strings.Contains(err.Error(), refusal)):
		t.Errorf("it is refused with %q; want %q by a policy", err, refusal)
	case refusal != "" && !apierrors.IsForbidden(err) && !apierrors.IsInvalid(err):
		t.Errorf("refused with a %T: %v", err, err)
	}
}

func runtimeClasses(t *testing.T, j *judge, classes ...string) {
	t.Helper()
	for _, name := range classes {
		_, err := j.admin.NodeV1().RuntimeClasses().Create(t.Context(), &nodev1.RuntimeClass{ObjectMeta: metav1.ObjectMeta{Name: name}, Handler: "runc"}, metav1.CreateOptions{})
		ok(t, err)
		await.NoError(t, "the runtime class "+name, func() error {
			p := pod("sentinel")
			p.Spec.RuntimeClassName = &name
			return j.create(t.Context(), j.admin, "elsewhere", p, true)
		})
	}
}
