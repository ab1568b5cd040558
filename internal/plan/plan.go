// Package plan computes the desired mounts of a Pod and the steps that lead to them. It reads no
// files, clock or mount table, so every decision can be tested as a pure function.
package plan

import (
	"cmp"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
)

// Identity holds the fields that define a grant. If any of them changes, the old mount is revoked
// and a new one is mounted. The kind is included although the set's hash omits it; the writer's uid
// is not.
type Identity struct {
	Kind      grant.Kind  `json:"kind"`
	Source    string      `json:"source"`
	Mode      grant.Mode  `json:"mode"`
	AllowExec bool        `json:"allow_exec"`
	Revision  string      `json:"revision,omitempty"`
	Secret    string      `json:"secret,omitempty"`
	Owner     string      `json:"owner,omitempty"` // resolved for a Secret; as in the grant for a FUSE mount or a copy; else ""
	FileMode  fs.FileMode `json:"file_mode,omitempty"`
	User      string      `json:"user,omitempty"`
	Size      int64       `json:"size,omitempty"`
	Snapshot  string      `json:"snapshot,omitempty"`
	Branch    string      `json:"branch,omitempty"`
	Depth     int         `json:"depth,omitempty"`
	Workspace string      `json:"workspace,omitempty"`

	LFSPointers bool `json:"lfs_pointers,omitempty"`
}

// IsCopy reports whether the mount shows a writable copy.
func (id Identity) IsCopy() bool { return id.Mode == grant.CopyOnWrite }

// MayHaveStoredBase reports whether the mount is a workspace or a copy of a snapshot, and its base is a commit.
// It needs neither the Git server nor its Secret once the store has that commit.
func (id Identity) MayHaveStoredBase() bool {
	startsFromStore := id.Workspace != "" || id.Snapshot != ""
	return id.Kind == grant.KindGit && startsFromStore
}

