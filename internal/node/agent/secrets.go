package agent

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/grant"
)

// The agent may not watch Secrets. It reads a mounted one at each resync, and when its grant announces another version.

// secretVersions has two values of grant.Mount.SecretVersion for one target.
type secretVersions struct {
	announced string
	handled   string // the last one for which the Secret was read, or a mount was started
}

// recordSecretVersions must precede the jobs of new mounts, which may read a Secret just before it changes.
func (r *reconciler) recordSecretVersions(set grant.Set) {
	if set.Invalid != nil {
		return // the mounts stay as they are, too
	}
	next := map[string]secretVersions{}
	for _, m := range set.Mounts {
		versions, isKnown := r.state.secretVersions[m.Target]
		versions.announced = m.SecretVersion
		if !isKnown {
			versions.handled = m.SecretVersion
		}
		next[m.Target] = versions
	}
	r.state.secretVersions = next
}

// updateSecrets probes the Secrets that have changed, which updates their files. If that fails, the next resync does.
func (r *reconciler) updateSecrets(ctx context.Context) {
	var outdated []*mountState
	for _, m := range r.attachedSecrets() {
		if versions := r.state.secretVersions[m.target]; versions.handled != versions.announced {
			versions.handled = versions.announced
			r.state.secretVersions[m.target] = versions
			outdated = append(outdated, m)
		}
	}
	r.probeMounts(ctx, outdated)
}

func (r *reconciler) attachedSecrets() (mounts []*mountState) {
	for _, m := range r.state.mounts.attached() {
		if r.mounter(m.entry.Identity).Traits().HasKeys {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// secretTargets returns statusfile.Status.Secrets.
func (r *reconciler) secretTargets() (targets []string) {
	for _, m := range r.attachedSecrets() {
		targets = append(targets, m.target)
	}
	slices.Sort(targets)
	return targets
}
