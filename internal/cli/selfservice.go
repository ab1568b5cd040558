package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// A user who may not write grants mounts through PodMounts objects, one per target. The commands try the direct
// write first, so that writers send no additional requests.

// controllerTimeout limits the wait for the controller without --wait. It is long enough for a restart.
const controllerTimeout = 30 * time.Second

func addPolicyFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "policy", "", "act in your own name under this MountPolicy (default: none if you may write grants, else one that allows the mount)")
}

// isWriteRefused reports whether err means that the caller may not write grants. Only the messages distinguish
// that from other Forbidden errors.
func (s *session) isWriteRefused(err error) bool {
	return apierrors.IsForbidden(err) &&
		(strings.Contains(err.Error(), `cannot patch resource "pods"`) || strings.Contains(err.Error(), " may not write "+s.names.Mounts))
}

// tryWrite changes the Pod's grant in a dry run. Only admission knows the writers, so no access review can tell.
func (s *session) tryWrite(ctx context.Context, pod client.PodRef) (*corev1.Pod, error) {
	patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: "[ ]"}}}`, s.names.Mounts) // differs from every encoded grant
	return s.core.Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, []byte(patch), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
}

// writeRefusal returns the error that a write of the Pod's grant would get, or nil if the caller may write it.
func (s *session) writeRefusal(ctx context.Context, pod client.PodRef) error {
	if _, err := s.tryWrite(ctx, pod); s.isWriteRefused(err) {
		return err
	}
	return nil
}

// selfService acts on one Pod in the caller's own name.
type selfService struct {
	*session
	objects *client.PodMounts
	pod     *corev1.Pod
	ref     client.PodRef
	author  *v1alpha1.Author
	policy  string // from --policy, or ""
	refusal error  // of the direct attempt, or nil with --policy
	own     []v1alpha1.PodMounts
}

// newSelfService reads the Pod and the caller's objects for it. If the caller may not use such objects either, it
// returns refusal.
func (s *session) newSelfService(ctx context.Context, pod client.PodRef, policyName string, refusal error) (*selfService, error) {
	p, err := s.getPod(ctx, pod)
	if err != nil {
		return nil, err
	}
	if pod.UID != "" && pod.UID != p.UID {
		return nil, fmt.Errorf("%w: %s was recreated", client.ErrPodNotFound, pod.Name)
	}
	pod.UID = p.UID
	u := &selfService{session: s, objects: client.NewPodMounts(s.core.RESTClient(), s.grants), pod: p, ref: pod, policy: policyName, refusal: refusal}
	if u.author, err = client.WhoAmI(ctx, s.client.AuthenticationV1()); err != nil {
		return nil, err
	}
	u.own, err = u.objects.List(ctx, pod, u.access(""))
	switch {
	case refusal != nil && (apierrors.IsForbidden(err) || apierrors.IsNotFound(err)):
		return nil, refusal
	case apierrors.IsNotFound(err):
		return nil, cmdline.WithHint(err, "--policy needs the Helm value controller.enabled=true")
	}
	return u, err
}

func (u *selfService) access(policyName string) v1alpha1.Access {
	return v1alpha1.Access{Policy: policyName, Author: u.author}
}

func targetOf(o v1alpha1.PodMounts) string { return o.Spec.Mounts[0].Target }

// ownAt returns the caller's object for a target, or nil. Of several, it prefers the one that is granted.
func (u *selfService) ownAt(target string) (found *v1alpha1.PodMounts) {
	for i, o := range u.own {
		if _, granted := u.entryOf(&o); targetOf(o) == target && (granted || found == nil) {
			found = &u.own[i]
		}
	}
	return found
}

func (u *selfService) entries() []grant.Mount {
	return grant.Decode(u.pod.Annotations[u.names.Mounts]).Mounts
}

// entryOf returns the entry of the Pod's grant that comes from o, which may be nil.
func (u *selfService) entryOf(o *v1alpha1.PodMounts) (grant.Mount, bool) {
	for _, m := range u.entries() {
		if o != nil && v1alpha1.OriginUID(m.UID) == o.UID {
			return m, true
		}
	}
	return grant.Mount{}, false
}

// candidates returns the policies to choose from. It returns none if --policy names one that the caller may not
// read, and so leaves the decision to the controller.
func (u *selfService) candidates(ctx context.Context) ([]usablePolicy, error) {
	policies, err := u.usablePolicies(ctx)
	switch {
	case apierrors.IsForbidden(err) && u.policy != "":
		return nil, nil
	case apierrors.IsForbidden(err):
		return nil, cmdline.WithHint(err, "name a policy with --policy")
	case err != nil:
		return nil, err
	case u.policy != "":
		policies = slices.DeleteFunc(policies, func(p usablePolicy) bool { return p.Name != u.policy })
	}
	switch {
	case len(policies) > 0:
		return policies, nil
	case u.policy != "":
		return nil, fmt.Errorf("%w named %s in the namespace %s", errNoPolicy, u.policy, u.namespace)
	}
	return nil, fmt.Errorf("%w in the namespace %s, and may not write grants: %w", errNoPolicy, u.namespace, u.refusal)
}

// choose returns a policy that allows m, if possible the one that its target has now.
func (u *selfService) choose(ctx context.Context, policies []usablePolicy, m grant.Mount) (string, error) {
	if len(policies) == 0 {
		return u.policy, nil
	}
	request := policy.Request{Mount: m}
	if name, _, _ := strings.Cut(m.Snapshot, "@"); name != "" {
		var all v1alpha1.MountSnapshotList
		_ = u.listCustom(ctx, u.namespace, "mountsnapshots", &all) // the controller checks it too
		if slices.ContainsFunc(all.Items, func(o v1alpha1.MountSnapshot) bool {
			return (o.ForkRef() == m.Snapshot || o.Ref() == m.Snapshot) && o.Spec.UserName() != u.author.Name
		}) {
			request.Snapshot = name
		}
	}
	vars := policy.Variables{User: u.author.Name, Namespace: u.namespace, Labels: u.pod.Labels}
	if o := u.ownAt(m.Target); o != nil && slices.ContainsFunc(policies, func(p usablePolicy) bool {
		_, refusal := policy.Check(p.MountPolicy, vars, request)
		return p.Name == o.Spec.Policy && refusal == nil
	}) {
		return o.Spec.Policy, nil
	}
	return choosePolicy(policies, vars, request)
}

// remove deletes objects, and waits until their mounts have left the grant. The error wraps client.ErrNoGrant if
// the Pod has no grant annotation then.
func (u *selfService) remove(ctx context.Context, objects []v1alpha1.PodMounts) (req client.Request, err error) {
	for i := range objects {
		if err := u.objects.Delete(ctx, &objects[i]); err != nil {
			return req, err
		}
	}
	ctx, cancel := withControllerTimeout(ctx)
	defer cancel()
	for i := range objects {
		if req, err = u.objects.WaitRevoked(ctx, &objects[i]); err != nil {
			return req, u.explainControllerTimeout(err)
		}
	}
	req.Previous = u.pod.Annotations[u.names.Mounts]
	return req, nil
}

func withControllerTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, controllerTimeout)
}

func (u *selfService) explainControllerTimeout(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return cmdline.Timeout(err, "the request remains: `kubectl get podmounts -o wide -n "+u.namespace+u.clusterArgs+
		"` shows its state. Is the controller running, and does it serve this namespace?")
}

