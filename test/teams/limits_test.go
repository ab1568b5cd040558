package teams_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

func isDeniedFor(err error, text string) bool {
	return isDenied(err) && strings.Contains(err.Error(), text)
}

func objectSizes(t *testing.T, c *cluster) {
	p, padding := c.pod(t, "red", "ada"), strings.Repeat("x", 40_000)
	for name, pad := range map[string]func(*v1alpha1.MountBinding){
		"an annotation": func(o *v1alpha1.MountBinding) { o.Annotations = map[string]string{"a": padding} },
		"labels": func(o *v1alpha1.MountBinding) {
			o.Labels = map[string]string{}
			for i := range 1000 {
				o.Labels[fmt.Sprint("label-", i)] = padding[:63]
			}
		},
		"an owner": func(o *v1alpha1.MountBinding) {
			o.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: padding, UID: "1"}}
		},
		"managed fields": func(o *v1alpha1.MountBinding) {
			o.ManagedFields = []metav1.ManagedFieldsEntry{{
				Manager: "m", Operation: "Update", APIVersion: v1alpha1.GroupVersion.String(), FieldsType: "FieldsV1", FieldsV1: metav1.NewFieldsV1(`{"f:` + padding + `": {}}`),
			}}
		},
		"groups": func(o *v1alpha1.MountBinding) { o.Spec.Author.Groups = slices.Repeat([]string{"red"}, 256) },
		"mounts": func(o *v1alpha1.MountBinding) {
			for i := range 31 {
				o.Spec.Mounts = append(o.Spec.Mounts, home(strings.Repeat("long/", 200), fmt.Sprint(i)))
			}
		},
	} {
		o := request(ada(), "researchers", p, files("teams/red"))
		must(t, c.as(t, ada()).Create(t.Context(), o))
		pad(o)
		before := request(ada(), "researchers", p, files("teams/red"))
		before.Name, before.UID, before.ResourceVersion, before.Status = o.Name, o.UID, o.ResourceVersion, o.Status
		if err := c.as(t, ada()).Patch(t.Context(), o, client.MergeFrom(before), client.DryRunAll); !isDeniedFor(err, "too large") {
			t.Errorf("padding with %s: %.300v", name, err)
		}
	}
	selecting := request(hub(), "hub", p, files("teams/red"))
	selecting.Spec.Pods = v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"a": strings.Repeat(padding, 20)}}}
	if err := c.as(t, hub()).Create(t.Context(), selecting); !isDeniedFor(err, "too large") {
		t.Errorf("a service's large selector: %.300v", err)
	}

	full := request(ada(), "researchers", p)
	full.APIVersion, full.Kind, full.Name, full.GenerateName = v1alpha1.GroupVersion.String(), "MountBinding", "applied", ""
	for i := range 32 {
		full.Spec.Mounts = append(full.Spec.Mounts, home("teams/red/"+padding[:100], fmt.Sprint("target-", i)))
	}
	text, err := yaml.Marshal(full)
	must(t, err)
	c.shell(t, `cat >o.yaml; for flag in --server-side=false --server-side; do kubectl apply --validate=false --as ada --as-group red $flag -f o.yaml; done`, string(text))
}

func (c *cluster) limit(t *testing.T, policy, limits string) {
	t.Helper()
	c.patch(t, &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: policy}}, `{"spec": {"limits": `+limits+`}}`)
}

