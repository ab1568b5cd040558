package sandboxes

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// errImpossible means that an event cannot happen in the present state.
var errImpossible = errors.New("impossible")

// apply makes an event happen. NAME is that of a sandbox, unless the line says otherwise.
//
//	create NAME [WORKSPACE...] [idle|env|volumes...]  the last workspace is the workdir; "tmp-" starts a temporary one
//	wake, renew, suspend NAME; end NAME [PurgeCreated]  a client's writes; the idle timeout is 5m, the lifetime 1h
//	warm NODE...            the pool gets a Pod on each
//	adopt NAME              the claim gets the Pod that it names, or else the oldest, or else a cold one
//	report NAME REASON      the claim is not ready
//	mount NAME [REASON]     the node mounts everything, or fails to
//	run NAME                adopt, and mount
//	copy NAME               another binding mounts a plain copy into the Pod
//	lose NAME               the Pod's node is lost
//	release WORKSPACE       the final save is stored, or the takeover
//	take-over WORKSPACE; delete-workspace WORKSPACE; confirm-abandon WORKSPACE
//	delete-claim NAME; forge NAME [owned]
//	refuse [REASON]         the check before a claim has this result
//	wait DURATION; restart; settle
//	meanwhile EVENT         happens between the next reconcile's reads and its write of the status
//	outage; crash           fails that write; crash also restarts the controller
func (w *world) apply(line string) error {
	words := append(strings.Fields(line), "", "")
	event, name, argument := words[0], words[1], words[2]
	switch event {
	case "create":
		return w.create(name, words[2:len(words)-2])
	case "wake", "renew", "suspend", "end":
		return w.request(event, name, argument)
	case "warm":
		for _, node := range words[1 : len(words)-2] {
			w.serial++
			w.warm = append(w.warm, WarmPod{fmt.Sprintf("warm-%d-of-%s", w.serial, node), node, time.Unix(int64(w.serial), 0)})
		}
	case "run":
		return cmp.Or(w.apply("adopt "+name), w.apply("settle"), w.apply("mount "+name))
	case "adopt", "report", "delete-claim":
		return w.changeClaim(event, name, argument)
	case "mount", "copy", "lose":
		return w.changePod(event, name, argument)
	case "release", "take-over", "delete-workspace", "confirm-abandon":
		return w.changeWorkspace(event, name)
	case "forge":
		return w.forge(name, argument == "owned")
	case "refuse":
		w.objection = v1alpha1.SandboxFailure{Reason: name}
	case "wait":
		d, err := time.ParseDuration(name)
		meanwhile := w.meanwhile // is meant for the reconcile that the time causes
		w.meanwhile = nil
		w.settle()
		w.meanwhile = meanwhile
		w.wait(d)
		return err
	case "restart":
		w.restart()
	case "settle":
		w.settle()
	case "meanwhile":
		w.meanwhile = func() error { return w.apply(strings.TrimPrefix(line, event)) }
	case "outage":
		w.meanwhile = func() error { return errInjected }
	case "crash":
		w.meanwhile = func() error { return errors.Join(w.apply("restart"), errInjected) }
	default:
		return errors.New("unknown event")
	}
	return nil
}

func (w *world) create(name string, words []string) error {
	if w.sandbox(name) != nil {
		return errImpossible
	}
	spec := &v1alpha1.SandboxSpec{Pool: "pool"}
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountBindingSpec{Sandbox: spec}}
	for _, word := range words {
		switch word {
		case "idle":
			spec.IdleTimeoutSeconds = 300
		case "env":
			spec.Env = []v1alpha1.SandboxVariable{{Name: "A"}}
		case "volumes":
			spec.VolumeClaimTemplates = "[{}]"
		default:
			spec.Workdir = word
			o.Spec.Mounts = append(o.Spec.Mounts, v1alpha1.Mount{Target: word, Workspace: &v1alpha1.WorkspaceSource{Name: word}})
		}
	}
	spec.WakeRequest, spec.AwakeUntil = 1, w.renewed(spec)
	w.must(w.api.Create(w.Context(), o))
	for _, m := range o.Spec.Mounts {
		workspace := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: m.Target}}
		workspace.Spec.Temporary = strings.HasPrefix(m.Target, "tmp-")
		if w.api.Create(w.Context(), workspace) == nil {
			w.created[m.Target] = o.UID
		}
	}
	return nil
}

func (w *world) renewed(spec *v1alpha1.SandboxSpec) *metav1.Time {
	return &metav1.Time{Time: w.clock.Now().Add(cmp.Or(spec.IdleTimeout(), time.Hour))}
}

