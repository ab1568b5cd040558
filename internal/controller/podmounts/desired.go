package podmounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// mountSpec is a mount from an object's spec.mounts, or one derived from its spec.attachments.
type mountSpec struct {
	v1alpha1.Mount
	object   *v1alpha1.PodMounts
	optional bool // true for an attachment: a Pod is ready without it

	// pinned is the copy-on-write entry that the Pod has from this spec, or nil. See pinEntries.
	pinned *grant.Mount
	// suspend means that pinned is suspended, but the Pod's entry not yet.
	suspend bool

	permission permission // of object
	admission             // set by admit
}

// admission is the result of validating a spec for one Pod, and applying its policy.
type admission struct {
	cleaned     grant.Mount // the zero value if the spec is invalid
	refusal     *grant.Refusal
	decision    policy.Decision
	ownSnapshot string // "NAME@UID@DIGEST" if the mount starts from a snapshot of its own user
}

func (spec mountSpec) mode() grant.Mode {
	info, _ := grant.Kind(spec.Kind).Info()
	return cmp.Or(grant.Mode(spec.Mode), info.DefaultMode())
}

// describeOwner returns how error messages refer to spec as the owner of its cleaned target.
func (spec mountSpec) describeOwner(target string) string {
	return fmt.Sprintf("the PodMounts %q, which has %s already", spec.object.Name, target)
}

// problem explains why a Pod does not have one of an object's mounts. An empty message means that the mount
// was skipped on purpose (onlyWithHome).
type problem struct {
	objectUID    types.UID
	objectName   string
	target       string
	code         grant.Code
	message      string
	optional     bool        // the Pod is ready without the mount
	mount        grant.Mount // for the audit log; it has a source only if the source is valid
	policy, user string      // for the audit log
}

// problem returns a problem for spec. m is its cleaned mount, or the zero value if it is invalid.
func (spec mountSpec) problem(m grant.Mount, code grant.Code, message string) problem {
	if m.Target == "" {
		m = grant.Mount{UID: spec.object.Origin(), Kind: grant.Kind(spec.Kind), Target: spec.Target, Mode: spec.mode()}
	}
	return problem{spec.object.UID, spec.object.Name, spec.Target, code, message, spec.optional, m, spec.object.Spec.PolicyName(), spec.object.Spec.UserName()}
}

// waiting returns the problem of a spec whose permission is pending. It has no code, because it is no refusal.
func (spec mountSpec) waiting() problem {
	return problem{objectUID: spec.object.UID, target: spec.Target, message: "waiting for " + spec.permission.pending}
}

// desiredMount is a mountSpec resolved for one Pod.
type desiredMount struct {
	grant.Mount
	spec          mountSpec
	managedSecret bool // credentialReconciler creates the mount's Secret

	// original is the Secret that the spec names, if copyReconciler decides how it is used.
	original string
	use      secretUse
}

// desiredState is the combined effect of all objects on one Pod.
type desiredState struct {
	mounts      []desiredMount
	attachments []datalayer.Attachment
	problems    []problem // for the specs that are not in mounts
}

