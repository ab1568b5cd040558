package system_test

import (
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/await"
)

func quantity(text string) *resource.Quantity { return new(resource.MustParse(text)) }

// createPolicy creates the policy that mountInNewPod uses.
func (w *bucketWorld) createPolicy() *v1alpha1.MountPolicy {
	p := &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: w.n.name}}
	p.Spec.Allow = []v1alpha1.Rule{{Empty: &v1alpha1.EmptySource{}}}
	must(w.t, w.api.Create(w.t.Context(), p))
	return p
}

// mountInNewPod replaces the world's Pod, which must have ended, its binding and its workspace.
func (w *bucketWorld) mountInNewPod(pod, workspace string, template v1alpha1.WorkspaceTemplate) {
	w.pod = w.n.run(pod)
	w.patch(&corev1.Pod{ObjectMeta: w.meta(pod)}, fmt.Sprintf(`{"metadata": {"labels": {%q: "true"}}}`, w.n.c.names.Label))
	w.workspace = &v1alpha1.Workspace{ObjectMeta: w.meta(workspace)}
	w.binding = w.bindTemplate(pod, "w", workspace, template)
}

func (w *bucketWorld) bindTemplate(name, target, workspace string, template v1alpha1.WorkspaceTemplate) *v1alpha1.MountBinding {
	binding := &v1alpha1.MountBinding{ObjectMeta: w.meta(name)}
	binding.Spec.Access = v1alpha1.Access{User: "ada", Policy: w.n.name}
	binding.Spec.Pods.Name = w.name
	binding.Spec.Mounts = []v1alpha1.Mount{{Target: target, Workspace: &v1alpha1.WorkspaceSource{Name: workspace, Template: &template}}}
	must(w.t, w.api.Create(w.t.Context(), binding))
	return binding
}

func (w *workspaceWorld) awaitMount() {
	w.t.Helper()
	w.awaitReady(w.binding, &w.binding.Status.Conditions, v1alpha1.ReasonMounted, "")
	w.awaitStatus("the writer", func(s v1alpha1.WorkspaceStatus) bool { return s.PodName == w.name })
}

// policyIsLowered lowers the size, the history's budget and the stored total below those of a mounted workspace.
func policyIsLowered(w *bucketWorld, p *v1alpha1.MountPolicy) {
	large := v1alpha1.WorkspaceTemplate{Size: quantity("32Mi"), History: v1alpha1.History{Budget: quantity("128Mi")}}
	w.mountInNewPod("before", "large", large)
	w.awaitMount()
	w.write("w/kept")
	w.save()
	saved := w.workspace.Status.Checkpoint.Number
	mountID := w.ids()["w"]
	w.patch(p, `{"spec": {"limits": {"stored": "16Mi"}, "allow": [{"empty": {}, "copyOnWrite": {"maxSize": "16Mi"}}]}}`)

	// New workspaces, forks and growth get the new limit.
	fork := v1alpha1.WorkspaceTemplate{Fork: &v1alpha1.ForkSource{Workspace: "large", Checkpoint: saved}}
	for name, template := range map[string]v1alpha1.WorkspaceTemplate{"new": large, "fork": fork} {
		refused := w.bindTemplate(name, name, name, template)
		w.awaitReady(refused, &refused.Status.Conditions, v1alpha1.ReasonPolicyDenied, "a size above 16Mi")
		must(w.t, w.api.Delete(w.t.Context(), refused))
	}
	w.resize("48Mi", "128Mi", v1alpha1.ReasonPolicyDenied, "a size above 16Mi")
	w.resize("32Mi", "256Mi", v1alpha1.ReasonPolicyDenied, "a history budget above 64Mi")
	w.resize("32Mi", "128Mi", v1alpha1.ReasonMounted, "")
	if w.ids()["w"] != mountID {
		w.t.Fatal("the workspace was unmounted")
	}
	w.write("w/rewound")
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"rewind": {"request": 1, "checkpoint": %d}}}`, saved))
	w.awaitStatus("the rewind", func(s v1alpha1.WorkspaceStatus) bool { return s.Rewind.Request == 1 })
	w.mustFind("w/rewound", false)
	w.end()

	// The same call continues the workspace, also if it changes another setting, and adopts its retained data.
	large.SaveIntervalSeconds = 600
	for _, pod := range []string{"resumed", "adopted"} {
		w.mountInNewPod(pod, "large", large)
		w.awaitMount()
		w.mustFind("w/kept", true)
		if size := w.copyAt("w").Size; size != large.Size.Value() {
			w.t.Errorf("the %s workspace has %d bytes", pod, size)
		}
		w.end()
		must(w.t, w.api.Delete(w.t.Context(), w.workspace))
		await.Until(w.t, "the retained data", func() bool {
			var retained v1alpha1.RetainedDataList
			must(w.t, w.api.List(w.t.Context(), &retained, client.InNamespace(w.n.namespace)))
			return len(retained.Items) > 0
		})
	}
}

// resize edits the workspace, and waits for the reason and the text of its condition Ready.
func (w *bucketWorld) resize(size, budget, reason, text string) {
	w.t.Helper()
	w.patch(w.workspace, fmt.Sprintf(`{"spec": {"size": %q, "history": {"budget": %q}}}`, size, budget))
	w.awaitReady(w.workspace, &w.workspace.Status.Conditions, reason, text)
}