func objectCounts(t *testing.T, c *cluster) {
	p, api := c.pod(t, "red", "ada"), c.as(t, ada())
	try := func(u user, policy string) error {
		return c.as(t, u).Create(t.Context(), request(u, policy, c.pod(t, "red", strings.Replace(u.name, hub().name, "ada", 1)), files("a")), client.DryRunAll)
	}
	c.limit(t, "researchers", `{"objects": 2, "stored": "1Gi"}`)
	defer c.limit(t, "researchers", "null")
	must(t, c.as(t, hub()).Create(t.Context(), request(hub(), "hub", p, home("home/users/ada", "home"))))
	binding := request(ada(), "researchers", p, files("teams/red"))
	snapshot := &v1alpha1.MountSnapshot{
		ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "counted"},
		Spec:       v1alpha1.MountSnapshotSpec{Access: request(ada(), "red-tools", p).Spec.Access, Workspace: &v1alpha1.WorkspaceRef{Name: "w"}},
	}
	must(t, api.Create(t.Context(), binding))
	must(t, api.Create(t.Context(), snapshot))
	await.Until(t, "Ada's limit", func() bool {
		return isDeniedFor(try(ada(), "researchers"), "ada uses 2 of the 2 that limits.objects of the MountPolicy researchers allows")
	})
	must(t, try(ada(), "red-tools"))
	must(t, try(bob(), "researchers"))
	must(t, try(hub(), "hub"))
	must(t, api.Patch(t.Context(), binding, mergePatch(`{"spec": {"mounts": []}}`)))
	c.run(t, ada(), 0, "can-i", "POLICY MAX-OBJECTS MAX-NODE-DISK MAX-HOLDERS MAX-STORED", "researchers 2 160Gi 8 1Gi", "red-tools 100")

	must(t, api.Delete(t.Context(), snapshot))
	await.Until(t, "room for Ada", func() bool { return try(ada(), "researchers") == nil })
	must(t, api.Delete(t.Context(), binding))
}

func bridgeSecrets(t *testing.T, c *cluster) {
	create := func(u user, token string, options ...client.CreateOption) error {
		return c.as(t, u).Create(t.Context(), &corev1.Secret{StringData: map[string]string{"mount-token": token}, ObjectMeta: metav1.ObjectMeta{
			Namespace: "red", GenerateName: "bridge-", OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: u.name, UID: types.UID(u.name)}},
			Labels: map[string]string{v1alpha1.BridgeLabel: "true"}, Annotations: map[string]string{v1alpha1.AuthorAnnotation: u.name},
		}}, options...)
	}
	if err := create(bob(), strings.Repeat("x", 20_000)); !isDeniedFor(err, "too large") {
		t.Errorf("a large Secret: %v", err)
	}
	for range v1alpha1.MaxBridgeSecrets {
		must(t, create(bob(), "token"))
	}
	await.Until(t, "Bob's limit", func() bool { return isDeniedFor(create(bob(), "token", client.DryRunAll), "bob has 32 Secrets") })
	must(t, create(ada(), "token", client.DryRunAll))
	must(t, c.as(t, bob()).Create(t.Context(), request(bob(), "researchers", c.pod(t, "red", "bob"), files("a")), client.DryRunAll))
	must(t, c.admin.DeleteAllOf(t.Context(), &corev1.Secret{}, client.InNamespace("red"), client.HasLabels{v1alpha1.BridgeLabel}))
}

// defaultLimits uses a policy that sets no limits.
func (f *fleet) defaultLimits(t *testing.T) {
	greedy := v1alpha1.Access{User: "greedy"}
	huge := newWorkspace("red", "huge", greedy)
	huge.Spec.Size = new(resource.MustParse("200Gi"))
	must(t, f.admin.Create(t.Context(), huge))
	f.awaitObject(t, "the limit on stored bytes", huge, func() bool { return strings.Contains(huge.ReadyCondition().Message, "of the 1Ti that limits.stored") })
	o := f.bind(t, "huge", greedy, scratch("", "81Gi"))
	f.awaitObject(t, "the limit on node disk", o, func() bool {
		return strings.Contains(fmt.Sprint(o.Status.Conditions), "of the 160Gi that limits.nodeDisk")
	})

	create := func(who v1alpha1.Access, options ...client.CreateOption) error {
		return f.admin.Create(t.Context(), &v1alpha1.MountBinding{
			ObjectMeta: metav1.ObjectMeta{Namespace: "red", GenerateName: "many-"},
			Spec:       v1alpha1.MountBindingSpec{Access: who, Pods: v1alpha1.PodSelector{Name: "absent"}, Mounts: o.Spec.Mounts},
		}, options...)
	}
	for range 98 {
		must(t, create(greedy))
	}
	await.Until(t, "the limit on objects", func() bool { return isDeniedFor(create(greedy, client.DryRunAll), "greedy uses 100 of the 100") })
	must(t, create(v1alpha1.Access{User: "modest"}, client.DryRunAll))
	must(t, f.admin.DeleteAllOf(t.Context(), &v1alpha1.MountBinding{}, client.InNamespace("red")))
	must(t, f.admin.Delete(t.Context(), huge))
}