// Delivery returns the delivery, which selects the mounter, or "" for an unknown kind.
func (id Identity) Delivery() grant.Delivery {
	if id.IsCopy() {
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
	// demoted is true if the grant has the mode rw, which its kind does not allow.
	demoted bool
	// These are not part of the identity, because a change needs no remount.
	saveInterval time.Duration
	takeover     string
	minRecord    int64
}

// Target returns the mount's path relative to the Pod's volume.
func (m Mount) Target() string { return m.target }

// Origin returns the uid that the writer gave the grant.
func (m Mount) Origin() string { return m.origin }

// Identity returns the fields that the journal records for m.
func (m Mount) Identity() Identity { return m.identity }

// Source returns the source, in the format of m's kind.
func (m Mount) Source() string { return m.identity.Source }

// Owner returns the owner of a directory that m creates, and of the files of a FUSE mount or a copy.
func (m Mount) Owner() grant.Owner { return m.owner }

// Kind returns m's kind.
func (m Mount) Kind() grant.Kind { return m.identity.Kind }

// WorkspaceSettings returns grant.Mount.SaveInterval and grant.Mount.Takeover.
func (m Mount) WorkspaceSettings() (time.Duration, string) { return m.saveInterval, m.takeover }

// MinRecord returns grant.Mount.MinRecord.
func (m Mount) MinRecord() int64 { return m.minRecord }

// CopyKey holds the fields of a grant that select a writable copy of its Pod.
type CopyKey struct {
	Target    string     `json:"target"`
	User      string     `json:"user,omitempty"`
	Base      grant.Base `json:"base"` // without the depth
	Snapshot  string     `json:"snapshot,omitempty"`
	Workspace string     `json:"workspace,omitempty"`
}

// Resolved returns k with an image's reference replaced by the digest in base, which is what that reference has resolved
// to. An image has the same files under any name, so all its names select the same copy.
func (k CopyKey) Resolved(base grant.Base) CopyKey {
	if k.Base.Kind == grant.KindImage {
		k.Base.Source = grant.ImageDigest(base.Source)
	}
	return k
}

// Grant returns a grant with this key.
func (k CopyKey) Grant() grant.Mount {
	return grant.Mount{Kind: k.Base.Kind, Source: k.Base.Source, Revision: k.Base.Revision, Target: k.Target, Mode: grant.CopyOnWrite, User: k.User, Snapshot: k.Snapshot, Workspace: k.Workspace}
}

// CopyKey returns the key of m's copy, or the zero value if its mode is not cow.
func (m Mount) CopyKey() CopyKey {
	id := m.identity
	if !id.IsCopy() {
		return CopyKey{}
	}
	base := grant.Mount{Kind: id.Kind, Source: id.Source, Revision: id.Revision}.Base()
	return CopyKey{Target: m.target, User: id.User, Base: base, Snapshot: id.Snapshot, Workspace: id.Workspace}
}

// Note returns a message for the status, or "". There is one if the grant has the mode rw, but its kind can be written
// only as a copy.
func (m Mount) Note() string {
	if m.demoted && m.info.CopyOnWrite {
		return `mounted read-only: to write to it, use the mode "cow"`
	}
	return ""
}

// AsReadOnly returns the grant that mounts m's source read-only, such as the base of a copy.
func (m Mount) AsReadOnly() Mount {
	m.identity.Mode = grant.ReadOnly
	return m
}

// ShiftOwner returns m with these offsets added to the IDs of its owner.
func (m Mount) ShiftOwner(uid, gid int) Mount {
	m.owner = grant.Owner{UID: m.owner.UID + uid, GID: m.owner.GID + gid}
	return m
}

// CreatesSource reports whether a missing source is created rather than refused.
func (m Mount) CreatesSource() bool { return m.info.CreatesSource }

// ReadOnly reports whether m is read-only, because of its mode or its kind.
func (m Mount) ReadOnly() bool {
	return m.identity.Mode != grant.CopyOnWrite && m.identity.Mode != grant.ReadWrite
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

// UsesCopy reports whether one of the plan's mounts has this key.
func (p Plan) UsesCopy(key CopyKey) bool {
	return key != CopyKey{} && slices.ContainsFunc(p.Mounts, func(m Mount) bool { return m.CopyKey() == key })
}

// SaveInterval returns the grant.Mount.SaveInterval of a workspace, if the plan mounts it.
func (p Plan) SaveInterval(workspace string) (_ time.Duration, isMounted bool) {
	i := slices.IndexFunc(p.Mounts, func(m Mount) bool { return m.identity.Workspace == workspace })
	if i < 0 {
		return 0, false
	}
	return p.Mounts[i].saveInterval, true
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
	owner, err := grant.ParseOwner(m.Owner)
	if err != nil { // the grant names none
		owner = pol.Owner
	}
	info, known := m.Kind.Info()
	ownsAllFiles := info.Delivery == grant.DeliveryProcess || m.Mode == grant.CopyOnWrite
	if m.Kind == grant.KindSecret {
		m.Secret = cmp.Or(m.Secret, m.Source)
		m.Owner, m.FileMode = secretPermissions(m, owner, pol)
	} else if !ownsAllFiles {
		m.Owner = "" // The owner applies only to a directory that is created, so a new one is no reason to remount.
	}
	switch {
	case !known:
		return refuse(grant.CodeUnsupportedKind, "no agent serves the kind %q", m.Kind)
	case !pol.EnabledKinds[m.Kind]:
		return refuse(info.UnsupportedCode(), "this agent does not serve the kind %q%s", info.Name, enableHint(m, info, pol))
	case m.Mode == grant.CopyOnWrite && !pol.CopyOnWrite():
		return refuse(grant.CodeUnsupportedKind, "this agent does not serve the mode %q%s", m.Mode, enableHint(m, info, pol))
	case needsStore(m) && pol.LacksStore:
		return refuse(grant.CodeUnsupportedKind, "this agent has no store for workspaces and snapshots%s", enableHint(m, info, pol))
	case m.Secret != "" && !pol.Credentials:
		return refuse(grant.CodeSecretRefused, "this agent may not read Secrets, and the grant names %q%s", m.Secret, enableHint(m, info, pol))
	case m.Kind == grant.KindBucket && pol.Store.Overlaps(m.Source):
		return refuse(grant.CodeInvalidSource, "%s", storeurl.OverlapMessage)
	}
	return Mount{
		target:       m.Target,
		origin:       m.UID,
		owner:        owner,
		info:         info,
		demoted:      m.EffectiveMode() != m.Mode,
		saveInterval: m.SaveInterval, takeover: m.Takeover, minRecord: m.MinRecord,
		identity: Identity{
			Kind: m.Kind, Source: m.Source, Mode: m.EffectiveMode(), AllowExec: m.AllowExec,
			Revision: m.Revision, Secret: m.Secret, Owner: m.Owner, Size: m.Size, Snapshot: m.Snapshot,
			Branch: m.Branch, Depth: m.Depth, FileMode: m.FileMode, User: m.User, Workspace: m.Workspace, LFSPointers: m.LFSPointers,
		},
	}, nil
}

func needsStore(m grant.Mount) bool { return m.Workspace != "" || m.Snapshot != "" }

// secretPermissions returns the owner and the mode of a Secret's files. ssh refuses a key that belongs to its user and
// that others can read. So by default only the owner can read the files; if only the image knows the Pod's user, all
// can, and they belong to the user nobody.
func secretPermissions(m grant.Mount, owner grant.Owner, pol Policy) (string, fs.FileMode) {
	if m.FileMode == 0 && m.Owner == "" && !pol.OwnerIsPodUser {
		return "65534:65534", 0o444
	}
	return owner.String(), cmp.Or(m.FileMode, 0o400)
}

// enableHint returns the suffix of a refusal that names the Helm values that enable what the grant needs:
// its kind, its mode, a store, and access to Secrets, which the chart requires for the kinds that read them.
func enableHint(m grant.Mount, info grant.KindInfo, pol Policy) string {
	var values []string
	if !pol.EnabledKinds[m.Kind] {
		values = append(values, info.HelmSetting())
	}
	if m.Mode == grant.CopyOnWrite && m.Kind != grant.KindEmpty && !pol.CopyOnWrite() {
		values = append(values, grant.CopyOnWriteValue+"=true")
	}
	readsSecret := m.Secret != "" || info.NeedsCredentials
	if readsSecret && !pol.Credentials {
		values = append(values, "credentials=true")
	}
	var settings []string
	if values != nil {
		settings = append(settings, strings.Join(values, ","))
	}
	if needsStore(m) && pol.LacksStore {
		settings = append(settings, grant.StoreValues)
	}
	if settings == nil {
		return ""
	}
	return ": an administrator can set the Helm value " + strings.Join(settings, ", and ")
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
	for _, existing := range actual {
		m, isDesired := desired[existing.Target]
		isUnchanged := isDesired && m.identity == existing.Identity
		mayStay := isUnchanged || p.Unreadable
		if existing.Mounted && mayStay {
			kept[existing.Target] = true
		} else {
			s.Revoke = append(s.Revoke, existing.Target)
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
// otherwise. unusedCopies is the number of the Pod's copies that the set does not use; they count as mounts.
// inOtherPods is the number of mounts in the node's other Pods. A set without new mounts is never refused,
// so lowering a limit unmounts nothing.
func (p Plan) CheckLimits(steps Steps, unusedCopies, inOtherPods int, pol Policy) *grant.Refusal {
	if len(steps.Grant) == 0 {
		return nil
	}
	mounts := len(steps.Keep) + len(steps.Grant)
	var copies, bridges int
	for _, m := range p.Mounts {
		if m.identity.IsCopy() {
			copies++
		} else if m.Kind() == grant.KindBridge {
			bridges++
		}
	}
	var discardHint string
	if unusedCopies > 0 {
		discardHint = fmt.Sprintf(", and its %d unmounted copies count too: discard them", unusedCopies)
	}
	refuse := func(format string, args ...any) *grant.Refusal {
		return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeTooManyMounts, Message: fmt.Sprintf(format, args...)}
	}
	switch {
	case mounts+unusedCopies > pol.MaxPerPod:
		return refuse("the set asks for %d mounts; a Pod may have %d%s", mounts, pol.MaxPerPod, discardHint)
	case copies+unusedCopies > grant.MaxCopies:
		return refuse("the set asks for %d writable copies; a Pod may have %d%s", copies, grant.MaxCopies, discardHint)
	case bridges > grant.MaxBridges:
		return refuse("the set asks for %d bridges; a Pod may have %d", bridges, grant.MaxBridges)
	case inOtherPods+mounts+unusedCopies > pol.MaxPerNode:
		// The message omits the node's count, or the status would change whenever another Pod does.
		return refuse("the set asks for %d mounts, and with those of its other Pods this node would have more than %d%s", mounts, pol.MaxPerNode, discardHint)
	}
	return nil
}
