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
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

func isOurs(uid string) bool { return strings.HasPrefix(uid, v1alpha1.OriginPrefix) }

// problem is why a folder of an object is not granted to a Pod. Without a message it is not meant for this one.
type problem struct {
	of         types.UID // the object
	target     string
	code       grant.Code
	message    string
	isOptional bool        // the Pod starts without it
	mount      grant.Mount // for the audit trail: it has a source only if that is valid
}

// problem returns the refusal of a folder. m is its cleaned mount, or the zero value if it is invalid.
func (f folder) problem(m grant.Mount, code grant.Code, message string) problem {
	if m.Target == "" {
		m = grant.Mount{UID: f.of.Origin(), Kind: grant.Kind(f.Kind), Target: f.Target, Mode: f.mode()}
	}
	return problem{f.of.UID, f.Target, code, message, f.isAttached, m}
}

func (f folder) mode() grant.Mode {
	info, _ := grant.Kind(f.Kind).Info()
	return cmp.Or(grant.Mode(f.Mode), info.DefaultMode())
}

// desiredMount is what a folder comes to for a Pod.
type desiredMount struct {
	grant.Mount
	from      folder
	hasSecret bool // that is made here
}

// wanted is what all objects together ask for a Pod, and what of it cannot be.
type wanted struct {
	desiredMounts []desiredMount
	problems      []problem
	attached      []client.Attachment
}

// problems returns every reason why a mount is not granted to a Pod.
func (c *Controller) problems(p *corev1.Pod, w wanted) []problem {
	return slices.Concat(w.problems, c.refused(p, w.desiredMounts), c.unfit(p, w.desiredMounts))
}

// wanted computes the mounts of a Pod from the objects that select it. Where two objects have the same target,
// the older one wins; other writers' grants stay. A terminating or finished Pod gets nothing new.
func (c *Controller) wanted(ctx context.Context, p *corev1.Pod) (w wanted, err error) {
	about, err := c.objects(ctx, p)
	if err != nil {
		return w, err
	}
	var folders []folder
	for i := range about {
		more, attached, problems := c.folders(&about[i])
		folders, w.attached, w.problems = append(folders, more...), append(w.attached, attached...), append(w.problems, problems...)
	}
	taken, homes := map[string]string{}, []string{} // who has a target, and which home folders were asked for
	granted := grant.Decode(p.Annotations[c.Names.Mounts]).Mounts
	for _, m := range granted {
		if !isOurs(m.UID) {
			taken[m.Target] = "somebody else, who has granted it by the annotation or the command"
			if m.Kind == grant.KindFiles {
				homes = append(homes, m.Source)
			}
		}
	}
	for _, f := range folders {
		if source, err := c.expand(f.Source, p); err == nil && f.Kind == string(grant.KindFiles) && !f.OnlyWithHome {
			homes = append(homes, strings.Trim(source, "/"))
		}
	}
	for _, f := range folders {
		one, refusal := c.resolve(p, f, taken)
		if f.OnlyWithHome && (len(homes) == 0 || slices.Contains(homes, one.Source)) {
			w.problems = append(w.problems, problem{of: f.of.UID, target: f.Target})
			continue
		}
		if refusal != nil {
			w.problems = append(w.problems, f.problem(one.Mount, refusal.Code, refusal.Message))
			continue
		}
		if isEnding(p) && !containsMount(granted, one.Mount) {
			continue
		}
		taken[one.Target] = fmt.Sprintf("the PodMounts %q, which has %s already", f.of.Name, one.Target)
		w.desiredMounts = append(w.desiredMounts, one)
	}
	return w, nil
}

// resolve returns the mount that a folder becomes in a Pod, or why it is refused.
func (c *Controller) resolve(p *corev1.Pod, f folder, taken map[string]string) (desiredMount, *grant.Refusal) {
	source, err := c.expand(f.Source, p)
	if err != nil {
		return desiredMount{}, &grant.Refusal{Code: grant.CodeInvalidSource, Message: err.Error()}
	}
	m, err := grant.Clean(grant.Mount{
		UID: f.of.Origin(), Kind: grant.Kind(f.Kind), Source: source, Target: f.Target, Mode: f.mode(),
		AllowExec: f.AllowExec == nil || *f.AllowExec, Revision: f.Revision, Secret: f.Secret,
	})
	if refusal, refused := errors.AsType[*grant.Refusal](err); refused {
		return desiredMount{}, refusal
	}
	if f.Role != "" && !slices.Contains(c.Roles, f.Role) {
		return desiredMount{Mount: m}, &grant.Refusal{Code: grant.CodeSecretRefused, Message: fmt.Sprintf("the role %s is not known: the chart's controller.roles says which are", f.Role)}
	}
	beside := slices.Sorted(maps.Keys(taken))
	if i := slices.IndexFunc(beside, func(other string) bool { return grant.Overlap(other, m.Target) }); i >= 0 {
		return desiredMount{Mount: m}, &grant.Refusal{Code: grant.CodeInvalidGrant, Message: fmt.Sprintf("the target belongs to %s: choose another one", taken[beside[i]])}
	}
	isBridge := m.Kind == grant.KindLocalBridge && m.Secret == "" && slices.Contains(c.Serves, m.Kind)
	if f.Role != "" || isBridge {
		m.Secret = secretOf(p, f.Role, m)
	}
	return desiredMount{m, f, f.Role != "" || isBridge}, nil
}

// reference is a label of the Pod in a source.
var reference = regexp.MustCompile(`\$\(([^)]*)\)`)

var template = regexp.MustCompile(v1alpha1.TemplatePattern)

const labelForm = "metadata.labels['"

// expand puts the Pod's labels into a source. Nothing on a Pod proves who wrote a label: only those
// count that the cluster's admission guards. One that is missing or empty would make another folder of
// the source, such as everybody's.
func (c *Controller) expand(source string, p *corev1.Pod) (string, error) {
	if template.MatchString(source) {
		return "", errors.New("the source looks like a template, but only $(metadata.labels['KEY']) is expanded: write a label in that form")
	}
	var problem error
	expanded := reference.ReplaceAllStringFunc(source, func(text string) string {
		inner := text[2 : len(text)-1]
		key, isLabel := strings.CutPrefix(strings.TrimSuffix(inner, "']"), labelForm)
		switch value := p.Labels[key]; {
		case !isLabel || !strings.HasSuffix(inner, "']"):
			if strings.ContainsAny(source, "@:?#=&%") { // a URL: the text may be part of a password
				text = "$(…)"
			}
			problem = fmt.Errorf("%s is not known: write a label as $(metadata.labels['KEY'])", text)
		case !slices.Contains(c.Labels, key):
			problem = fmt.Errorf("the label %s may not be used in a source: the chart's controller.labels says which may", key)
		case value == "":
			problem = fmt.Errorf("the Pod has no label %s", key)
		default:
			return value
		}
		return text
	})
	return expanded, problem
}
