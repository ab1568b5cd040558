package chart

import (
	"errors"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/await"
)

// wantVerdicts runs verify, and compares the verdicts of some checks.
func wantVerdicts(t *testing.T, j *judge, want map[string]verify.Status) {
	t.Helper()
	silent := &agentclienttest.Fake{}
	silent.AddFailing(nodeOne, errors.ErrUnsupported) // there is no kubelet to run a command
	facts := verify.Gather(t.Context(), verify.Cluster{API: j.admin, Agents: silent, Settings: verify.Settings{AgentNamespace: namespace}})
	results := verify.Evaluate(facts)
	for check, status := range want {
		got := slices.DeleteFunc(slices.Clone(results), func(r verify.Result) bool { return r.Check != check })
		if len(got) != 1 || got[0].Status != status {
			t.Errorf("%s: got %+v, want %s", check, got, status)
		}
	}
}

// The subtests run in order, on a release with the values of the JupyterHub guide.
//
//soak:only operations
func TestVerifyWarnsOnlyOfWhatATenantCanDo(t *testing.T) {
	t.Parallel()
	const predates, trusted, podSecurity = "No grant predates admission", "No trusted account among tenants", "Pod Security in served namespaces"
	j := startServer(t)
	pods := j.admin.CoreV1().Pods(runtimes)
	withGrant := func(name string) *corev1.Pod {
		p := gatewayPod()
		p.Name, p.Annotations = name, map[string]string{names.Mounts: `{"mounts": [{"source": "home/users/ada", "target": "ada"}]}`}
		return p
	}
	_, err := pods.Create(t.Context(), withGrant("planted"), metav1.CreateOptions{})
	ok(t, err)
	applyChart(t, j, "{profile: jupyterhub, controller: {labels: {node-mounts/home: ['system:serviceaccount:"+runtimes+":hub']}}}")
	j.bind(t, runtimes, rbacv1.Subject{Kind: rbacv1.ServiceAccountKind, Namespace: runtimes, Name: "hub"}, rule("", "pods", "create"))
	wantBoth := func(t *testing.T, status verify.Status) {
		t.Helper()
		wantVerdicts(t, j, map[string]verify.Status{trusted: status, podSecurity: status})
	}

	t.Run("a grant from before the installation is a warning, and a later one is not", func(t *testing.T) {
		wantVerdicts(t, j, map[string]verify.Status{predates: verify.Warn})
		ok(t, pods.Delete(t.Context(), "planted", *metav1.NewDeleteOptions(0)))
		j.awaitNextSecond(t)
		_, err := pods.Create(t.Context(), withGrant("later"), metav1.CreateOptions{})
		ok(t, err)
		wantVerdicts(t, j, map[string]verify.Status{predates: verify.OK})
	})
	t.Run("a hub's namespace has no warning once it is labelled", func(t *testing.T) {
		wantBoth(t, verify.Warn)
		label := `{"metadata": {"labels": {"` + verify.AdminsOnlyLabel + `": "true"}}}`
		_, err := j.admin.CoreV1().Namespaces().Patch(t.Context(), runtimes, types.MergePatchType, []byte(label), metav1.PatchOptions{})
		ok(t, err)
		j.bind(t, "elsewhere", rbacv1.Subject{Kind: rbacv1.UserKind, Name: "ada"}, everything())
		wantBoth(t, verify.OK)
	})
	t.Run("the label does not hide a tenant", func(t *testing.T) {
		bindings := j.admin.RbacV1().RoleBindings(runtimes)
		for _, tenant := range []rbacv1.Subject{
			{Kind: rbacv1.UserKind, Name: "ada"},
			{Kind: rbacv1.GroupKind, Name: "system:authenticated"},
			{Kind: rbacv1.ServiceAccountKind, Name: "default"},
		} {
			_, err := bindings.Create(t.Context(), &rbacv1.RoleBinding{
				ObjectMeta: metav1.ObjectMeta{Name: "tenant"},
				RoleRef:    rbacv1.RoleRef{Kind: "ClusterRole", Name: "edit"}, Subjects: []rbacv1.Subject{tenant},
			}, metav1.CreateOptions{})
			ok(t, err)
			wantBoth(t, verify.Warn)
			ok(t, bindings.Delete(t.Context(), "tenant", metav1.DeleteOptions{}))
		}
		wantBoth(t, verify.OK)
		j.bind(t, "", rbacv1.Subject{Kind: rbacv1.GroupKind, Name: "developers"}, rule("", "pods", "create"))
		wantBoth(t, verify.Warn)
	})
}

// awaitNextSecond waits until a new object gets a later creation time than all existing ones.
func (j *judge) awaitNextSecond(t *testing.T) {
	t.Helper()
	start := metav1.Now().Rfc3339Copy()
	await.NoError(t, "a later creation time", func() error {
		p, err := j.admin.CoreV1().Pods("elsewhere").Create(t.Context(), pod("clock"), metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		if err == nil && !p.CreationTimestamp.After(start.Time) {
			return errors.New("it is still the same second")
		}
		return err
	})
}
