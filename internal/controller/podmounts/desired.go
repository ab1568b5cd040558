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
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// mountSpec is a mount from an object's spec.mounts, or one derived from its spec.attachments.
type mountSpec struct {
	v1alpha1.Mount
	object   *v1alpha1.PodMounts
	optional bool // true for an attachment: a Pod is ready without it

	// pinned is the copy-on-write entry that the Pod has from this spec, or nil. See pinEntries.
	pinned *grant.Mount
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
	objectUID  types.UID
	objectName string
	target     string
	code       grant.Code
	message    string
	optional   bool        // the Pod is ready without the mount
	mount      grant.Mount // for the audit log; it has a source only if the source is valid
}

// problem returns a problem for spec. m is its cleaned mount, or the zero value if it is invalid.
func (spec mountSpec) problem(m grant.Mount, code grant.Code, message string) problem {
	if m.Target == "" {
		m = grant.Mount{UID: spec.object.Origin(), Kind: grant.Kind(spec.Kind), Target: spec.Target, Mode: spec.mode()}
	}
	return problem{spec.object.UID, spec.object.Name, spec.Target, code, message, spec.optional, m}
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
	attachments []nodemounts.Attachment
	problems    []problem // for the specs that are not in mounts
}

// desiredState computes a Pod's mounts from the objects that select it, without calling the API server.
// If two targets overlap, a pinned entry or another writer's grant wins over an object, and an older object
// over a newer one.
// A terminating Pod gets no new mounts.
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
	var homes []string                  // sources of the Pod's home folders, apart from onlyWithHome mounts
	granted := grant.Decode(pod.Annotations[s.Names.Mounts]).Mounts
	for _, m := range granted {
		if !isManaged(m.UID) {
			targetOwners[m.Target] = "a grant that was written directly, with the CLI or as an annotation"
			if m.Kind == grant.KindFiles {
				homes = append(homes, m.Source)
			}
		}
	}
	pinEntries(specs, granted)
	for _, spec := range specs {
		if spec.pinned != nil {
			targetOwners[spec.pinned.Target] = spec.describeOwner(spec.pinned.Target)
		}
		if source, err := s.expandLabels("source", spec.Source, pod); err == nil && spec.Kind == string(grant.KindFiles) && !spec.OnlyWithHome {
			homes = append(homes, strings.Trim(source, "/"))
		}
	}
	for _, spec := range specs {
		m, refusal := s.resolve(pod, spec, targetOwners)
		switch {
		case spec.pinned != nil:
			if refusal != nil {
				desired.problems = append(desired.problems, spec.problem(m.Mount, refusal.Code, refusal.Message+" (the Pod keeps the mount as it was)"))
			}
			if refusal != nil || isTerminating(pod) {
				m = s.keepPinned(pod, spec)
			}
			desired.mounts = append(desired.mounts, m)
		case spec.OnlyWithHome && (len(homes) == 0 || slices.Contains(homes, m.Source)):
			desired.problems = append(desired.problems, problem{objectUID: spec.object.UID, target: spec.Target})
		case refusal != nil:
			desired.problems = append(desired.problems, spec.problem(m.Mount, refusal.Code, refusal.Message))
		case !isTerminating(pod) || containsMount(granted, m.Mount):
			targetOwners[m.Target] = spec.describeOwner(m.Target)
			desired.mounts = append(desired.mounts, m)
		}
	}
	return desired, nil
}

// mountSpecs returns an object's mounts including its mountable attachments, all of its attachments in the
// form of the Pod's annotation, and a problem for each attachment that should be mounted but cannot be.
func (s *shared) mountSpecs(o *v1alpha1.PodMounts) (specs []mountSpec, attachments []nodemounts.Attachment, problems []problem) {
	for _, m := range o.Spec.Mounts {
		specs = append(specs, mountSpec{Mount: m, object: o})
	}
	for _, a := range o.Spec.Attachments {
		attachment := nodemounts.Attachment{
			UID: a.UID, Kind: a.Kind, Delivery: a.Delivery, Source: a.Source, Target: a.Target, Mode: grant.Mode(a.Mode),
			Bridge: a.Bridge, AttachedBy: o.Origin(),
		}
		m, mountable := attachment.Mount()
		attachment.Source = ""
		spec := mountSpec{object: o, optional: true, Mount: v1alpha1.Mount{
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
		attachments = append(attachments, attachment)
	}
	return specs, attachments, problems
}

// resolve expands and validates a spec for one Pod.
func (s *shared) resolve(pod *corev1.Pod, spec mountSpec, targetOwners map[string]string) (desiredMount, *grant.Refusal) {
	source, err := s.expandLabels("source", spec.Source, pod)
	if err != nil {
		return desiredMount{}, &grant.Refusal{Code: grant.CodeInvalidSource, Message: err.Error()}
	}
	secret, err := s.expandLabels("secret", spec.Secret, pod)
	if err != nil {
		return desiredMount{}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: err.Error()}
	}
	m, err := grant.Clean(grant.Mount{
		UID: spec.object.Origin(), Kind: grant.Kind(spec.Kind), Source: source, Target: spec.Target, Mode: spec.mode(),
		AllowExec: spec.AllowExec == nil || *spec.AllowExec, Revision: spec.Revision, Secret: secret, Owner: spec.Owner,
	})
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		return desiredMount{}, refusal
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
	if i := slices.IndexFunc(targets, func(other string) bool { return grant.Overlap(other, m.Target) }); i >= 0 && spec.pinned == nil {
		return desiredMount{Mount: m}, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: fmt.Sprintf("the target belongs to %s: choose another one", targetOwners[targets[i]])}
	}
	needsBridgeToken := m.Kind == grant.KindLocalBridge && m.Secret == "" && slices.Contains(s.EnabledKinds, m.Kind)
	desired := desiredMount{Mount: m, spec: spec}
	switch {
	case spec.Role != "" || needsBridgeToken:
		desired.managedSecret, desired.Secret = true, secretName(pod, spec.Role, m)
	case s.mayNeedCopy(pod, m):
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

// expandLabels replaces each $(metadata.labels['KEY']) in a field's text with the Pod's label. A Pod does not
// record who set a label, so only the keys in Config.Labels are allowed, which admission must protect.
// A missing or empty label is an error: the source would name a different directory, such as the parent of
// all home folders.
func (s *shared) expandLabels(field, text string, pod *corev1.Pod) (string, error) {
	if templatePattern.MatchString(text) {
		return "", fmt.Errorf("the %s looks like a template, but only $(metadata.labels['KEY']) is expanded: write a label in that form", field)
	}
	var err error
	expanded := referencePattern.ReplaceAllStringFunc(text, func(reference string) string {
		inner := reference[2 : len(reference)-1]
		key, isLabel := strings.CutPrefix(strings.TrimSuffix(inner, "']"), "metadata.labels['")
		switch value := pod.Labels[key]; {
		case !isLabel || !strings.HasSuffix(inner, "']"):
			if strings.ContainsAny(text, "@:?#=&%") { // in a URL, the reference may be part of a password
				reference = "$(…)"
			}
			err = fmt.Errorf("unknown reference %s: write a label as $(metadata.labels['KEY'])", reference)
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
