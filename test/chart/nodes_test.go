package chart

import (
	"encoding/json"
	"slices"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

func TestTheRightToPatchNodesComesWithItsPolicy(t *testing.T) {
	t.Parallel()
	denies := func(b *admissionv1.ValidatingAdmissionPolicyBinding) bool {
		return b.Spec.PolicyName == fullname+"-workspaces-nodes" && slices.Contains(b.Spec.ValidationActions, admissionv1.Deny)
	}
	for values, want := range map[string]bool{
		"admission: {agents: {enabled: false}}":  true,
		"admission: {agents: {actions: [Warn]}}": true,
		"controller: {maxNodeProtection: 0h}":    false,
		"controller: {maxNodeProtection: 2d}":    true,
	} {
		r := must(t, least, withWorkspaces, values)
		mayPatch := allows(rulesOf(t, r, fullname+"-workspaces"), "patch", "nodes")
		isConfined := slices.ContainsFunc(all[*admissionv1.ValidatingAdmissionPolicyBinding](r.objects), denies)
		if mayPatch != want || isConfined != want {
			t.Errorf("%s: it may patch Nodes: %t; a policy confines that: %t", values, mayPatch, isConfined)
		}
	}
}

func workspaceControllersNodes(t *testing.T, j *judge) {
	const (
		key                       = "karpenter.sh/do-not-disrupt"
		claim                     = `{"added":["` + key + `"]}`
		onlyProtection, onlyAdded = "only the annotations that protect a Node", "remove one that it has added"
	)
	type existing = map[string]string
	record := names.Label + "-protection"
	metadata := func(field string, value any) fields { return fields{"metadata": fields{field: value}} }
	annotate := func(values fields) fields { return metadata("annotations", values) }
	nodes := j.withOwnRights(t, workspaceController()).CoreV1().Nodes()
	for name, c := range map[string]struct {
		before  existing
		patch   fields
		refusal string
	}{
		"protecting":                    {nil, annotate(fields{key: "true", record: claim}), ""},
		"removing its own":              {existing{key: "true", record: claim}, annotate(fields{key: nil, record: nil}), ""},
		"leaving an overridden one":     {existing{key: "false", record: claim}, annotate(fields{record: "{}"}), ""},
		"removing an overridden one":    {existing{key: "false", record: claim}, annotate(fields{key: nil, record: nil}), onlyAdded},
		"removing an administrator's":   {existing{key: "true"}, annotate(fields{key: nil}), onlyAdded},
		"changing an administrator's":   {existing{key: "true"}, annotate(fields{key: "false"}), onlyAdded},
		"claiming an administrator's":   {existing{key: "true"}, annotate(fields{record: claim}), onlyAdded},
		"claiming one in advance":       {nil, annotate(fields{record: claim}), onlyAdded},
		"another release's annotation":  {nil, annotate(fields{"example.org/node-mount-gateway-protection": "{}"}), onlyProtection},
		"removing any other annotation": {existing{"a": "b"}, annotate(fields{"a": nil}), onlyProtection},
		"a label":                       {nil, metadata("labels", fields{"a": "b"}), onlyProtection},
		"a finalizer":                   {nil, metadata("finalizers", []string{"example.org/a"}), onlyProtection},
		"an owner":                      {nil, metadata("ownerReferences", []fields{{"apiVersion": "v1", "kind": "Node", "name": "gone", "uid": "gone"}}), onlyProtection},
		"the name's prefix":             {nil, metadata("generateName", "other-"), onlyProtection},
		"a cordon":                      {nil, fields{"spec": fields{"unschedulable": true}}, onlyProtection},
		"a taint":                       {nil, fields{"spec": fields{"taints": []fields{{"key": "a", "effect": "NoExecute"}}}}, onlyProtection},
	} {
		t.Run(name, func(t *testing.T) {
			node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{GenerateName: "node-", Annotations: c.before}}
			node, err := j.admin.CoreV1().Nodes().Create(t.Context(), node, metav1.CreateOptions{})
			ok(t, err)
			body, err := json.Marshal(c.patch)
			ok(t, err)
			_, err = nodes.Patch(t.Context(), node.Name, types.MergePatchType, body, metav1.PatchOptions{})
			verdict(t, err, c.refusal)
		})
	}
}
