// Package plan computes the desired mounts of a Pod and the steps that lead to them. It reads no
// files, clock or mount table, so every decision can be tested as a pure function.
package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/grant"
)

// Identity holds the fields that define a grant. If any of them changes, the old mount is revoked
// and a new one is mounted. The kind is included although the set's hash omits it; the writer's uid
// is not.
type Identity struct {
	Kind      grant.Kind `json:"kind"`
	Source    string     `json:"source"`
	Mode      grant.Mode `json:"mode"`
	AllowExec bool       `json:"allow_exec"`
	Revision  string     `json:"revision,omitempty"`
	Secret    string     `json:"secret,omitempty"`
	Owner     string     `json:"owner,omitempty"` // of a FUSE or copy-on-write mount, as the grant names it
	Size      int64      `json:"size,omitempty"`
	Snapshot  string     `json:"snapshot,omitempty"`
	Branch    string     `json:"branch,omitempty"`
	Depth     int        `json:"depth,omitempty"`
	ResetAt   string     `json:"reset_at,omitempty"`
}

// Delivery returns the delivery, which selects the mounter, or "" for an unknown kind.
func (id Identity) Delivery() grant.Delivery {
	if id.Mode == grant.CopyOnWrite {
		return grant.DeliveryOverlay
	}
	info, _ := id.Kind.Info()
	return info.Delivery
}

// Mount is a grant that has passed validation and the policy. Only Build creates one, so an
// unvalidated path cannot reach a mounter.
type Mount struct {
	target   string
	origin   string
	identity Identity
	owner    grant.Owner
	info     grant.KindInfo
}

// Target returns the mount's path relative to the Pod's volume.
func (m Mount) Target() string { return m.target }

// Origin returns the uid that the writer gave the grant.
func (m Mount) Origin() string { return m.origin }

// Identity returns the fields that the journal records for m.
func (m Mount) Identity() Identity { return m.identity }

// Source returns the source, in the format of m's kind.
func (m Mount) Source() string { return m.identity.Source }

// Owner returns the owner of a directory that m creates, and of the files of a FUSE or copy-on-write mount.
func (m Mount) Owner() grant.Owner { return m.owner }

// Kind returns m's kind.
func (m Mount) Kind() grant.Kind { return m.identity.Kind }

// AsReadOnly returns the grant that mounts m's source read-only, such as the base of a copy-on-write mount.
func (m Mount) AsReadOnly() Mount {
	m.identity.Mode = grant.ReadOnly
	return m
}

// CreatesSource reports whether a missing source is created rather than refused.
func (m Mount) CreatesSource() bool { return m.info.CreatesSource }

// ReadOnly reports whether m is read-only, because of its mode or its kind.
func (m Mount) ReadOnly() bool {
	mode := m.identity.Mode
	return mode != grant.CopyOnWrite && (m.info.ReadOnly || mode != grant.ReadWrite)
}

// NoExec reports whether m is mounted noexec.
func (m Mount) NoExec() bool { return !m.identity.AllowExec }

