package bindings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// mountSpec is a mount from an object's spec.mounts, or one derived from its spec.attachments.
type mountSpec struct {
	v1alpha1.Mount
	object   *v1alpha1.MountBinding
	optional bool   // true for an attachment: a Pod is ready without it
	request  string // see grant.Mount.Request
	// mustRelocate is true if the Pod may not keep the location from which it has mounted a base that has moved since.
	mustRelocate bool

	permission permission // of object
	admission             // set by admit
}

// admission is the result of validating a spec for one Pod, and applying its policy.
type admission struct {
	cleaned   grant.Mount             // the zero value if the spec is invalid
	snapshot  *v1alpha1.MountSnapshot // that a copy starts from
	workspace *v1alpha1.Workspace
	pin       string // "@DIGEST" for a workspace's image, whose tag the policy has allowed
	decision  policy.Decision
	refusal   *grant.Refusal // has no code if it is only a wait
	reason    string         // of refusal, if its code does not imply it
	// unmetTemplate is an *access.Problem if the Pod keeps its workspace, although that is not as its template asks.
	unmetTemplate error
	// unmetReplacement is set if the Pod keeps its workspace, because the spec names another that it cannot have.
	unmetReplacement *problem
}

func (spec mountSpec) role() string {
	if spec.Bucket == nil {
		return ""
	}
	return spec.Bucket.Role
}

func (spec mountSpec) needsOtherHome() bool { return spec.Home != nil && spec.Home.OnlyWithOtherHome }

// describeOwner returns how error messages refer to spec as the owner of its cleaned target.
func (spec mountSpec) describeOwner(target string) string {
	return fmt.Sprintf("the MountBinding %q, which has %s already", spec.object.Name, target)
}

// problem explains why a Pod does not have one of an object's mounts.
type problem struct {
	objectUID       types.UID
	objectName      string
	target          string
	reason, message string
	code            grant.Code  // "" unless the mount is refused
	optional        bool        // the Pod is ready without the mount
	mount           grant.Mount // for the audit log; it has a source only if the source is valid
	policy, user    string      // for the audit log
}

func (spec mountSpec) problem(code grant.Code, message string) problem {
	o := spec.object
	m := spec.cleaned
	if m.Target == "" {
		invalid := spec.Grant()
		m = grant.Mount{UID: o.Origin(), Kind: invalid.Kind, Target: spec.Target, Mode: invalid.Mode}
	}
	return problem{
		objectUID: o.UID, objectName: o.Name, target: spec.Target, optional: spec.optional,
		reason: cmp.Or(spec.reason, v1alpha1.ReasonOf(code)), message: message, code: code,
		mount: m, policy: o.Spec.PolicyName(), user: o.Spec.UserName(),
	}
}

// postponed returns a problem that is reported in the status, but not audited as a refusal.
func (spec mountSpec) postponed(reason, message string) problem {
	return problem{objectUID: spec.object.UID, target: spec.Target, reason: reason, message: message}
}

// desiredMount is a mountSpec resolved for one Pod.
type desiredMount struct {
	grant.Mount
	spec          mountSpec
	managedSecret bool // credentialReconciler creates the mount's Secret

	// secretCopy is that of the Secret that the spec names, if secretCopyReconciler decides how it is used.
	secretCopy secret.Copy
	use        secretUse
	// lacksSibling is true if another mount of its request is refused or postponed.
	lacksSibling bool
}

// opensNewWorkspace reports whether the mount is the first one of a sandbox's workspace. That waits for the rest of its
// request, so that a refused call can delete the workspace, or give it another base.
func (m desiredMount) opensNewWorkspace() bool {
	w := m.spec.workspace
	return w != nil && !w.Opened() && m.spec.object.Spec.Pods.SandboxClaim != ""
}

// doesWithoutSecret reports whether the mount is granted and reported as usual although its Secret could not be copied.
// A stored Git base needs none. The entry still names it, because the agent fetches a damaged base again.
func (m desiredMount) doesWithoutSecret() bool {
	if m.use.problem == "" || m.use.revoked {
		return false
	}
	if snapshot := m.spec.snapshot; snapshot != nil {
		return snapshot.Status.Base.IsStored()
	}
	w := m.spec.workspace
	if w == nil || !w.Status.Base.IsStored() {
		return false
	}
	return w.Status.Base.Git.URL == m.Source // a new URL has yet to serve the commit
}

