// Package plan decides what should stand in a Pod and what has to be done for
// it. It is pure: it reads no file, no clock and no mount table, so that every
// decision can be tested as a value.
package plan

import (
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/grant"
)

// Identity is what makes a grant the same grant: a change in any of it is a
// revocation followed by a grant. The kind is part of it although it is not
// hashed; the writer's uid is not.
type Identity struct {
	Kind      grant.Kind `json:"kind"`
	Source    string     `json:"source"`
	Mode      grant.Mode `json:"mode"`
	AllowExec bool       `json:"allow_exec"`
	Revision  string     `json:"revision,omitempty"`
	Secret    string     `json:"secret,omitempty"`
}

// Mount is one grant that passed every rule. Only Build makes one, so a path
// nobody has validated cannot be handed to a delivery.
type Mount struct {
	target   string
	origin   string
	identity Identity
	info     grant.KindInfo
}

// Target is the mount's place in the Pod's volume.
func (m Mount) Target() string { return m.target }

// Origin is the uid that the writer gave the grant.
func (m Mount) Origin() string { return m.origin }

// Identity is what the journal remembers m by.
func (m Mount) Identity() Identity { return m.identity }

// Source is what is mounted, in the form of m's kind.
func (m Mount) Source() string { return m.identity.Source }

// Kind is m's kind.
func (m Mount) Kind() grant.Kind { return m.identity.Kind }

// Delivery is how m is made.
func (m Mount) Delivery() grant.Delivery { return m.info.Delivery }

// CreatesSource tells whether a missing source is made rather than refused.
func (m Mount) CreatesSource() bool { return m.info.CreatesSource }

// ReadOnly tells whether m refuses writes: by its mode or by its kind.
func (m Mount) ReadOnly() bool { return m.info.ReadOnly || m.identity.Mode != grant.ReadWrite }

// NoExec tells whether nothing in m may be executed.
func (m Mount) NoExec() bool { return !m.identity.AllowExec }

// Plan is what one grant annotation comes to under a policy.
type Plan struct {
	// Hash is echoed in the answer.
	Hash   string
	Mounts []Mount
	// Refused are the entries that can never be mounted as they are.
	Refused []grant.Refusal
	// SetRefusal refuses the set: nothing new is mounted. It is about the set as it
	// is asked; see Steps for what it means for what stands.
	SetRefusal *grant.Refusal
	// Unreadable: the annotation could not be read, so nobody knows what it no
	// longer asks for. What stands stays.
	Unreadable bool
}

// Build applies the policy to a decoded set.
func Build(set grant.Set, pol Policy) Plan {
	p := Plan{Hash: set.Hash, Refused: slices.Clone(set.Refused), SetRefusal: set.Invalid, Unreadable: set.Invalid != nil}
	for _, m := range set.Mounts {
		mount, refusal := admit(m, pol)
		if refusal != nil {
			p.Refused = append(p.Refused, *refusal)
			continue
		}
		p.Mounts = append(p.Mounts, mount)
	}
	return p
}

// admit refuses a kind nobody serves before a Secret is looked at, so that a
// grant that cannot be applied leaves nothing behind suggesting that it was.
func admit(m grant.Mount, pol Policy) (Mount, *grant.Refusal) {
	refuse := func(code grant.Code, format string, args ...any) (Mount, *grant.Refusal) {
		return Mount{}, &grant.Refusal{Key: m.Target, Code: code, Message: fmt.Sprintf(format, args...)}
	}
	info, known := m.Kind.Info()
	switch {
	case !known:
		return refuse(grant.CodeUnsupportedKind, "no agent serves the kind %q", m.Kind)
	case !pol.EnabledKinds[m.Kind]:
		return refuse(info.UnsupportedCode(), "this agent does not serve the kind %q%s", m.Kind, enableHint(m, info, pol))
	case m.Secret != "" && !pol.Credentials:
		return refuse(grant.CodeSecretRefused, "this agent may not read Secrets, and the grant names %q%s", m.Secret, enableHint(m, info, pol))
	}
	return Mount{
		target: m.Target,
		origin: m.UID,
		info:   info,
		identity: Identity{
			Kind: m.Kind, Source: m.Source, Mode: m.Mode, AllowExec: m.AllowExec,
			Revision: m.Revision, Secret: m.Secret,
		},
	}, nil
}

// enableHint ends a refusal with the command that turns on what the grant needs: the kind,
// and the reading of Secrets, without which the chart serves no bucket.
func enableHint(m grant.Mount, info grant.KindInfo, pol Policy) string {
	var set string
	if !pol.EnabledKinds[m.Kind] {
		set += " --set " + info.HelmSetting()
	}
	if !pol.Credentials && (m.Secret != "" || info.NeedsCredentials) {
		set += " --set nodeMountGateway.credentials=true"
	}
	if set == "" {
		return ""
	}
	if pol.ReleaseNamespace != "" {
		set = " -n " + pol.ReleaseNamespace + set
	}
	return ": `node-mounts install" + set + "` turns it on"
}

// ActualMount is a mount that the journal has for the Pod.
type ActualMount struct {
	Target   string
	Identity Identity
	// Mounted: it was completely made, and nothing says that it is to go.
	Mounted bool
}

// Steps are what leads from what stands to what is asked. Revocations come
// first, and are never held up by a cap or a refusal.
type Steps struct {
	Revoke []string // targets
	Grant  []Mount
	Keep   []Mount
}

// Diff compares what stands with the plan.
func Diff(actual []ActualMount, p Plan) Steps {
	var s Steps
	desired := make(map[string]Mount, len(p.Mounts))
	for _, m := range p.Mounts {
		desired[m.target] = m
	}
	kept := make(map[string]bool, len(actual))
	for _, st := range actual {
		m, ok := desired[st.Target]
		switch {
		case st.Mounted && (ok && m.identity == st.Identity || p.Unreadable):
			kept[st.Target] = true
		default:
			s.Revoke = append(s.Revoke, st.Target)
		}
	}
	for _, m := range p.Mounts {
		if kept[m.target] {
			s.Keep = append(s.Keep, m)
		} else if p.SetRefusal == nil {
			s.Grant = append(s.Grant, m)
		}
	}
	return s
}

// CheckLimits refuses the plan as a whole where it asks for something new and would
// exceed a cap. others is how many mounts stand in the node's other Pods. A set
// that asks for nothing new is never refused: what stands is not taken away
// because a cap was lowered.
func (p Plan) CheckLimits(steps Steps, others int, pol Policy) *grant.Refusal {
	n := len(steps.Keep) + len(steps.Grant)
	var msg string
	switch {
	case len(steps.Grant) == 0:
		return nil
	case n > pol.MaxPerPod:
		msg = fmt.Sprintf("the set asks for %d mounts; a Pod may have %d", n, pol.MaxPerPod)
	case others+n > pol.MaxPerNode:
		// Not how many there are: the answer would change with every other Pod.
		msg = fmt.Sprintf("the set asks for %d mounts, and with those of its other Pods this node would have more than %d", n, pol.MaxPerNode)
	default:
		return nil
	}
	return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeTooManyMounts, Message: msg}
}
