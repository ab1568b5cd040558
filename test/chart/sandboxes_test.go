package chart

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

const copied = "would be copied onto a running Pod"

// agentSandbox has the kinds of kubernetes-sigs/agent-sandbox that carry annotations onto
// Pods, as far as the API server is concerned.
func agentSandbox(t *testing.T, j *judge) {
	t.Helper()
	for group, kinds := range map[string][]string{"extensions.agents.x-k8s.io": {"SandboxClaim", "SandboxTemplate"}, "agents.x-k8s.io": {"Sandbox"}} {
		for _, kind := range kinds {
			singular, plural := resourceOf(kind)
			ok(t, j.post(t.Context(), "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", map[string]any{
				"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": map[string]any{"name": plural + "." + group},
				"spec": map[string]any{
					"group": group, "scope": "Namespaced", "names": map[string]any{"kind": kind, "singular": singular, "plural": plural},
					"versions": []any{map[string]any{"name": "v1beta1", "served": true, "storage": true, "schema": map[string]any{
						"openAPIV3Schema": map[string]any{"type": "object", "x-kubernetes-preserve-unknown-fields": true},
					}}},
				},
			}))
			j.waitForResource(t, "/apis/"+group+"/v1beta1/"+plural)
		}
	}
}

func resourceOf(kind string) (singular, plural string) {
	singular = map[string]string{"SandboxClaim": "sandboxclaim", "SandboxTemplate": "sandboxtemplate", "Sandbox": "sandbox"}[kind]
	if kind == "Sandbox" {
		return singular, "sandboxes"
	}
	return singular, singular + "s"
}

func (j *judge) post(ctx context.Context, path string, object map[string]any) error {
	return postAs(ctx, j.admin, path, object)
}

func postAs(ctx context.Context, who kubernetes.Interface, path string, object map[string]any) error {
	body, err := json.Marshal(object)
	if err != nil {
		return err
	}
	return who.CoreV1().RESTClient().Post().AbsPath(path).SetHeader("Content-Type", "application/json").Body(body).Do(ctx).Error()
}

func (j *judge) mergePatch(ctx context.Context, path string, object map[string]any) error {
	body, err := json.Marshal(object)
	if err != nil {
		return err
	}
	return j.admin.CoreV1().RESTClient().Patch("application/merge-patch+json").AbsPath(path).Body(body).Do(ctx).Error()
}

// The right to create a SandboxClaim must not allow mounts: agent-sandbox copies a claim's
// metadata onto the Pod.
func claimsGrantNothing(t *testing.T, j *judge) {
	number := 0
	create := func(ctx context.Context, kind string, spec map[string]any) (path string, err error) {
		group := "extensions.agents.x-k8s.io"
		if kind == "Sandbox" {
			group = "agents.x-k8s.io"
		}
		_, plural := resourceOf(kind)
		path = fmt.Sprintf("/apis/%s/v1beta1/namespaces/%s/%s", group, runtimes, plural)
		number++
		name := fmt.Sprint("one-", number)
		return path + "/" + name, j.post(ctx, path, map[string]any{"apiVersion": group + "/v1beta1", "kind": kind, "metadata": map[string]any{"name": name}, "spec": spec})
	}
	pod := func(field, key string) map[string]any {
		return map[string]any{"additionalPodMetadata": map[string]any{field: map[string]any{key: "x"}}}
	}
	template := func(field, key string) map[string]any {
		return map[string]any{"podTemplate": map[string]any{"metadata": map[string]any{field: map[string]any{key: "x"}}, "spec": map[string]any{}}}
	}
	for _, c := range []struct {
		what, kind string
		spec       map[string]any
		refusal    string
	}{
		{"a claim with a grant", "SandboxClaim", pod("annotations", names.Mounts), copied},
		{"a claim with a status", "SandboxClaim", pod("annotations", names.Ready), copied},
		{"a claim with charges", "SandboxClaim", pod("annotations", names.Charges), copied},
		{"a claim with snapshots", "SandboxClaim", pod("annotations", names.Snapshots), copied},
		{"a claim with discards", "SandboxClaim", pod("annotations", names.Discards), copied},
		{"a claim with holder problems", "SandboxClaim", pod("annotations", names.HolderProblems), copied},
		{"a claim with a save request", "SandboxClaim", pod("annotations", names.SaveRequests), copied},
		{"a template with a report on a workspace", "SandboxTemplate", template("annotations", names.WorkspaceReports), copied},
		{"a claim with the label", "SandboxClaim", pod("labels", names.Label), copied},
		{"a template with a grant", "SandboxTemplate", template("annotations", names.Mounts), copied},
		{"a sandbox with a grant", "Sandbox", template("annotations", names.Mounts), copied},
		{"a claim with other annotations", "SandboxClaim", pod("annotations", "example.com/team"), ""},
		{"a claim with nothing", "SandboxClaim", map[string]any{}, ""},
		{"a template with the label", "SandboxTemplate", template("labels", names.Label), ""},
	} {
		t.Run(c.what, func(t *testing.T) {
			path, err := create(t.Context(), c.kind, c.spec)
			verdict(t, err, c.refusal)
			if c.refusal == "" {
				verdict(t, j.mergePatch(t.Context(), path, map[string]any{"spec": pod("annotations", names.Mounts)}), copied)
			}
		})
	}
	t.Run("one that had it before can still be ended", func(t *testing.T) {
		j.apply(t, must(t, least, "admission: {sandboxes: {actions: [Audit]}}"))
		path, err := create(t.Context(), "SandboxClaim", pod("annotations", names.Mounts))
		ok(t, err)
		j.apply(t, must(t, least))
		verdict(t, j.mergePatch(t.Context(), path, map[string]any{"metadata": map[string]any{"finalizers": []any{}}}), "")
		verdict(t, j.mergePatch(t.Context(), path, map[string]any{"spec": map[string]any{"additionalPodMetadata": map[string]any{"annotations": map[string]any{names.Mounts: "another"}}}}), copied)
	})
}