// desiredState is the combined effect of all objects on one Pod.
type desiredState struct {
	mounts      []desiredMount
	attachments []datalayer.Attachment
	discards    grant.Discards
	required    map[string][]string // the targets of each request, including those that are not in mounts
	problems    []problem           // for the specs that are not in mounts, or are there only as the Pod already has them
	ignored     []types.UID         // the objects that exceed maxAuthorMounts

	charges charges // nil unless a user has a desired copy
	// elsewhere has an entry for each user who wants more disk: the bytes that their other Pods have now.
	elsewhere map[string]int64
	// room has an entry for each user whose charges grow: the bytes that their other Pods
	// may have in total.
	room map[string]int64
}

// desiredState computes a Pod's mounts from the objects that select it, without calling the API server.
// If two targets overlap, another writer's grant wins over an object, the object that has the target over one
// that does not, and otherwise an older object over a newer one.
// A terminating Pod gets no new mounts, and neither does an object whose permission is pending.
func (s *shared) desiredState(ctx context.Context, pod *corev1.Pod) (desiredState, error) {
	desired := desiredState{required: map[string][]string{}}
	objects, err := s.objectsFor(ctx, pod)
	if err != nil {
		return desired, fmt.Errorf("listing the MountBindings of the Pod: %w", err)
	}
	specs := s.collect(pod, objects, &desired)
	targetOwners := map[string]string{} // described for error messages
	granted := s.grantOf(pod).Mounts
	for _, m := range granted {
		if !isManaged(m.UID) {
			targetOwners[m.Target] = "a grant that was written directly, as an annotation"
		}
	}
	slices.SortStableFunc(specs, func(a, b mountSpec) int { return a.rank(granted) - b.rank(granted) })
	for i, spec := range specs {
		specs[i] = s.admitOrKeep(pod, spec, desired.discards)
	}
	homes, homesPending := homesOf(specs, granted)
	incomplete := map[string]bool{} // by request
	for _, spec := range specs {
		if spec.needsOtherHome() {
			if len(homes) == 0 || slices.Contains(homes, spec.cleaned.Source) {
				desired.problems = append(desired.problems, spec.postponed(v1alpha1.ReasonNoOtherHome, "the Pod has no other home folder"))
				continue
			}
			spec.permission.pending = cmp.Or(spec.permission.pending, homesPending)
		}
		if owner := targetOwners[spec.Target]; owner != "" && spec.KeepsHome() {
			desired.problems = append(desired.problems, spec.postponed(v1alpha1.ReasonOwnHome, "$HOME comes from "+owner))
			continue
		}
		desired.required[spec.request] = append(desired.required[spec.request], spec.Target)
		if s.addMount(ctx, pod, spec, targetOwners, &desired) {
			targetOwners[spec.cleaned.Target] = spec.describeOwner(spec.cleaned.Target)
		} else {
			incomplete[spec.request] = true
		}
	}
	for i, m := range desired.mounts {
		desired.mounts[i].lacksSibling = incomplete[m.Request]
	}
	return desired, nil
}

// addMount adds an admitted spec to the desired mounts, or else a problem that says why not, and reports which.
func (s *shared) addMount(ctx context.Context, pod *corev1.Pod, spec mountSpec, targetOwners map[string]string, desired *desiredState) bool {
	m, refusal := s.resolve(pod, spec, targetOwners)
	if refusal != nil {
		desired.problems = append(desired.problems, spec.problem(refusal.Code, refusal.Message))
		return false
	}
	if fits := s.chargeCopy(ctx, pod, desired, &m); !fits {
		return false
	}
	if keepsOnlyGranted := podinfo.IsTerminating(pod) || spec.permission.pending != ""; keepsOnlyGranted {
		granted := s.grantOf(pod).Mounts
		if !keepsMount(granted, m.Mount) {
			if !podinfo.IsTerminating(pod) {
				desired.problems = append(desired.problems, spec.postponed(v1alpha1.ReasonInProgress, "waiting for "+spec.permission.pending))
			}
			return false
		}
		m.Mount = asGranted(granted, m.Mount)
	}
	if unmet, isProblem := errors.AsType[*access.Problem](spec.unmetTemplate); isProblem {
		desired.problems = append(desired.problems, spec.postponed(unmet.Reason, unmet.Message))
	}
	if spec.unmetReplacement != nil {
		desired.problems = append(desired.problems, *spec.unmetReplacement)
	}
	desired.mounts = append(desired.mounts, m)
	return true
}

