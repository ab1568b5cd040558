package generations

import (
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
)

// Record is one generation of a workspace: who has its lock, and which archives are its content. A workspace that was
// never opened has the zero value.
type Record struct {
	// Format is 0 so far. Raise it with any change that older releases must not ignore: their commits drop the fields
	// that they do not know, and delete the files that only those name.
	Format int       `json:"format,omitempty"`
	Number int64     `json:"number"`
	Time   time.Time `json:"time"` // on the writer's clock, like all times
	Writer Writer    `json:"writer"`
	// Released means that the writer has stored everything, and that any other may continue.
	Released bool       `json:"released,omitempty"`
	Base     grant.Base `json:"base"` // with the digest of an image
	// Chain is the content, a full archive first. Previous is the chain that the last save has replaced, if it was full.
	Chain    []Archive `json:"chain,omitempty"`
	Previous []Archive `json:"previous,omitempty"`
	// Used is the bytes that the changes took on the node at the last save. Omitted describes what that could not store.
	Used    int64  `json:"used,omitempty"`
	Omitted string `json:"omitted,omitempty"`
	// Takeovers are all that the workspace has had, the oldest first.
	Takeovers []Takeover `json:"takeovers,omitempty"`
	// Incomplete is set by [Store.Head] if an archive of Chain is missing.
	Incomplete bool `json:"-"`
}

// Writer is a node's copy of a workspace.
type Writer struct {
	ID     string `json:"id"` // grant.Copy.ID
	Node   string `json:"node"`
	Pod    string `json:"pod"`
	PodUID string `json:"pod_uid"`
}

// Archive is the file that one save has written.
type Archive struct {
	Name    string    `json:"name"`
	Digest  string    `json:"digest"`
	Size    int64     `json:"size"`
	SavedAt time.Time `json:"saved_at"`
}

// Takeover records that a writer has continued without changes that another had made.
type Takeover struct {
	Number int64     `json:"number"` // of the new writer's first record
	Time   time.Time `json:"time"`
	From   Writer    `json:"from"`
	// Save is what it continued from, or the zero value for the bare base.
	Save Archive `json:"save,omitzero"`
	// Damaged is the name of the archive that it skipped, or "" if From had not released the workspace.
	Damaged string `json:"damaged,omitempty"`
	// Resumed is true once a writer has mounted the workspace after the takeover, and so has reported the loss to its Pod.
	Resumed bool `json:"resumed,omitempty"`
}

// IsOpen reports whether the writer may have changes that are not stored.
func (r Record) IsOpen() bool { return r.Number > 0 && !r.Released }

// LastSave returns the newest archive, or the zero value if the workspace was never saved.
func (r Record) LastSave() Archive {
	if len(r.Chain) == 0 {
		return Archive{}
	}
	return r.Chain[len(r.Chain)-1]
}

// ChainSize returns the bytes of the record's chain.
func (r Record) ChainSize() (bytes int64) {
	for _, a := range r.Chain {
		bytes += a.Size
	}
	return bytes
}

// Before returns the record with the content from before the archive i of its chain.
func (r Record) Before(i int) Record {
	chain := r.Chain[:i:i]
	// Before the first archive there was the previous chain, unless that has the same first archive.
	if i == 0 && !slices.Contains(r.Previous, r.Chain[0]) {
		chain = r.Previous
	}
	r.Previous = r.Chain
	r.Chain = chain
	return r
}

// OpenFor returns the record that w must commit to get the workspace, or false if another writer has it. takeover
// is grant.Mount.Takeover: the ID of a writer to take the workspace from, or the name of a damaged archive to skip.
func (r Record) OpenFor(w Writer, takeover string) (_ Record, ok bool) {
	if r.IsOpen() && takeover != r.Writer.ID {
		return r, false
	}
	damaged := ""
	if i := slices.IndexFunc(r.Chain, func(a Archive) bool { return a.Name == takeover }); i >= 0 {
		r = r.Before(i)
		damaged = takeover
	}
	if losesChanges := r.IsOpen() || damaged != ""; losesChanges {
		r.Takeovers = append(slices.Clip(r.Takeovers), Takeover{Number: r.Number + 1, Time: time.Now().UTC(), From: r.Writer, Save: r.LastSave(), Damaged: damaged})
	}
	r.Writer = w
	r.Released = false
	return r, true
}

// Loss returns what the writer of r must report to its Pod. r is a result of OpenFor, and minRecord is
// grant.Mount.MinRecord. A takeover is reported until [Store.MarkResumed], because the writer that made it may have
// failed to mount the workspace.
func (r Record) Loss(minRecord int64) grant.Loss {
	loss := grant.Loss{SavedAt: r.LastSave().SavedAt.Truncate(time.Second)}
	switch {
	case r.Number < minRecord:
		loss.Cause = grant.LossRollback
	case !r.awaitsResume():
		return grant.Loss{}
	case r.Takeovers[len(r.Takeovers)-1].Damaged != "":
		loss.Cause = grant.LossDamage
	default:
		loss.Cause = grant.LossTakeover
	}
	return loss
}

// awaitsResume reports whether no writer has mounted the workspace since its last takeover.
func (r Record) awaitsResume() bool {
	return len(r.Takeovers) > 0 && !r.Takeovers[len(r.Takeovers)-1].Resumed
}

// MarkResumed records that the writer of head has mounted the workspace, and returns the new head. It commits nothing
// unless that is the first mount after a takeover. If it fails, the next writer reports the same loss again.
func (s Store) MarkResumed(head Record) (Record, error) {
	if !head.awaitsResume() {
		return head, nil
	}
	head.Takeovers = slices.Clone(head.Takeovers)
	head.Takeovers[len(head.Takeovers)-1].Resumed = true
	return s.Commit(head)
}