// With the controller on, the right to create claims, to create Pods or to label one gives no access to
// another user's folder. The controller's own test covers labels that no policy guards.
func forgedLabelsGrantNoFolder(t *testing.T, j *judge) {
	const (
		person, claim = "example.org/person", "agents.x-k8s.io/claim-uid"
		mayNotSet     = "may not set the label"
		immutable     = "can be neither changed nor removed"
		tooEarly      = "only on a Pod that already has the gateway label"
		sandboxes     = "system:serviceaccount:agent-sandbox-system:agent-sandbox-controller"
	)
	j.apply(t, must(t, least, fmt.Sprintf("controller: {enabled: true, labels: {%s: [%q], %s: [%q]}}", person, operatorUser, claim, sandboxes),
		"admission: {grants: {writers: ["+operatorUser+"]}}"))
	mallory, operator := user{"mallory", nil, ""}, serviceAccount("ops", "operator", "")
	number := 0
	creates := func(change func(*corev1.Pod)) func(context.Context, kubernetes.Interface) error {
		return func(ctx context.Context, who kubernetes.Interface) error {
			p := gatewayPod()
			change(p)
			return j.create(ctx, who, runtimes, p, true)
		}
	}
	born := func(label string) func(context.Context, kubernetes.Interface) error {
		return creates(func(p *corev1.Pod) { p.Labels[label] = "ada" })
	}
	granted := creates(func(p *corev1.Pod) { p.Annotations = map[string]string{names.Mounts: "[]"} })
	patches := func(p patch) func(context.Context, kubernetes.Interface) error {
		of := gatewayPod()
		of.Labels["example.org/kept"] = "yes"
		made := j.put(t, runtimes, of, "")
		return func(ctx context.Context, who kubernetes.Interface) error { return j.patch(ctx, who, made, p) }
	}
	// patchesAdas patches a Pod that the operator has labelled as Ada's.
	patchesAdas := func(hasGatewayLabel bool, p patch) func(context.Context, kubernetes.Interface) error {
		return func(ctx context.Context, who kubernetes.Interface) error {
			of := gatewayPod()
			of.Name, of.GenerateName, of.Labels[person] = "", "ada-", "ada"
			if !hasGatewayLabel {
				delete(of.Labels, names.Label)
			}
			made, err := j.as(t, operator).CoreV1().Pods(runtimes).Create(ctx, of, metav1.CreateOptions{})
			ok(t, err)
			return j.patch(ctx, who, made, p)
		}
	}
	claims := func(field, key string) func(context.Context, kubernetes.Interface) error {
		return func(ctx context.Context, who kubernetes.Interface) error {
			number++
			return postAs(ctx, who, "/apis/extensions.agents.x-k8s.io/v1beta1/namespaces/"+runtimes+"/sandboxclaims", map[string]any{
				"apiVersion": "extensions.agents.x-k8s.io/v1beta1", "kind": "SandboxClaim", "metadata": map[string]any{"name": fmt.Sprint("whose-", number)},
				"spec": map[string]any{"additionalPodMetadata": map[string]any{field: map[string]any{key: "ada"}}},
			})
		}
	}
	relabelsClaim := func(value any) func(context.Context, kubernetes.Interface) error {
		return func(ctx context.Context, who kubernetes.Interface) error {
			ok(t, claims("labels", person)(ctx, j.as(t, operator)))
			body, err := json.Marshal(map[string]any{"spec": map[string]any{"additionalPodMetadata": map[string]any{"labels": map[string]any{person: value}}}})
			ok(t, err)
			return who.CoreV1().RESTClient().Patch(types.MergePatchType).
				AbsPath("/apis/extensions.agents.x-k8s.io/v1beta1/namespaces", runtimes, "sandboxclaims", fmt.Sprint("whose-", number)).Body(body).Do(ctx).Error()
		}
	}
	binds := func(ctx context.Context, who kubernetes.Interface) error {
		p := gatewayPod()
		p.Spec.NodeName = ""
		made := j.put(t, runtimes, p, "")
		return who.CoreV1().Pods(runtimes).Bind(ctx, &corev1.Binding{
			ObjectMeta: metav1.ObjectMeta{Name: made.Name, Labels: map[string]string{person: "ada"}}, Target: corev1.ObjectReference{Kind: "Node", Name: nodeOne},
		}, metav1.CreateOptions{})
	}
	for _, c := range []struct {
		what    string
		who     user
		does    func(context.Context, kubernetes.Interface) error
		refusal string
	}{
		{"a claim with a grant", mallory, claims("annotations", names.Mounts), copied},
		{"a claim with a person's label", mallory, claims("labels", person), "selects whose folders it gets"},
		{"a claim with another claim's label", mallory, claims("labels", claim), "selects whose folders it gets"},
		{"a claim with a label of its own", mallory, claims("labels", "example.org/team"), ""},
		{"a claim with a person's label, by who may set it", operator, claims("labels", person), ""},
		{"a Pod with a grant", mallory, granted, mayNotGrant},
		{"a Deployment's Pod with a grant", serviceAccount("kube-system", "replicaset-controller", ""), granted, mayNotGrant},
		{"the controller's Pod with a grant", serviceAccount(namespace, fullname+"-controller", ""), granted, ""},
		{"a Pod with a person's label", mallory, born(person), mayNotSet},
		{"a Pod with a claim's label", mallory, born(claim), mayNotSet},
		{"a Pod with a label of its own", mallory, born("example.org/team"), ""},
		{"a Pod with a person's label, by who may set it", operator, born(person), ""},
		{"who labels a Pod with a person's", mallory, patches(labels(person, "ada")), mayNotSet},
		{"who does so through the status", mallory, patches(labels(person, "ada").through("status")), mayNotSet},
		{"who does so as a companion", serviceAccount(runtimes, "datalayer-runtimes-sa", nodeOne), patches(labels(person, "ada")), mayNotSet},
		{"who does so by a Binding", mallory, binds, mayNotSet},
		{"who may set it does so by a Binding", operator, binds, tooEarly},
		{"who may set it labels a running Pod", operator, patches(labels(person, "ada")), ""},
		{"who may set it changes it", operator, patchesAdas(true, labels(person, "bob")), immutable},
		{"who may set it empties it", operator, patchesAdas(true, labels(person, "")), immutable},
		{"who may set it removes it", operator, patchesAdas(true, labels(person, nil)), immutable},
		{"who may set it removes it with the gateway's label", operator, patchesAdas(true, labels(person, nil, names.Label, nil)), immutable},
		{"an administrator changes it", user{}, patchesAdas(true, labels(person, "bob")), immutable},
		{"who may set it changes it on a claim", operator, relabelsClaim("bob"), immutable},
		{"a tenant removes it from a claim", mallory, relabelsClaim(nil), immutable},
		{"a tenant changes another label of that Pod", mallory, patchesAdas(true, labels("a", "b")), ""},
		{"a second hub's Pod, without the gateway's label", serviceAccount("hub-2", "hub", ""), creates(func(p *corev1.Pod) { p.Labels = map[string]string{person: "ada"} }), ""},
		{"such a Pod gets the gateway's label later", operator, patchesAdas(false, labels(names.Label, "true")), tooEarly},
		{"who labels a Pod with a claim's", mallory, patches(labels(claim, "1")), mayNotSet},
		{"who labels a Pod with another", mallory, patches(labels("example.org/kept", nil)), ""},
		{"who grants to a Pod", mallory, patches(annotations(names.Mounts, "[]")), mayNotGrant},
	} {
		t.Run(c.what, func(t *testing.T) { verdict(t, c.does(t.Context(), j.as(t, c.who)), c.refusal) })
	}
}