// revokeOwn revokes the caller's own mounts at targets, or all of them if there are no targets.
func (r *revokeOptions) revokeOwn(ctx context.Context, cmd *cobra.Command, u *selfService, targets []string) error {
	if r.release {
		return cmdline.WithHint(errors.New("--release is only for accounts that write grants directly"), "--all revokes your own mounts")
	}
	var revoked []string
	objects := slices.DeleteFunc(slices.Clone(u.own), func(o v1alpha1.PodMounts) bool {
		return !r.all && !slices.Contains(targets, targetOf(o)) || u.policy != "" && o.Spec.Policy != u.policy
	})
	for _, o := range objects {
		revoked = append(revoked, targetOf(o))
	}
	for _, target := range targets {
		switch {
		case slices.Contains(revoked, target):
		case slices.ContainsFunc(u.entries(), func(m grant.Mount) bool { return m.Target == target }):
			return cmdline.WithHint(fmt.Errorf("%s was not granted by you with this command and policy; nothing was changed", target),
				"`node-mounts status "+u.podArgs(u.ref)+" -o wide` shows its PodMounts, if it has one")
		case !r.ignoreMissing:
			return cmdline.WithHint(&client.NotGrantedError{Targets: []string{target}}, "`node-mounts status "+u.podArgs(u.ref)+"` shows what is granted; nothing was changed")
		}
	}
	if len(objects) == 0 {
		return r.printUnchanged(ctx, cmd, u.session, u.ref, targets...)
	}
	what := "revoked " + strings.Join(revoked, ", ")
	req, err := u.remove(ctx, objects)
	if errors.Is(err, client.ErrNoGrant) {
		return r.printNoGrant(cmd, u.ref, what)
	} else if err != nil {
		return err
	}
	return u.printOrWait(ctx, cmd, r.format, r.wait, expectation{request: req, timeout: r.wait.timeout, revoked: revoked}, what)
}