// desiredState computes a Pod's mounts from the objects that select it, without calling the API server.
// If two targets overlap, a pinned entry or another writer's grant wins over an object, the object that has the
// target over one that does not, and otherwise an older object over a newer one.
// A terminating Pod gets no new mounts, and neither does an object whose permission is pending.
func (s *shared) desiredState(ctx context.Context, pod *corev1.Pod) (desired desiredState, err error) {
	objects, err := s.objectsFor(ctx, pod)
	if err != nil {
		return desired, err
	}
	var specs []mountSpec
	for i := range objects {
		more, attachments, problems := s.mountSpecs(&objects[i])
		specs = append(specs, more...)
		desired.attachments = append(desired.attachments, attachments...)
		desired.problems = append(desired.problems, problems...)
	}
	targetOwners := map[string]string{} // described for error messages
	granted := grant.Decode(pod.Annotations[s.Names.Mounts]).Mounts
	for _, m := range granted {
		if !isManaged(m.UID) {
			targetOwners[m.Target] = "a grant that was written directly, with the CLI or as an annotation"
		}
	}
	pinEntries(specs, granted)
	slices.SortStableFunc(specs, func(a, b mountSpec) int { return a.rank(granted) - b.rank(granted) })
	for i, spec := range specs {
		specs[i].admission = s.admit(pod, spec)
		if spec.pinned != nil {
			targetOwners[spec.pinned.Target] = spec.describeOwner(spec.pinned.Target)
		}
	}
	homes, homesPending := homesOf(specs, granted)
	for _, spec := range specs {
		if spec.pinned != nil {
			m, problems := s.resolvePinned(pod, spec)
			desired.mounts, desired.problems = append(desired.mounts, m), append(desired.problems, problems...)
			continue
		}
		if spec.OnlyWithHome {
			spec.permission.pending = cmp.Or(spec.permission.pending, homesPending)
		}
		m, refusal := s.resolve(pod, spec, targetOwners)
		switch {
		case spec.OnlyWithHome && (len(homes) == 0 || slices.Contains(homes, m.Source)):
			desired.problems = append(desired.problems, problem{objectUID: spec.object.UID, target: spec.Target})
		case refusal != nil:
			desired.problems = append(desired.problems, spec.problem(m.Mount, refusal.Code, refusal.Message))
		case containsMount(granted, m.Mount) || !isTerminating(pod) && spec.permission.pending == "":
			targetOwners[m.Target] = spec.describeOwner(m.Target)
			desired.mounts = append(desired.mounts, m)
		case !isTerminating(pod):
			desired.problems = append(desired.problems, spec.waiting())
		}
	}
	return desired, nil
}

// rank is 0 if the Pod has the spec's target from its object, and 1 otherwise. Editing an older object must not
// redirect what a user writes to a target.
func (spec mountSpec) rank(granted []grant.Mount) int {
	if slices.ContainsFunc(granted, func(m grant.Mount) bool {
		return v1alpha1.OriginUID(m.UID) == spec.object.UID && m.Target == strings.TrimSpace(spec.Target)
	}) {
		return 0
	}
	return 1
}

// homesOf returns the sources of a Pod's home folders, apart from onlyWithHome mounts. If all of them may yet be
// refused, pending is what one of them waits for.
func homesOf(specs []mountSpec, granted []grant.Mount) (homes []string, pending string) {
	var certain bool
	for _, m := range granted {
		if !isManaged(m.UID) && m.Kind == grant.KindFiles {
			homes, certain = append(homes, m.Source), true
		}
	}
	for _, spec := range specs {
		if spec.refusal == nil && spec.cleaned.Kind == grant.KindFiles && !spec.OnlyWithHome {
			homes, pending = append(homes, spec.cleaned.Source), spec.permission.pending
			certain = certain || pending == ""
		}
	}
	if certain {
		return homes, ""
	}
	return homes, pending
}

// mountSpecs returns an object's mounts including its mountable attachments, all of its attachments in the
// form of the Pod's annotation, and a problem for each attachment that should be mounted but cannot be.
func (s *shared) mountSpecs(o *v1alpha1.PodMounts) (specs []mountSpec, attachments []datalayer.Attachment, problems []problem) {
	permission := s.permissionOf(o)
	for _, m := range o.Spec.Mounts {
		specs = append(specs, mountSpec{Mount: m, object: o, permission: permission})
	}
	for _, a := range o.Spec.Attachments {
		attachment := datalayer.Attachment{
			UID: a.UID, Kind: a.Kind, Delivery: a.Delivery, Source: a.Source, Target: a.Target, Mode: grant.Mode(a.Mode),
			Bridge: a.Bridge, AttachedBy: o.Origin(),
		}
		m, mountable := attachment.Mount()
		attachment.Source = ""
		spec := mountSpec{object: o, permission: permission, optional: true, Mount: v1alpha1.Mount{
			Kind: string(m.Kind), Source: m.Source, Target: a.Target, Mode: string(m.Mode), AllowExec: &m.AllowExec, Role: a.Role,
		}}
		switch {
		case !mountable:
			attachment.Target = ""
		case !slices.Contains(s.EnabledKinds, m.Kind):
			problems = append(problems, spec.problem(grant.Mount{}, grant.CodeGatewayKindOff, fmt.Sprintf("the kind %s is not enabled", m.Kind)))
		case m.Kind == grant.KindLocalBridge && a.Bridge == "":
			problems = append(problems, spec.problem(grant.Mount{}, grant.CodeBridgeNotPrepared, "the attachment has no bridge yet"))
		default:
			specs = append(specs, spec)
		}
		if permission.denial == nil {
			attachments = append(attachments, attachment)
		}
	}
	return specs, attachments, problems
}

