package verifytest

import (
	"context"
	"errors"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/utils/ptr"
)

// Install creates the healthy cluster in an API server: two nodes, "one" and "two", with an agent
// each, one sandbox, and the RBAC of a release. No controllers run, so it also writes the status of
// the objects.
func Install(ctx context.Context, api kubernetes.Interface) error {
	for _, ns := range []string{AgentNamespace, OperatorNamespace, RuntimesNamespace} {
		if _, err := api.CoreV1().Namespaces().Create(ctx, new(Namespace(ns)), metav1.CreateOptions{}); err != nil {
			return err
		}
	}
	return errors.Join(createAgents(ctx, api), createOperator(ctx, api), createClaim(ctx, api), createRBAC(ctx, api), createAdmissionPolicy(ctx, api), createPods(ctx, api))
}

func createAdmissionPolicy(ctx context.Context, api kubernetes.Interface) error {
	policy := GrantsPolicy()
	_, err := api.AdmissionregistrationV1().ValidatingAdmissionPolicies().Create(ctx, &policy, metav1.CreateOptions{})
	_, bindingErr := api.AdmissionregistrationV1().ValidatingAdmissionPolicyBindings().Create(ctx, &admissionv1.ValidatingAdmissionPolicyBinding{
		ObjectMeta: policy.ObjectMeta,
		Spec:       admissionv1.ValidatingAdmissionPolicyBindingSpec{PolicyName: policy.Name, ValidationActions: []admissionv1.ValidationAction{admissionv1.Deny}},
	}, metav1.CreateOptions{})
	return errors.Join(err, bindingErr)
}

func createAgents(ctx context.Context, api kubernetes.Interface) error {
	ds := AgentDaemonSet()
	status := ds.Status
	created, err := api.AppsV1().DaemonSets(ds.Namespace).Create(ctx, &ds, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	created.Status, created.Status.ObservedGeneration = status, created.Generation
	if _, err := api.AppsV1().DaemonSets(ds.Namespace).UpdateStatus(ctx, created, metav1.UpdateOptions{}); err != nil {
		return err
	}
	for _, name := range []string{"one", "two"} {
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: ds.Namespace, Name: "agent-" + name, Labels: AgentLabels()}, Spec: ds.Spec.Template.Spec}
		p.Spec.NodeName = name
		status := corev1.PodStatus{Phase: corev1.PodRunning, Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}}
		if err := createPod(ctx, api, p, status); err != nil {
			return err
		}
	}
	return nil
}

// createPod creates a Pod and sets its status.
func createPod(ctx context.Context, api kubernetes.Interface, p *corev1.Pod, status corev1.PodStatus) error {
	created, err := api.CoreV1().Pods(p.Namespace).Create(ctx, p, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	created.Status = status
	_, err = api.CoreV1().Pods(p.Namespace).UpdateStatus(ctx, created, metav1.UpdateOptions{})
	return err
}

// createPods creates the sandbox, a finished sandbox, and an unrelated Pod.
func createPods(ctx context.Context, api kubernetes.Interface) error {
	running, done := Sandbox(), Sandbox()
	done.Name = "done"
	other := corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: RuntimesNamespace, Name: "other"}, Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "x", Image: "x"}}}}
	return errors.Join(
		createPod(ctx, api, &running, corev1.PodStatus{Phase: corev1.PodRunning}),
		createPod(ctx, api, &done, corev1.PodStatus{Phase: corev1.PodSucceeded}),
		createPod(ctx, api, &other, corev1.PodStatus{Phase: corev1.PodRunning}))
}

func createOperator(ctx context.Context, api kubernetes.Interface) error {
	op := OperatorDeployment()
	_, err := api.AppsV1().Deployments(op.Namespace).Create(ctx, &op, metav1.CreateOptions{})
	return err
}

func createClaim(ctx context.Context, api kubernetes.Interface) error {
	claims := api.CoreV1().PersistentVolumeClaims(AgentNamespace)
	created, err := claims.Create(ctx, &corev1.PersistentVolumeClaim{
		ObjectMeta: metav1.ObjectMeta{Name: "datalayer-shared-fs"},
		Spec: corev1.PersistentVolumeClaimSpec{
			AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany},
			Resources:   corev1.VolumeResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}},
		},
	}, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	created.Status.Phase = corev1.ClaimBound
	_, err = claims.UpdateStatus(ctx, created, metav1.UpdateOptions{})
	return err
}

// createRBAC creates the runtimes' account, and the roles of the agents and the runtimes.
func createRBAC(ctx context.Context, api kubernetes.Interface) error {
	_, err := api.CoreV1().ServiceAccounts(RuntimesNamespace).Create(ctx, &corev1.ServiceAccount{
		ObjectMeta: metav1.ObjectMeta{Name: RuntimeAccount().Name}, AutomountServiceAccountToken: ptr.To(false),
	}, metav1.CreateOptions{})
	return errors.Join(err,
		Allow(ctx, api, "agent", AgentAccount().Namespace, AgentAccount().Name, "pods", "get", "list", "watch", "patch"),
		Allow(ctx, api, "runtime", RuntimeAccount().Namespace, RuntimeAccount().Name, "pods", "get", "patch", "delete"))
}

// Allow creates a Role and a RoleBinding, both named role, that give a service account verbs on a
// resource in the runtimes' namespace.
func Allow(ctx context.Context, api kubernetes.Interface, role, namespace, account, resource string, verbs ...string) error {
	meta := metav1.ObjectMeta{Name: role, Namespace: RuntimesNamespace}
	rules := []rbacv1.PolicyRule{{APIGroups: []string{""}, Resources: []string{resource}, Verbs: verbs}}
	if _, err := api.RbacV1().Roles(RuntimesNamespace).Create(ctx, &rbacv1.Role{ObjectMeta: meta, Rules: rules}, metav1.CreateOptions{}); err != nil {
		return err
	}
	_, err := api.RbacV1().RoleBindings(RuntimesNamespace).Create(ctx, &rbacv1.RoleBinding{
		ObjectMeta: meta, RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "Role", Name: role},
		Subjects: []rbacv1.Subject{{Kind: rbacv1.ServiceAccountKind, Namespace: namespace, Name: account}},
	}, metav1.CreateOptions{})
	return err
}