// collect returns the specs of a Pod's objects, and adds the rest of what they ask for to desired.
func (s *shared) collect(pod *corev1.Pod, objects []*v1alpha1.MountBinding, desired *desiredState) (specs []mountSpec) {
	asked := map[string]int{}        // the number of mounts, by user
	targets := map[string][]string{} // by the origin of their entries
	for _, m := range s.grantOf(pod).Mounts {
		asked[m.User]++
		targets[m.UID] = append(targets[m.UID], m.Target)
	}
	for _, object := range objects {
		o := desired.withinAuthorLimit(object, targets[object.Origin()], asked)
		if o == nil {
			continue
		}
		permission := s.permissionFor(o, pod)
		more, attachments, problems := s.mountSpecs(pod, o, permission)
		specs = append(specs, more...)
		desired.attachments = append(desired.attachments, attachments...)
		desired.problems = append(desired.problems, problems...)
		if permission.denial == nil && permission.pending == "" {
			desired.discards = append(desired.discards, s.discardsOf(o, pod)...)
		}
	}
	return specs
}

// discardsOf returns the discards of an object that name a copy of its user, as far as the Pod's status lists them.
func (s *shared) discardsOf(o *v1alpha1.MountBinding, pod *corev1.Pod) (discards grant.Discards) {
	if len(o.Spec.Discard) == 0 {
		return nil
	}
	status, _ := s.agentStatus(pod)
	for _, c := range status.Copies {
		if c.Workspace == "" && o.Spec.Owns(c) && slices.Contains(o.Spec.Discard, c.ID) {
			discards = append(discards, c.Discard())
		}
	}
	return discards
}

// withMissing returns a copy of a grant's entries, in which each names the first target that its request lacks.
func (d desiredState) withMissing(entries []grant.Mount) []grant.Mount {
	marked := slices.Clone(entries)
	for i, m := range marked {
		marked[i].Missing = ""
		for _, target := range slices.Backward(d.required[m.Request]) {
			if !slices.ContainsFunc(entries, func(e grant.Mount) bool { return e.Target == target && e.Request == m.Request }) {
				marked[i].Missing = target
			}
		}
	}
	return marked
}

// rank is 0 if the Pod has the spec's target from its object, and 1 otherwise. Editing an older object must not
// redirect what a user writes to a target.
func (spec mountSpec) rank(granted []grant.Mount) int {
	if spec.KeepsHome() { // any other mount there wins
		return 2
	}
	if slices.ContainsFunc(granted, func(m grant.Mount) bool { return m.Target == spec.Target && m.UID == spec.object.Origin() }) {
		return 0
	}
	return 1
}

// homesOf returns the sources of a Pod's home folders, apart from onlyWithOtherHome mounts. If all of them may yet be
// refused, pending is what one of them waits for.
func homesOf(specs []mountSpec, granted []grant.Mount) (homes []string, pending string) {
	var certain bool
	for _, m := range granted {
		if !isManaged(m.UID) && m.Kind == grant.KindHome {
			homes = append(homes, m.Source)
			certain = true
		}
	}
	for _, spec := range specs {
		if spec.refusal == nil && spec.cleaned.Kind == grant.KindHome && !spec.needsOtherHome() {
			homes = append(homes, spec.cleaned.Source)
			pending = spec.permission.pending
			certain = certain || pending == ""
		}
	}
	if certain {
		return homes, ""
	}
	return homes, pending
}

