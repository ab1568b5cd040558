package chart

import (
	"context"
	"fmt"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/internal/contract/secret"
)

const onlyOwnAnnotations = "may change only its own annotations"

// stolenTokens tries what the RBAC rules of both controllers allow, and they do not need.
func stolenTokens(t *testing.T, j *judge) {
	t.Run("Pods", func(t *testing.T) { controllersPods(t, j) })
	t.Run("Secrets", func(t *testing.T) { controllersSecrets(t, j) })
	t.Run("Leases", func(t *testing.T) { workspaceControllersLeases(t, j) })
	t.Run("Nodes", func(t *testing.T) { workspaceControllersNodes(t, j) })
	for name, refusal := range map[string]string{"default": "", "researchers": "only the MountPolicy default"} {
		verdict(t, postAs(t.Context(), j.withOwnRights(t, controllerAccount()), mountsAPI+"/mountpolicies", fields{
			"apiVersion": mountsGroup + "/v1alpha1", "kind": "MountPolicy", "metadata": fields{"name": name}, "spec": fields{"namespaceSelector": fields{}},
		}), refusal)
	}
}

func controllerAccount() user { return serviceAccount(namespace, fullname+"-controller", "") }

func controllersPods(t *testing.T, j *judge) {
	api, p := j.withOwnRights(t, controllerAccount()), j.put(t, runtimes, gatewayPod(), "{}")
	for _, key := range []string{names.Mounts, names.Discards, names.Snapshots, names.Charges, names.HolderProblems, datalayer.AttachmentsAnnotation} {
		verdict(t, dryPatch(t.Context(), api, p.Name, fmt.Sprintf(`{"metadata":{"annotations":{%q:"[]",%q:null}}}`, key, names.Ready)), "")
	}
	for _, patch := range []string{
		`{"spec":{"containers":[{"name":"runtime","image":"other"}]}}`,
		`{"spec":{"initContainers":[{"name":"block-cloud-metadata","image":"other"}]}}`,
		`{"spec":{"activeDeadlineSeconds":1}}`,
		`{"metadata":{"labels":{"a":"b"}}}`,
		`{"metadata":{"labels":null}}`,
		`{"metadata":{"annotations":{"a":"b"}}}`,
		`{"metadata":{"finalizers":["example.org/a"]}}`,
		`{"metadata":{"ownerReferences":[{"apiVersion":"v1","kind":"Pod","name":"gone","uid":"gone"}]}}`,
	} {
		verdict(t, dryPatch(t.Context(), api, p.Name, patch), onlyOwnAnnotations)
	}
	// The labels and the other annotation stand for what a mutating webhook does to a revocation.
	const revocation = `{"metadata":{"annotations":{%q:null,"a":"b"},"labels":%s}}`
	granted := gatewayPod()
	granted.Annotations = map[string]string{names.Mounts: "[]"}
	p = j.put(t, runtimes, granted, "{}")
	verdict(t, dryPatch(t.Context(), api, p.Name, fmt.Sprintf(revocation, names.Mounts, `{"a":"b"}`)), "")
	verdict(t, dryPatch(t.Context(), api, p.Name, fmt.Sprintf(revocation, names.Mounts, "null")), onlyOwnAnnotations)
}

func controllersSecrets(t *testing.T, j *judge) {
	const refusal, uid = "only its own Secrets", "01234567-89ab-cdef-0123-456789abcdef"
	ctx, secrets := t.Context(), j.withOwnRights(t, controllerAccount()).CoreV1().Secrets(runtimes)
	own := func() *corev1.Secret {
		return &corev1.Secret{ObjectMeta: metav1.ObjectMeta{
			Name: secret.CopyName(uid, "keys"), OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: "a", UID: uid}},
		}}
	}
	for name, c := range map[string]struct {
		change  func(*corev1.Secret)
		refusal string
	}{
		"a copy":        {func(*corev1.Secret) {}, ""},
		"a session":     {func(s *corev1.Secret) { s.Name = "session-" + uid + "-0" }, ""},
		"another name":  {func(s *corev1.Secret) { s.Name = "registry" }, refusal},
		"another type":  {func(s *corev1.Secret) { s.Type = "helm.sh/release.v1" }, refusal},
		"no owner":      {func(s *corev1.Secret) { s.OwnerReferences = nil }, refusal},
		"a label":       {func(s *corev1.Secret) { s.Labels = map[string]string{"a": "b"} }, refusal},
		"an annotation": {func(s *corev1.Secret) { s.Annotations = map[string]string{"a": "b"} }, refusal},
		"an account's token": {func(s *corev1.Secret) {
			s.Type, s.Annotations = corev1.SecretTypeServiceAccountToken, map[string]string{corev1.ServiceAccountNameKey: "default"}
		}, refusal},
	} {
		s := own()
		c.change(s)
		_, err := secrets.Create(ctx, s, metav1.CreateOptions{DryRun: dryRun()})
		t.Run(name, func(t *testing.T) { verdict(t, err, c.refusal) })
	}
	bridge := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "bridge-unused", Labels: map[string]string{mountsGroup + "/bridge": "true"}}}
	_, err := j.admin.CoreV1().Secrets(runtimes).Create(ctx, bridge, metav1.CreateOptions{})
	ok(t, err)
	verdict(t, secrets.Delete(ctx, bridge.Name, metav1.DeleteOptions{}), "")
	// What a tenant does to a Secret of the controller must not block its deletion.
	for name, refusal := range map[string]string{own().Name: "", "registry": refusal, "copy-of-keys": refusal} {
		s := own()
		s.Name, s.Labels, s.OwnerReferences = name, map[string]string{"a": "b"}, nil
		_, err := j.admin.CoreV1().Secrets(runtimes).Create(ctx, s, metav1.CreateOptions{})
		ok(t, err)
		s.OwnerReferences = own().OwnerReferences
		_, err = secrets.Update(ctx, s, metav1.UpdateOptions{DryRun: dryRun()})
		verdict(t, err, refusal)
		verdict(t, secrets.Delete(ctx, name, metav1.DeleteOptions{DryRun: dryRun()}), refusal)
	}
}

func workspaceControllersLeases(t *testing.T, j *judge) {
	const refusal = "only the Lease of its own election"
	leases := j.withOwnRights(t, serviceAccount(namespace, fullname+"-workspaces", "")).CoordinationV1().Leases(namespace)
	create := func(ctx context.Context, meta metav1.ObjectMeta) error {
		_, err := leases.Create(ctx, &coordinationv1.Lease{ObjectMeta: meta}, metav1.CreateOptions{DryRun: dryRun()})
		return err
	}
	frozen := metav1.ObjectMeta{Name: fullname + "-workspaces", Labels: map[string]string{mountsGroup + "/frozen-pod": "true"}}
	verdict(t, create(t.Context(), metav1.ObjectMeta{Name: "another"}), refusal)
	verdict(t, create(t.Context(), frozen), refusal)
	own, err := leases.Create(t.Context(), &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: frozen.Name}}, metav1.CreateOptions{})
	ok(t, err)
	own.Labels = frozen.Labels
	_, err = leases.Update(t.Context(), own, metav1.UpdateOptions{DryRun: dryRun()})
	verdict(t, err, refusal)
}
