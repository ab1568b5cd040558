package records

import (
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// LacksGit reports whether the base is a commit whose files are not stored.
func (r Record) LacksGit() bool { return r.Base.Kind == grant.KindGit && !r.Git.Exists() }

// HasDamagedGit reports whether a pack of the Git base is known to be damaged or missing.
func (r Record) HasDamagedGit() bool {
	return slices.ContainsFunc(r.Git.Packs, func(p pack.Pack) bool {
		return p.Damaged || slices.Contains(r.Missing, p.Name)
	})
}

// NeedsGit reports whether a writer that has the files of the Git base should store them.
func (r Record) NeedsGit() bool { return r.LacksGit() || r.HasDamagedGit() }

// AwaitsBaseLimit reports whether the Git base cannot be stored until the snapshot controller raises BaseLimit.
func (r Record) AwaitsBaseLimit() bool {
	return r.NeedsGit() && r.BaseLimit > 0 && r.BaseNeeds > r.BaseLimit
}
