package snapshots

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// selectPod returns the Pod in a snapshot's status, or else the one that its spec selects, or why there is none.
func (c cluster) selectPod(ctx context.Context, s *v1alpha1.MountSnapshot) (pod *corev1.Pod, problem string, err error) {
	name := cmp.Or(s.Status.PodName, s.Spec.Pod.Name)
	if name == "" {
		if pod, err = c.podOfClaim(ctx, s); pod == nil {
			problem = "the SandboxClaim " + s.Spec.Pod.SandboxClaim + " does not exist or has no Pod: create the snapshot while its Pod runs"
		}
		return pod, problem, err
	}
	pod = &corev1.Pod{}
	err = c.reader.Get(ctx, client.ObjectKey{Namespace: s.Namespace, Name: name}, pod)
	switch {
	case s.Status.PodUID != "" && pod.UID != s.Status.PodUID:
		problem = "the Pod " + name + " was deleted before the snapshot was stored: keep it until the snapshot is ready"
	case err != nil:
		problem = "the Pod " + name + " does not exist in this namespace: create the snapshot while it runs"
	case s.Spec.Pod.UID != "" && pod.UID != s.Spec.Pod.UID:
		problem = "the Pod " + name + " does not have the UID in spec.pod.uid: create the snapshot while that Pod runs"
	}
	return pod, problem, client.IgnoreNotFound(err)
}

// podOfClaim returns the Pod of a snapshot's SandboxClaim, or nil. The claim label only finds candidates, because any
// account that may label a Pod can set it. A snapshot that a claim owns never selects a later claim of that name.
func (c cluster) podOfClaim(ctx context.Context, s *v1alpha1.MountSnapshot) (*corev1.Pod, error) {
	claim, err := c.getSandboxObject(ctx, agentsandbox.Claims(), s.Namespace, s.Spec.Pod.SandboxClaim)
	if claim == nil || slices.ContainsFunc(s.OwnerReferences, func(o metav1.OwnerReference) bool {
		return o.Kind == agentsandbox.ClaimKind && o.UID != claim.GetUID()
	}) {
		return nil, err
	}
	var pods corev1.PodList
	if err := c.reader.List(ctx, &pods, client.InNamespace(s.Namespace), client.MatchingLabels{agentsandbox.ClaimUIDLabel: string(claim.GetUID())}); err != nil {
		return nil, err
	}
	for _, pod := range pods.Items {
		if _, owner, err := agentsandbox.Owners(ctx, c.getSandboxObject, &pod); err != nil {
			return nil, err
		} else if owner != nil && owner.GetUID() == claim.GetUID() {
			return &pod, nil
		}
	}
	return nil, nil
}

// getSandboxObject is an agentsandbox.GetFunc.
func (c cluster) getSandboxObject(ctx context.Context, r agentsandbox.Resource, namespace, name string) (*unstructured.Unstructured, error) {
	o := &unstructured.Unstructured{Object: map[string]any{"apiVersion": r.APIVersion, "kind": r.Kind}}
	switch err := c.reader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: name}, o); {
	case apierrors.IsNotFound(err) || meta.IsNoMatchError(err):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return o, nil
}

// selectCopy records the copy that is mounted at a snapshot's target, if it belongs to the snapshot's user. A copy
// never changes its user, and the agent stores only the copy with this ID, whatever is granted in the meantime.
func (r *snapshotReconciler) selectCopy(s *v1alpha1.MountSnapshot, pod *corev1.Pod) {
	target, set := s.Spec.Target, grant.Decode(pod.Annotations[r.names.Mounts])
	i := slices.IndexFunc(set.Mounts, func(m grant.Mount) bool { return m.Target == target })
	if i < 0 {
		r.setFailed(s, v1alpha1.ReasonCopyNotFound, fmt.Sprintf("the Pod has no mount with the target %q: `node-mounts status %s -n %s` lists its mounts", target, pod.Name, pod.Namespace))
		return
	}
	m := set.Mounts[i]
	info, _ := m.Kind.Info()
	status, err := grant.DecodeStatus(pod.Annotations[r.names.Ready])
	if err != nil || status.Hash != set.Hash {
		status = grant.Status{}
	}
	c, mounted := status.MountedCopy(target)
	switch code := cmp.Or(status.Failed[target], status.Failed[grant.WholeSet]); {
	case m.Mode != grant.CopyOnWrite:
		r.setFailed(s, v1alpha1.ReasonCopyNotFound, "the mount "+target+" is not a writable copy: only a mount with copyOnWrite has snapshots")
	case !info.Snapshots:
		r.setFailed(s, v1alpha1.ReasonCopyNotFound, fmt.Sprintf("a copy of %s has no snapshots, because nothing identifies its content: use git, image or empty", v1alpha1.MemberName(m.Kind)))
	case !s.Spec.Owns(grant.Copy{User: m.User}) || mounted && !s.Spec.Owns(c):
		r.audit(audit.Refuse, s, "", grant.CodePolicyDenied)
		r.setFailed(s, v1alpha1.ReasonCopyNotFound, "the copy at "+target+" belongs to another user: give the snapshot the author or the user of the MountBinding that mounts it")
	case mounted:
		secretName, _ := secret.OriginalName(string(pod.UID), m.Secret)
		s.Status.CopyID, s.Status.CopySize = c.ID, resource.NewQuantity(c.Size, resource.BinarySI)
		s.Status.Base = v1alpha1.BaseOf(m.Base(), secretName)
		r.setReady(s, v1alpha1.ReasonInProgress, "creating the snapshot's directory on the shared volume")
	case code != "" && code != grant.CodeNotReady:
		r.setFailed(s, v1alpha1.ReasonCopyNotFound, "the mount "+target+" has failed: "+cmp.Or(status.Messages[target], status.Messages[grant.WholeSet], string(code)))
	default:
		r.setReady(s, v1alpha1.ReasonInProgress, "waiting for the agent to report the mount "+target+": if this lasts, see `node-mounts status`")
	}
}