// mountSpecs returns an object's mounts including its mountable attachments, the attachments for the
// Pod's annotation, and a problem for each attachment that should be mounted but cannot be.
func (s *shared) mountSpecs(pod *corev1.Pod, o *v1alpha1.MountBinding, permission permission) (specs []mountSpec, attachments []datalayer.Attachment, problems []problem) {
	for _, m := range o.Spec.Mounts {
		specs = append(specs, mountSpec{Mount: m, object: o, permission: permission, request: requestOf(o)})
	}
	for i, a := range o.Spec.Attachments {
		attachment := datalayer.Attachment{
			UID: a.UID, Kind: string(a.Kind), Delivery: string(a.Delivery), Source: a.Source, Target: a.Target, Mode: grant.Mode(a.Mode),
			Bridge: a.Bridge, AttachedBy: o.Origin(),
		}
		m, mountable := attachment.Mount()
		attachment.Source, m.Secret = "", "" // credentialReconciler copies a bridge's token
		spec := mountSpec{Mount: v1alpha1.MountOf(m), object: o, permission: permission, optional: true, request: fmt.Sprint(requestOf(o), "/", i)}
		if spec.Bucket != nil {
			spec.Bucket.Role = a.Role
		}
		switch {
		case !mountable:
			attachment.Target = ""
		case !slices.Contains(s.EnabledKinds, m.Kind):
			problems = append(problems, spec.problem(grant.CodeGatewayKindOff, fmt.Sprintf("the kind %s is not enabled", m.Kind)))
		case m.Kind == grant.KindBridge && a.Bridge == "":
			problems = append(problems, spec.problem(grant.CodeBridgeNotPrepared, "the attachment has no bridge yet"))
		default:
			specs = append(specs, spec)
		}
		mayBeListed := permission.pending == "" || hasAttachment(pod, attachment)
		if permission.denial == nil && mayBeListed {
			attachments = append(attachments, attachment)
		}
	}
	return specs, attachments, problems
}

func hasAttachment(pod *corev1.Pod, a datalayer.Attachment) bool {
	return slices.ContainsFunc(datalayer.PodAttachments(pod), func(other datalayer.Attachment) bool {
		other.Code = a.Code
		return other == a
	})
}

// resolve returns the grant entry for an admitted spec.
func (s *shared) resolve(pod *corev1.Pod, spec mountSpec, targetOwners map[string]string) (desiredMount, *grant.Refusal) {
	if spec.refusal != nil {
		return desiredMount{}, spec.refusal
	}
	m := spec.cleaned
	m.Size = spec.decision.Size
	m.Source += spec.pin
	if spec.role() != "" && !slices.Contains(s.Roles, spec.role()) {
		return desiredMount{}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: fmt.Sprintf("the role %s is not defined in the chart's controller.roles", spec.role())}
	}
	if refusal := s.protectStore(pod, m); refusal != nil {
		return desiredMount{}, refusal
	}
	targets := slices.Sorted(maps.Keys(targetOwners))
	if i := slices.IndexFunc(targets, func(other string) bool { return grant.Overlap(other, m.Target) }); i >= 0 {
		return desiredMount{}, &grant.Refusal{Code: grant.CodeInvalidTarget, Message: fmt.Sprintf("the target belongs to %s: choose another one", targetOwners[targets[i]])}
	}
	needsBridgeToken := m.Kind == grant.KindBridge && m.Secret == "" && slices.Contains(s.EnabledKinds, m.Kind)
	desired := desiredMount{Mount: m, spec: spec}
	secretCopy := secret.Copy{Original: secretOf(m), OwnerID: spec.decision.SecretOwner.ID}
	switch {
	case spec.role() != "" || needsBridgeToken:
		desired.managedSecret = true
		desired.Secret = secretName(pod, spec.role(), m)
	case s.mayNeedSecretCopy(pod, m.Kind, secretCopy) && !spec.decision.OwnedSecretOnly:
		state, _ := s.secretCopyStateOf(pod, secretCopy)
		desired.secretCopy = secretCopy
		desired.use = state.secretUse
		if !state.direct {
			desired.Secret = secretCopy.Name(string(pod.UID))
		}
		if m.Kind == grant.KindSecret {
			desired.SecretVersion = state.version
		}
	}
	return desired, nil
}