// admit expands and validates a spec for one Pod, and applies its policy. Its refusals do not depend on whether a
// Secret or another user's snapshot exists.
func (s *shared) admit(pod *corev1.Pod, spec mountSpec) (a admission) {
	a.cleaned, a.refusal = s.clean(pod, spec)
	if a.refusal != nil {
		return a
	}
	snapshot := spec.Snapshot
	a.ownSnapshot = s.ownSnapshot(spec, snapshot)
	if a.ownSnapshot != "" {
		snapshot, a.cleaned.UID = "", ownForkOrigin(spec.object)
	}
	a.decision, a.refusal = s.check(pod, spec, a.cleaned, snapshot)
	return a
}

// clean expands and validates a spec for one Pod.
func (s *shared) clean(pod *corev1.Pod, spec mountSpec) (grant.Mount, *grant.Refusal) {
	user := spec.object.Spec.UserName()
	source, err := s.expand("source", spec.Source, pod, user)
	if err != nil {
		return grant.Mount{}, &grant.Refusal{Code: grant.CodeInvalidSource, Message: err.Error()}
	}
	secret, err := s.expand("secret", spec.Secret, pod, user)
	if err != nil {
		return grant.Mount{}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: err.Error()}
	}
	m, err := grant.Clean(grant.Mount{
		UID: spec.object.Origin(), Kind: grant.Kind(spec.Kind), Source: source, Target: spec.Target, Mode: spec.mode(),
		AllowExec: spec.AllowExec == nil || *spec.AllowExec, Revision: spec.Revision, Secret: secret, Owner: spec.Owner,
		Branch: spec.Branch, Depth: int(spec.Depth),
	})
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		return grant.Mount{}, refusal
	}
	if isControllerSecret(pod, secretOf(m)) {
		return m, &grant.Refusal{Code: grant.CodeSecretRefused, Message: "the name of the Secret " + secretOf(m) + " is reserved for the controller: name another one"}
	}
	if m.Mode == grant.CopyOnWrite && spec.Size != "" {
		m.Size, err = grant.ParseSize(spec.Size)
		if err != nil {
			return m, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: "size: " + err.Error()}
		}
	}
	return m, nil
}

// resolve returns the grant entry for an admitted spec.
func (s *shared) resolve(pod *corev1.Pod, spec mountSpec, targetOwners map[string]string) (desiredMount, *grant.Refusal) {
	m := spec.cleaned
	if spec.refusal != nil {
		return desiredMount{Mount: m}, spec.refusal
	}
	if m.Mode == grant.CopyOnWrite {
		if refusal := s.resolveCopyOnWrite(pod, spec, &m); refusal != nil {
			return desiredMount{Mount: m}, refusal
		}
	}
	if spec.Role != "" && !slices.Contains(s.Roles, spec.Role) {
		return desiredMount{Mount: m}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: fmt.Sprintf("the role %s is not defined in the chart's controller.roles", spec.Role)}
	}
	targets := slices.Sorted(maps.Keys(targetOwners))
	if i := slices.IndexFunc(targets, func(other string) bool { return grant.Overlap(other, m.Target) }); i >= 0 {
		return desiredMount{Mount: m}, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: fmt.Sprintf("the target belongs to %s: choose another one", targetOwners[targets[i]])}
	}
	needsBridgeToken := m.Kind == grant.KindLocalBridge && m.Secret == "" && slices.Contains(s.EnabledKinds, m.Kind)
	desired := desiredMount{Mount: m, spec: spec}
	switch {
	case spec.Role != "" || needsBridgeToken:
		desired.managedSecret, desired.Secret = true, secretName(pod, spec.Role, m)
	case s.mayNeedCopy(pod, m) && !spec.decision.OwnedSecretOnly:
		state, _ := s.copyStateOf(pod, secretOf(m))
		desired.original, desired.use = secretOf(m), state.secretUse
		if !state.direct {
			desired.Secret = copyName(pod, desired.original)
		}
	}
	return desired, nil
}