// Plan is the desired state that results from a grant annotation and a policy.
type Plan struct {
	// Hash is the set's hash, which the status repeats.
	Hash   string
	Mounts []Mount
	// Refused are the entries that cannot be mounted unless they are changed.
	Refused []grant.Refusal
	// SetRefusal, if not nil, refuses the whole set: nothing new is mounted. Diff decides what
	// happens to existing mounts.
	SetRefusal *grant.Refusal
	// Unreadable is true if the annotation could not be decoded. The desired state is then unknown,
	// so existing mounts are kept.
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

// admit applies the policy to one entry. It checks the kind before the Secret, so that the refusal
// of a disabled kind does not suggest that only the Secret is the problem.
func admit(m grant.Mount, pol Policy) (Mount, *grant.Refusal) {
	refuse := func(code grant.Code, format string, args ...any) (Mount, *grant.Refusal) {
		return Mount{}, &grant.Refusal{Key: m.Target, Code: code, Message: fmt.Sprintf(format, args...)}
	}
	if m.Kind == grant.KindSecret {
		m.Secret = cmp.Or(m.Secret, m.Source)
	}
	owner, err := grant.ParseOwner(m.Owner)
	if err != nil { // the grant names none
		owner = pol.Owner
	}
	info, known := m.Kind.Info()
	if info.Delivery != grant.DeliveryProcess && m.Mode != grant.CopyOnWrite {
		m.Owner = "" // it changes no existing directory, so a new one is no reason to remount
	}
	switch {
	case !known:
		return refuse(grant.CodeUnsupportedKind, "no agent serves the kind %q", m.Kind)
	case m.Suspended:
		return refuse(grant.CodePolicyDenied, "its MountPolicy no longer allows the mount, and its changes are kept: `kubectl get podmounts -o wide` shows the reason")
	case !pol.EnabledKinds[m.Kind]:
		return refuse(info.UnsupportedCode(), "this agent does not serve the kind %q%s", m.Kind, enableHint(m, info, pol))
	case m.Mode == grant.CopyOnWrite && !pol.CopyOnWrite():
		return refuse(grant.CodeUnsupportedKind, "this agent does not serve the mode %q%s", m.Mode, enableHint(m, info, pol))
	case m.Secret != "" && !pol.Credentials:
		return refuse(grant.CodeSecretRefused, "this agent may not read Secrets, and the grant names %q%s", m.Secret, enableHint(m, info, pol))
	}
	return Mount{
		target: m.Target,
		origin: m.UID,
		owner:  owner,
		info:   info,
		identity: Identity{
			Kind: m.Kind, Source: m.Source, Mode: m.Mode, AllowExec: m.AllowExec,
			Revision: m.Revision, Secret: m.Secret, Owner: m.Owner, Size: m.Size, Snapshot: m.Snapshot, ResetAt: m.ResetAt,
			Branch: m.Branch, Depth: m.Depth,
		},
	}, nil
}

// enableHint returns the suffix of a refusal that names the Helm values that enable what the grant needs:
// its kind, its mode, and access to Secrets, which the chart requires for the kinds that read them.
func enableHint(m grant.Mount, info grant.KindInfo, pol Policy) string {
	var values []string
	if !pol.EnabledKinds[m.Kind] {
		values = append(values, info.HelmSetting())
	}
	if m.Mode == grant.CopyOnWrite && m.Kind != grant.KindEmpty && !pol.CopyOnWrite() {
		values = append(values, grant.CopyOnWriteValue+"=true")
	}
	if !pol.Credentials && (m.Secret != "" || info.NeedsCredentials) {
		values = append(values, "credentials=true")
	}
	if values == nil {
		return ""
	}
	return ": an administrator can set the Helm value " + strings.Join(values, ",")
}

// ActualMount is a mount that the journal records for the Pod.
type ActualMount struct {
	Target   string
	Identity Identity
	// Mounted is false if the mount is incomplete or is being unmounted.
	Mounted bool
}

// Steps lead from the actual mounts to the desired ones. Revocations run first; limits and refusals
// never block them.
type Steps struct {
	Revoke []string // targets
	Grant  []Mount
	Keep   []Mount
}

// Diff compares the actual mounts with the plan.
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

// CheckLimits returns a refusal of the whole set if its new mounts would exceed a limit, and nil
// otherwise. others is the number of mounts in the node's other Pods. A set without new mounts is
// never refused, so lowering a limit unmounts nothing.
func (p Plan) CheckLimits(steps Steps, others int, pol Policy) *grant.Refusal {
	n := len(steps.Keep) + len(steps.Grant)
	var msg string
	switch {
	case len(steps.Grant) == 0:
		return nil
	case n > pol.MaxPerPod:
		msg = fmt.Sprintf("the set asks for %d mounts; a Pod may have %d", n, pol.MaxPerPod)
	case others+n > pol.MaxPerNode:
		// The message omits the node's count, or the status would change whenever another Pod does.
		msg = fmt.Sprintf("the set asks for %d mounts, and with those of its other Pods this node would have more than %d", n, pol.MaxPerNode)
	default:
		return nil
	}
	return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeTooManyMounts, Message: msg}
}