// grantable returns the desired mounts whose Secret, if they need one, is in place. A mount that is already
// granted counts as having its Secret, because after a restart the Secrets have not been listed yet. While a Secret
// is being copied, which is quick, its whole request waits, so that it takes one write.
func (s *shared) grantable(pod *corev1.Pod, desired []desiredMount) (mounts []grant.Mount) {
	credentials := s.credentials.forPod(pod)
	current := s.managedMounts(pod)
	lacksSecret := func(m desiredMount) bool {
		lacksCredentials := m.managedSecret && !credentials[m.Secret].exists
		lacksCopy := m.secretCopy.Original != "" && !m.use.synced && !m.doesWithoutSecret()
		return lacksCredentials || lacksCopy
	}
	copying, refused := map[string]bool{}, map[string]bool{} // by request
	for _, m := range desired {
		awaitsFirstSync := m.secretCopy.Original != "" && m.use == secretUse{}
		if awaitsFirstSync && !containsMount(current, m.Mount) {
			copying[m.Request] = true
		}
		if m.lacksSibling || lacksSecret(m) {
			refused[m.Request] = true
		}
	}
	for _, m := range desired {
		if m.use.revoked {
			continue
		}
		awaitsSiblings := refused[m.Request] && m.opensNewWorkspace()
		waiting := copying[m.Request] || lacksSecret(m) || awaitsSiblings
		if !waiting || keepsMount(current, m.Mount) {
			mounts = append(mounts, m.Mount)
		}
	}
	return mounts
}

// allProblems returns every reason why a Pod lacks one of its objects' mounts.
func (s *shared) allProblems(pod *corev1.Pod, desired desiredState) []problem {
	return slices.Concat(desired.problems, s.credentialProblems(pod, desired.mounts), s.mergeProblems(pod, desired.mounts))
}

// credentialProblems returns a problem for each mount whose Secret could not be copied, or whose credentials
// could not be obtained, unless its previous ones are still valid.
func (s *shared) credentialProblems(pod *corev1.Pod, desired []desiredMount) (problems []problem) {
	credentials := s.credentials.forPod(pod)
	for _, m := range desired {
		c := credentials[m.Secret]
		lacksCredentials := m.managedSecret && c.refusal != nil && s.Clock.Now().After(c.expires)
		lacksSecret := m.use.problem != "" && !m.doesWithoutSecret()
		switch {
		case lacksCredentials && c.awaitsAPIServer:
			problems = append(problems, m.spec.postponed(v1alpha1.ReasonInProgress, "waiting for the API server: "+c.refusal.Message))
		case lacksCredentials:
			problems = append(problems, m.spec.problem(c.refusal.Code, c.refusal.Message))
		case lacksSecret && m.use.awaitsAPIServer:
			problems = append(problems, m.spec.postponed(v1alpha1.ReasonInProgress, "waiting for the API server: "+m.use.problem))
		case lacksSecret:
			message := m.use.problem
			if metadata := m.spec.decision.SecretOwner.Metadata; metadata != "" {
				message += "; if it is this user's own, it needs " + metadata
			}
			problems = append(problems, m.spec.problem(grant.CodeSecretRefused, message))
		}
	}
	return problems
}

// mergeProblems returns a problem for each new mount if the Pod's grant annotation cannot be extended,
// because it is unreadable or would become too large.
func (s *shared) mergeProblems(pod *corev1.Pod, desired []desiredMount) (problems []problem) {
	current := s.managedMounts(pod)
	mounts := s.grantable(pod, desired)
	if !slices.ContainsFunc(mounts, func(m grant.Mount) bool { return !containsMount(current, m) }) {
		return nil
	}
	_, err := s.mergeGrant(pod, mounts)
	refusal, refused := errors.AsType[*grant.Refusal](err)
	if !refused {
		return nil
	}
	for _, m := range desired {
		if !containsMount(current, m.Mount) {
			problems = append(problems, m.spec.problem(refusal.Code, refusal.Message))
		}
	}
	return problems
}
