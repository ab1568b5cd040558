package delivery

import (
	"context"
	"errors"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/gitbase"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/unpacked"
	"github.com/datalayer/node-mounts/internal/store/layer"
)

// openGitBase returns the base of a workspace or of a copy of a snapshot, which g.Copy describes. It prefers the checkout
// that the node has from that very workspace or copy, then the store, and only then the Git server.
func (d *Overlay) openGitBase(ctx context.Context, g Grant, origin *unpacked.Origin) (overlay.Base, error) {
	rec := g.Copy.Record
	// A copy of a snapshot has a checkout only if the store could not give it a base. The server then decides on access.
	mayKeepCheckout := rec.IsWorkspace() || !g.Copy.Regranted
	if dir := d.Git.Dir(rec.BaseKey, rec.Name()); dir != "" && mayKeepCheckout {
		base, err := d.Git.openBase(dir, g)
		base.ContentID = rec.BaseKey
		return base, err
	}
	dir, err := d.bases.Restore(ctx, rec, origin)
	switch {
	case errors.Is(err, gitbase.ErrNotStored):
		return d.fetchGitBase(ctx, g)
	case errors.Is(err, gitbase.ErrOtherURL):
		return d.fetchFromNewURL(ctx, g)
	case errors.Is(err, layer.ErrDamaged):
		return d.replaceDamagedBase(ctx, g)
	case err != nil:
		return overlay.Base{}, err
	}
	return d.openRestoredBase(dir, g)
}

func (d *Overlay) openRestoredBase(dir string, g Grant) (overlay.Base, error) {
	base, err := d.Git.openBase(dir, g)
	base.Dir = dir
	return base, err
}

func (d *Overlay) fetchGitBase(ctx context.Context, g Grant) (_ overlay.Base, err error) {
	g.Credential, err = g.ReadCredential(ctx)
	if err != nil {
		return overlay.Base{}, err
	}
	base, err := d.Git.Mount(ctx, g)
	return overlay.Base{Detached: base.Detached, ContentID: base.ContentID, Hooks: base.CopyHooks}, err
}

// fetchFromNewURL explains why a base that is stored needs the server.
func (d *Overlay) fetchFromNewURL(ctx context.Context, g Grant) (overlay.Base, error) {
	base, err := d.fetchGitBase(ctx, g)
	failure, ok := errors.AsType[*Error](err)
	if !ok {
		return base, err
	}
	explained := *failure
	explained.Reason = "the stored base came from another URL, so this one must serve the commit once (or change it back): " + failure.Reason
	return overlay.Base{}, &explained
}

// replaceDamagedBase fetches the base again. A workspace then stores that in place of the damaged one.
func (d *Overlay) replaceDamagedBase(ctx context.Context, g Grant) (overlay.Base, error) {
	rec := g.Copy.Record
	base, fetchErr := d.fetchGitBase(ctx, g)
	if fetchErr == nil || ctx.Err() != nil {
		return base, fetchErr
	}
	d.Log.Warn("failed to fetch a Git base that is damaged in the store", "pod", rec.Pod, "target", rec.Key.Target, "error", fetchErr)
	if unpacked.AcceptsDamage(ctx, d.Store, rec) {
		dir, err := d.bases.RestoreIntactFiles(ctx, rec)
		if err == nil {
			return d.openRestoredBase(dir, g)
		}
		if !errors.Is(err, layer.ErrDamaged) {
			return overlay.Base{}, err
		}
	}
	part := "its Git base, which the server does not send either"
	if code, _ := Explain(fetchErr); code == grant.CodeSecretRefused {
		part = "its Git base, and a valid Secret is needed to fetch that again"
	}
	return overlay.Base{}, unpacked.ExplainDamage(ctx, d.Store, rec, part)
}
