package chart

import (
	"encoding/json"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// exportAuthors checks that a MountExport proves who asks, and that others cannot redirect or keep it.
func exportAuthors(t *testing.T, o collection) {
	ada := member("ada")
	verdict(t, o.tryCreate(t, member("cy"), o.spec("", "cy", nil)), "") // who has no Pod
	verdict(t, o.tryCreate(t, ada, o.spec("", "bob", nil)), falseAuthor)
	verdict(t, o.tryCreate(t, ada, o.spec("", "", fields{"user": "bob"})), needsAuthor)
	verdict(t, o.tryCreate(t, user{name: "ada"}, o.spec("", "ada", nil)), mayNotUse)
	verdict(t, o.tryCreate(t, user{name: "hub"}, o.spec("", "ada", nil)), falseAuthor)
	o.add(t, ada, "adas", o.spec("", "ada", nil))
	o.add(t, user{name: "hub"}, "hubs", o.spec("", "", fields{"policy": "hub", "user": "ada"}))
	ownership(t, o)
	exportRedirects(t, o)
}

// exportRedirects checks that the workspace controller's token cannot make a reader send an export's token elsewhere.
func exportRedirects(t *testing.T, o collection) {
	api := o.api(t, workspaceController())
	stored, err := api.Get().AbsPath(mountsAPI, "namespaces", o.namespace, o.resource, "adas").DoRaw(t.Context())
	ok(t, err)
	var export fields
	ok(t, json.Unmarshal(stored, &export))
	for service, refusal := range map[string]string{
		namespace + "/" + fullname + "-workspaces": "",
		runtimes + "/thief":                        "only its own Service",
	} {
		export["status"] = fields{"service": service}
		verdict(t, o.dryRun(t, api.Put(), "adas/status", export), refusal)
	}
}

func TestThePortOfExportsAdmitsNoPodOfAServedNamespace(t *testing.T) {
	t.Parallel()
	peers := func(values string) []networkingv1.NetworkPolicyPeer {
		r := must(t, least, withWorkspaces, values)
		return named[*networkingv1.NetworkPolicy](t, r.objects, fullname+"-workspaces-exports").Spec.Ingress[0].From
	}
	for _, values := range []string{"{}", `{namespaces: ["*"]}`} {
		admits := func(namespace string) bool {
			pod := corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{corev1.LabelMetadataName: namespace}}}
			from := peers(values)
			return len(from) == 0 || slices.ContainsFunc(from, func(p networkingv1.NetworkPolicyPeer) bool { return selects(t, p.NamespaceSelector, pod) })
		}
		admitsNodes := slices.ContainsFunc(peers(values), func(p networkingv1.NetworkPolicyPeer) bool { return p.IPBlock != nil })
		if admits(runtimes) || !admits(metav1.NamespaceSystem) || !admitsNodes {
			t.Errorf("%s: the peers are %+v", values, peers(values))
		}
	}
	if from := peers("networkPolicy.exportsFrom: [{ipBlock: {cidr: 10.0.0.0/28}}]"); len(from) != 1 || from[0].IPBlock.CIDR != "10.0.0.0/28" {
		t.Errorf("with exportsFrom, the peers are %+v", from)
	}
}