var (
	referencePattern = regexp.MustCompile(`\$\(([^)]*)\)`) // $(...)
	templatePattern  = regexp.MustCompile(v1alpha1.TemplatePattern)
)

// expand replaces $(user), $(namespace) and each $(metadata.labels['KEY']) in a field's text. A Pod does not
// record who set a label, so only the keys in Config.Labels are allowed, which admission must protect.
// A missing or empty value is an error: the source would name a different directory, such as the parent of
// all home folders.
func (s *shared) expand(field, text string, pod *corev1.Pod, user string) (string, error) {
	if templatePattern.MatchString(text) {
		return "", fmt.Errorf("the %s looks like a template, but only $(user), $(namespace) and $(metadata.labels['KEY']) are expanded: write it in that form", field)
	}
	var err error
	expanded := referencePattern.ReplaceAllStringFunc(text, func(reference string) string {
		inner := reference[2 : len(reference)-1]
		key, isLabel := strings.CutPrefix(strings.TrimSuffix(inner, "']"), "metadata.labels['")
		switch value := pod.Labels[key]; {
		case inner == "namespace":
			return pod.Namespace
		case inner == "user" && user != "":
			return policy.EscapeUser(user)
		case inner == "user":
			err = fmt.Errorf("the %s has $(user), but the object has no user: set spec.user", field)
		case !isLabel || !strings.HasSuffix(inner, "']"):
			if strings.ContainsAny(text, "@:?#=&%") { // in a URL, the reference may be part of a password
				reference = "$(…)"
			}
			err = fmt.Errorf("unknown reference %s: write $(user), $(namespace), or a label as $(metadata.labels['KEY'])", reference)
		case !slices.Contains(s.Labels, key):
			err = fmt.Errorf("the label %s may not be used in a %s: it is not listed in the chart's controller.labels", key, field)
		case value == "":
			err = fmt.Errorf("the Pod has no label %s", key)
		default:
			return value
		}
		return reference
	})
	return expanded, err
}

// grantable returns the desired mounts whose Secret, if they need one, is in place. A mount that is already
// granted counts as having its Secret, because after a restart the Secrets have not been listed yet. A pinned
// entry is never left out.
func (s *shared) grantable(pod *corev1.Pod, desired []desiredMount) []grant.Mount {
	var mounts []grant.Mount
	credentials, current := s.credentials.forPod(pod), s.managedMounts(pod)
	for _, m := range desired {
		waiting := m.managedSecret && !credentials[m.Secret].exists || m.original != "" && !m.use.synced
		switch {
		case !m.use.revoked && (!waiting || containsMount(current, m.Mount)):
			mounts = append(mounts, m.Mount)
		case m.spec.pinned != nil:
			entry := *m.spec.pinned
			if m.use.revoked { // the Pod loses the credentials, and the agent keeps the changes
				entry.Secret = ""
			}
			mounts = append(mounts, entry)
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
		if c := credentials[m.Secret]; m.managedSecret && c.refusal != nil && s.Clock.Now().After(c.expires) {
			problems = append(problems, m.spec.problem(m.Mount, c.refusal.Code, c.refusal.Message))
		}
		if m.use.problem != "" {
			problems = append(problems, m.spec.problem(m.Mount, grant.CodeSecretRefused, m.use.problem))
		}
	}
	return problems
}

// mergeProblems returns a problem for each new mount if the Pod's grant annotation cannot be extended,
// because it is unreadable or would become too large.
func (s *shared) mergeProblems(pod *corev1.Pod, desired []desiredMount) (problems []problem) {
	current, mounts := s.managedMounts(pod), s.grantable(pod, desired)
	if !slices.ContainsFunc(mounts, func(m grant.Mount) bool { return !containsMount(current, m) }) {
		return nil
	}
	_, err := s.mergeGrant(pod, mounts)
	refusal, refused := errors.AsType[*grant.Refusal](err)
	for _, m := range desired {
		if refused && !containsMount(current, m.Mount) {
			problems = append(problems, m.spec.problem(m.Mount, refusal.Code, refusal.Message))
		}
	}
	return problems
}
