package records

import (
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// LacksGit reports whether the base is a commit whose files are not stored. Those of a fork are in its parent.
func (r Record) LacksGit() bool {
	return r.Base.Kind == grant.KindGit && !r.Git.Exists() && !r.IsFork()
}

// HasDamagedGit reports whether a pack of the Git base is known to be damaged or missing.
func (r Record) HasDamagedGit() bool {
	return slices.ContainsFunc(r.Git.Packs, func(p pack.Pack) bool {
		return p.Damaged || slices.Contains(r.Missing, p.Name)
	})
}

// NeedsGit reports whether a writer that has the files of the Git base should store them.
func (r Record) NeedsGit() bool { return r.LacksGit() || r.HasDamagedGit() }

// HasDamagedBase reports whether the last check has found damaged files, and a damaged pack of a base layer.
func (r Record) HasDamagedBase() bool { return r.Damage.Count > 0 && len(r.damagedBasePacks()) > 0 }

// HasAcceptedBaseDamage reports whether a takeover has accepted the loss of as many files as the base layers lack now.
// Unlike a checkpoint, a base layer is not replaced afterwards, so that a backup or the Git server can still repair it.
func (r Record) HasAcceptedBaseDamage() bool {
	damaged := r.damagedBasePacks()
	return slices.ContainsFunc(r.Takeovers, func(t Takeover) bool {
		isSameDamage := slices.ContainsFunc(t.Damage.Packs, func(name string) bool { return slices.Contains(damaged, name) })
		return isSameDamage && t.Damage.Count >= r.Damage.Count
	})
}

func (r Record) damagedBasePacks() (names []string) {
	for _, p := range slices.Concat(r.Git.Packs, r.Snapshot.Packs) {
		if p.Damaged {
			names = append(names, p.Name)
		}
	}
	return names
}