// The guard of the user labels is the same whatever else is turned off.
func TestNoValueWeakensTheGuardOfUserLabels(t *testing.T) {
	t.Parallel()
	const guarded = "controller: {enabled: true, labels: {example.org/person: [hub]}}"
	guards := func(r rendered) (all []any) {
		for _, name := range []string{fullname + "-labels", fullname + "-sandbox-labels"} {
			all = append(all, named[*admissionv1.ValidatingAdmissionPolicy](t, r.objects, name), named[*admissionv1.ValidatingAdmissionPolicyBinding](t, r.objects, name))
		}
		return all
	}
	want := guards(must(t, least, guarded))
	for _, values := range []string{
		"admission: {grants: {enabled: false}}", "admission: {grants: {actions: [Audit]}}",
		"admission: {sandboxes: {enabled: false}}", "admission: {sandboxes: {actions: [Warn]}}",
		"admission: {pods: {enabled: false}, agents: {enabled: false}}",
	} {
		if got := guards(must(t, least, guarded, values)); !reflect.DeepEqual(got, want) {
			t.Errorf("%s changes the guard", values)
		}
	}
	want[2].(*admissionv1.ValidatingAdmissionPolicy).Spec.MatchConditions[0].Expression = "!(false)"
	if got := guards(must(t, least, guarded, "controller: {enabled: false}")); !reflect.DeepEqual(got, want) {
		t.Error("without the controller, more changes than the exemption of its account")
	}
}