func (w *world) request(event, name, argument string) error {
	o := w.sandbox(name)
	if o == nil || o.IsEnding() {
		return errImpossible
	}
	switch spec := o.Spec.Sandbox; {
	case event == "wake":
		spec.WakeRequest, spec.AwakeUntil = spec.WakeRequest+1, w.renewed(spec)
		delete(o.Labels, v1alpha1.AsleepLabel)
	case event == "end":
		spec.End = cmp.Or(v1alpha1.SandboxEnd(argument), v1alpha1.PurgeTemporary)
		delete(o.Labels, v1alpha1.AsleepLabel)
	case event == "renew" && o.IsAwake():
		spec.AwakeUntil = w.renewed(spec)
	case event == "suspend" && o.Status.Sandbox.CannotSleep == "":
		spec.AwakeUntil = nil
	default:
		return errImpossible
	}
	return w.api.Update(w.Context(), o)
}

func (w *world) changeClaim(event, name, reason string) error {
	claim := w.claim(name)
	if claim == nil {
		return errImpossible
	}
	ready := map[string]any{"type": "Ready", "status": "False", "reason": reason}
	switch {
	case event == "delete-claim":
		return w.api.Delete(w.Context(), claim)
	case event == "adopt" && w.pods[claim.GetUID()] != nil:
		return errImpossible
	case event == "adopt":
		pod := WarmPod{Name: "cold", Node: "node-1"}
		if len(w.warm) > 0 {
			i := max(0, slices.IndexFunc(w.warm, func(p WarmPod) bool { return p.Name == agentsandbox.SandboxName(claim) }))
			pod, w.warm = w.warm[i], slices.Delete(slices.Clone(w.warm), i, i+1)
		}
		w.pods[claim.GetUID()] = newPod(pod, "pod-of-"+claim.GetUID())
		ready["status"], ready["reason"] = "True", "DependenciesReady"
		w.must(unstructured.SetNestedField(claim.Object, pod.Name, "status", "sandbox", "name"))
	}
	w.must(unstructured.SetNestedSlice(claim.Object, []any{ready}, "status", "conditions"))
	return w.api.Update(w.Context(), claim)
}

func (w *world) changePod(event, name, reason string) error {
	o, claim := w.sandbox(name), w.claim(name)
	if o == nil || claim == nil || !KeepsPod(o) {
		return errImpossible
	}
	switch pod := w.pods[claim.GetUID()]; {
	case pod == nil, o.Status.Sandbox.PodUID != pod.UID:
		return errImpossible
	case event == "copy":
		pod.PlainCopies = []string{"scratch"}
	case event == "lose":
		pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: "False"}, {Type: corev1.ContainersReady, Status: "True"}}
	case reason != "":
		pod.mount = v1alpha1.MountStatus{Target: o.Spec.Sandbox.Workdir, State: v1alpha1.MountFailed, Reason: reason}
	default:
		w.mount(o, pod)
	}
	return nil
}

func (w *world) mount(o *v1alpha1.MountBinding, pod *fakePod) {
	pod.mount = v1alpha1.MountStatus{State: v1alpha1.MountMounted, Reason: v1alpha1.ReasonMounted}
	for _, workspace := range w.workspacesOf(o) {
		status := &workspace.Status
		if status.Writer != "" && types.UID(status.Writer) != pod.UID {
			pod.mount = v1alpha1.MountStatus{State: v1alpha1.MountPending, Reason: v1alpha1.ReasonWorkspaceInUse}
			continue
		}
		status.Record++
		status.Writer, status.PodUID, status.LastNodeName = string(pod.UID), string(pod.UID), pod.Spec.NodeName
		w.must(w.api.Update(w.Context(), workspace.Workspace))
	}
}

func (w *world) changeWorkspace(event, name string) error {
	workspace := w.workspace(name)
	if workspace == nil {
		return errImpossible
	}
	switch status := &workspace.Status; {
	case event == "release":
		status.Writer, status.PodUID, workspace.Finalizers = "", "", nil
	case event == "take-over":
		workspace.Spec.Takeover = status.Writer
	case event == "confirm-abandon" && workspace.AbandonRequested():
		status.Abandoned = true
	case event == "delete-workspace" && status.Writer != "":
		workspace.Finalizers = []string{"example.org/in-use"}
		w.must(w.api.Update(w.Context(), workspace))
		return w.api.Delete(w.Context(), workspace)
	default:
		return errImpossible
	}
	return w.api.Update(w.Context(), workspace)
}

// forge creates a claim with a sandbox's name, as any account may that can create claims.
func (w *world) forge(name string, isOwned bool) error {
	o := w.sandbox(name)
	if o == nil || w.claim(name) != nil {
		return errImpossible
	}
	claim, err := newClaim(o, "")
	w.must(err)
	if !isOwned {
		claim.SetOwnerReferences(nil)
	}
	return w.api.Create(w.Context(), claim)
}
