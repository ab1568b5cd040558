package delivery

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/unpacked"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/stored"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// copyMount is one attempt to mount a copy.
type copyMount struct {
	*Overlay
	// baseGrant asks source for the base. source is nil if that is empty.
	baseGrant Grant
	source    Mounter
	// mayBeStored is true if the store may have the base.
	mayBeStored bool
	// base is the zero value until source has mounted it.
	base Mount
}

// Mount implements Mounter.
func (d *Overlay) Mount(ctx context.Context, g Grant) (_ Mount, err error) {
	if !d.isLoaded() {
		return Mount{}, errNoCopies
	}
	if problem := overlay.Problem(); problem != "" {
		return Mount{}, &Error{Code: grant.CodePodUnsupported, Reason: problem}
	}
	m := &copyMount{
		Overlay: d, source: d.source(g.Identity().Kind), mayBeStored: g.Identity().MayHaveStoredBase(),
		baseGrant: Grant{Mount: g.AsReadOnly(), Pod: g.Pod, Credential: g.Credential, ReadCredential: g.ReadCredential},
	}
	r := newCopyRequest(g)
	if m.hasMovableBase() { // which copy the grant means depends on the content, so the base comes first
		if m.base, err = m.source.Mount(ctx, m.baseGrant); err != nil {
			return Mount{}, err
		}
		defer m.base.Close()
		if err := pinBase(&r, m.base); err != nil {
			endLease(m.base)
			return Mount{}, err
		}
	}
	mounted, err := m.mount(ctx, g, r)
	if err != nil {
		endLease(m.base)
		return Mount{}, withBackoff(overlay.ExplainDiskFull(unpacked.ExplainParent(err)))
	}
	return Mount{Detached: mounted.Detached, Copy: mounted.Copy, Warning: mounted.Warning, Note: m.base.Note, Holder: m.base.Holder, Done: m.base.Done}, nil
}

func (m *copyMount) hasMovableBase() bool {
	return m.source != nil && !m.mayBeStored && m.source.Traits().Movable
}

func newCopyRequest(g Grant) overlay.Request {
	id := g.Identity()
	base := g.CopyKey().Base
	base.Depth = id.Depth
	saveInterval, _ := g.WorkspaceSettings()
	return overlay.Request{
		Pod: g.Pod, Key: g.CopyKey(), Base: base, Branch: id.Branch, Secret: id.Secret, Size: id.Size, Flags: g.Flags(),
		Owner: g.Owner(), OwnerIsExplicit: id.Owner != "", IDs: g.IDs, SaveInterval: saveInterval,
	}
}

func (m *copyMount) mount(ctx context.Context, g Grant, r overlay.Request) (overlay.Mount, error) {
	r.OpenLower = m.openLowerAt(records.Record{})
	if r.Key.Workspace == "" {
		return m.copies.Mount(ctx, r)
	}
	_, takeover := g.WorkspaceSettings()
	return m.workspaces.Mount(ctx, workspace.Request{
		Request: r, Takeover: takeover, MinRecord: g.MinRecord(),
		OpenLowerAt: func(head *stored.Head) overlay.OpenLowerFunc { return m.openLowerAt(head.Record()) },
	})
}

// openLowerAt finds the stored layers through the head of the copy's directory, which it reads if that is the zero value.
func (m *copyMount) openLowerAt(head records.Record) overlay.OpenLowerFunc {
	return func(ctx context.Context, r overlay.BaseRequest) (lower overlay.Lower, err error) {
		origin := &unpacked.Origin{Store: m.Store, Head: head}
		if r.HasSnapshot() {
			if lower.Snapshot, err = origin.OpenSnapshot(ctx, m.snapshots, r.Record); err != nil {
				return overlay.Lower{}, err
			}
			r.SnapshotDir, r.Base.Depth = lower.Snapshot.Dir, lower.Snapshot.Depth
		}
		if lower.Base, err = m.openBase(ctx, r, origin); err != nil {
			return overlay.Lower{}, err
		}
		// This comes last, like a restore, so that it uses the time that Hooks.BeforeMount would wait for a new base.
		if r.IsFork() {
			lower.PinnedDir, err = origin.OpenPinned(ctx, m.pinned, r.Record)
		}
		if err != nil && lower.Base.Detached != nil {
			lower.Base.Close()
		}
		return lower, err
	}
}

func (m *copyMount) openBase(ctx context.Context, r overlay.BaseRequest, origin *unpacked.Origin) (_ overlay.Base, err error) {
	g := m.baseGrant
	g.Copy = &r
	switch {
	case m.source == nil:
		return overlay.Base{}, nil
	case m.mayBeStored:
		return m.openGitBase(ctx, g, origin)
	case m.hasMovableBase():
		return overlay.Base{Detached: m.base.Detached, CloneLayers: m.base.CloneLayers, Hooks: m.base.CopyHooks}, nil
	}
	m.base, err = m.source.Mount(ctx, g)
	return overlay.Base{Detached: m.base.Detached, ContentID: m.base.ContentID, Hooks: m.base.CopyHooks}, err
}

// endLease reports to the source of a mount that it will not be attached.
func endLease(m Mount) {
	if m.Done != nil {
		m.Done(false)
	}
}

// withBackoff gives a refusal its own delays between attempts, where the default ones do not suit it.
func withBackoff(err error) error {
	refusal, ok := errors.AsType[*grant.Refusal](err)
	switch {
	case !ok:
		return err
	case errors.Is(err, store.ErrDamaged): // each attempt reads the damaged content again
		return &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: time.Minute, MaxBackoff: 10 * time.Minute}
	case refusal.Code == grant.CodeWorkspaceInUse: // no event announces the release
		return &Error{Code: refusal.Code, Reason: refusal.Message, MinBackoff: 50 * time.Millisecond, MaxBackoff: 2 * time.Second}
	}
	return err
}

// pinBase makes r name its base by the content ID, because changes must never be applied to the other content that the
// grant may resolve to later.
func pinBase(r *overlay.Request, base Mount) error {
	if base.ContentID == "" {
		return &Error{
			Code:   grant.CodeInvalidSource,
			Reason: "the node does not reveal which digest the tag resolves to, and a copy-on-write mount needs one: write the source as repository@sha256:…",
		}
	}
	r.Base.Source = base.ContentID
	if r.Key.Workspace != "" { // its final save reads the base after the Pod's mount is gone
		r.Holder = base.Holder
	}
	return nil
}
