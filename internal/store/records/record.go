package records

import (
	"fmt"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Record is one state of a directory of the store: whose it is, who holds its lock, and what it contains.
type Record struct {
	// Format is 0 so far. Raise it with any change that older releases must not ignore: their commits drop the fields
	// that they do not know, and delete the packs that only those name.
	Format int       `json:"format,omitempty"`
	Number int64     `json:"number"`
	Time   time.Time `json:"time"` // on the committer's clock, like all times

	// Only the workspace controller changes these fields. Recovered changes have none of them.

	Object Object `json:"object,omitzero"`
	// Generation is the store.generation in which node agents may use a workspace's record.
	Generation int64 `json:"generation,omitempty"`
	// AssignedAt is when the object got the directory, at its creation or by an adoption.
	AssignedAt time.Time `json:"assigned_at,omitzero"`
	// DeletedAt is set while the directory is retained after the deletion of its object.
	DeletedAt time.Time `json:"deleted_at,omitzero"`
	// SetAside is set on a workspace's directory without an object, if another one of its name and owner was chosen.
	SetAside bool `json:"set_aside,omitempty"`
	// Purged makes the record a tombstone, which has no successor. Only that lets a node drop unsaved changes.
	Purged bool `json:"purged,omitempty"`
	// KeepTombstone is set if a node may still have changes. The tombstone then stays for ever.
	KeepTombstone bool `json:"keep_tombstone,omitempty"`
	// Keep applies from the next checkpoint or prune on.
	Keep Keep `json:"keep,omitzero"`
	// Pins are sorted by their checkpoints.
	Pins []Pin `json:"pins,omitempty"`

	// Rewind and Drop are the last requests of their kinds. The holder of the lock carries out a pending one.
	Rewind Rewind `json:"rewind,omitzero"`
	Drop   Drop   `json:"drop,omitzero"`

	// Writer holds the lock, unless Released is set. It is the zero value until the directory is first opened.
	Writer   Writer `json:"writer,omitzero"`
	Released bool   `json:"released,omitempty"`
	// ControllerLock is the ID with which the workspace controller changes the packs of a workspace that is not open. It
	// guards no unsaved changes, so the next writer or controller simply preempts it.
	ControllerLock string `json:"controller_lock,omitempty"`
	// UsedAt is when a node last locked or released the workspace.
	UsedAt time.Time `json:"used_at,omitzero"`
	// Takeovers are the last few that the workspace has had, the oldest first.
	Takeovers []Takeover `json:"takeovers,omitempty"`
	// Rollback is from the last replacement of the store.
	Rollback Rollback `json:"rollback,omitzero"`

	// Base identifies what the checkpoints apply to. That of an image has its digest.
	Base grant.Base `json:"base,omitzero"`
	// WorkingDir is the WORKDIR of the image, if the last writer has mounted the workspace as a root filesystem.
	WorkingDir string `json:"working_dir,omitempty"`
	// Git is the checkout of a Git base, once that is stored. Snapshot is the base snapshot, which lies above the base.
	Git      Layer `json:"git,omitzero"`
	Snapshot Layer `json:"snapshot,omitzero"`
	// Checkpoints are those that are kept, the oldest first. Packs contain their chunks.
	Checkpoints []Checkpoint `json:"checkpoints,omitempty"`
	Packs       []pack.Pack  `json:"packs,omitempty"`
	// Damage is what the last read or check could not read.
	Damage Damage `json:"damage,omitzero"`
	// NeedsFullSave is set from when a pack is marked as damaged, or the store is replaced, until a save has read the
	// whole copy.
	NeedsFullSave bool `json:"needs_full_save,omitempty"`
	// Pruned is what Packs held after the last prune. Their growth since then makes the next one due.
	Pruned Pruned `json:"pruned,omitzero"`
	// Dropped reports the checkpoints that did not fit the history's budget.
	Dropped Dropped `json:"dropped,omitzero"`

	// Missing is set by [Series.Head], and lists the names of the record's packs that are absent or have another size.
	Missing []string `json:"-"`
	// Listing is the zero value unless [Series.Head] has returned the record.
	Listing Listing `json:"-"`
}

// Dropped reports the checkpoints that Keep asked for, but that were dropped for space. The zero value means none.
type Dropped struct {
	// Count is how many there have been in all.
	Count int64 `json:"count"`
	// Time is that of the last such drop, and Newest the highest number among its checkpoints.
	Time   time.Time `json:"time"`
	Newest int64     `json:"newest"`
}

// Pruned describes the result of a prune.
type Pruned struct {
	Totals
	// Budget is the history's budget that it has applied, in bytes. A lower one makes the next prune due.
	Budget int64 `json:"budget,omitempty"`
}

// Totals sums up a list of packs.
type Totals struct {
	Packs  int64 `json:"packs"`
	Chunks int64 `json:"chunks"`
	Bytes  int64 `json:"bytes"`
}

// Kind is the kind of the object that a directory belongs to.
type Kind string

// The kinds.
const (
	KindWorkspace Kind = "Workspace"
	KindSnapshot  Kind = "MountSnapshot"
)

// Object describes the Workspace or MountSnapshot that owns a directory, or owned it last. It outlives that object.
type Object struct {
	Kind      Kind   `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Owner is the name of the author, or else of the user that a service acts for. Without either, the policy is the
	// owner. The directory is charged to its owner, who alone may adopt it.
	Owner         string `json:"owner,omitempty"`
	OwnerIsAuthor bool   `json:"owner_is_author,omitempty"`
	Policy        string `json:"policy,omitempty"`
	// UID changes when another object adopts the directory, which sets Adopted.
	UID     string `json:"uid,omitempty"`
	Adopted bool   `json:"adopted,omitempty"`
	// NamespaceUID and Cluster, the UID of its namespace kube-system, change only with an administrator's permission.
	NamespaceUID string `json:"namespace_uid,omitempty"`
	Cluster      string `json:"cluster,omitempty"`
	// Size is that of a workspace, or of the one that a snapshot is taken of, in bytes.
	Size int64 `json:"size,omitempty"`
	// HistoryBudget is in bytes, or 0 for the default. See grant.HistoryBudget.
	HistoryBudget int64  `json:"history_budget,omitempty"`
	Origin        Origin `json:"origin,omitzero"`
	Parent        Parent `json:"parent,omitzero"`
	// Temporary is true for a workspace that is not retained. ExpiresAt, if set, ends the retention of a snapshot.
	Temporary bool      `json:"temporary,omitempty"`
	ExpiresAt time.Time `json:"expires_at,omitzero"`
}

// Origin is the base as the object names it. With it, the object's status can be computed again.
type Origin struct {
	Base grant.Base `json:"base,omitzero"`
	// Branch is the local branch of a Git base, Revision the name that its commit was resolved from, and Secret the name
	// of the Secret with its credentials.
	Branch   string `json:"branch,omitempty"`
	Revision string `json:"revision,omitempty"`
	Secret   string `json:"secret,omitempty"`
	// Snapshot is "NAME@ID@DIGEST" of a workspace's base snapshot. SnapshotIsShared is true if that is another user's.
	Snapshot         string `json:"snapshot,omitempty"`
	SnapshotIsShared bool   `json:"snapshot_is_shared,omitempty"`
	// Fork is the checkpoint that a fork has started from: that of its parent, or one of another fork.
	Fork CheckpointRef `json:"fork,omitzero"`
}

// CheckpointRef names a checkpoint in another directory of the same namespace. The zero value means none.
type CheckpointRef struct {
	// ID is that of the directory, and Name that of its Workspace.
	ID         string      `json:"id"`
	Name       string      `json:"name"`
	Checkpoint int64       `json:"checkpoint"`
	Root       pack.Digest `json:"root"`
}

// Writer is a node's copy of a workspace.
type Writer struct {
	ID     string `json:"id"` // grant.Copy.ID
	Node   string `json:"node,omitempty"`
	Pod    string `json:"pod,omitempty"`
	PodUID string `json:"pod_uid,omitempty"`
}

// Layer is a tree beneath the checkpoints, with packs of its own. It never changes. The zero value means none.
type Layer struct {
	Root  pack.Digest `json:"root"`
	Packs []pack.Pack `json:"packs"`
	// DiskBytes limits what it takes on a node.
	DiskBytes int64 `json:"disk_bytes,omitempty"`
}

// Exists reports whether the layer is stored.
func (l Layer) Exists() bool { return !l.Root.IsZero() }

// Checkpoint is one complete state of a copy's changes. The zero value means the bare base.
type Checkpoint struct {
	// Number is that of the record that added it. Unlike Root, it differs for any two checkpoints of a series.
	Number  int64       `json:"number"`
	Root    pack.Digest `json:"root"`
	SavedAt time.Time   `json:"saved_at"`
	// Added is the bytes of the packs that its save wrote. DiskBytes limits what it takes on a node as a lower layer.
	Added     int64 `json:"added,omitempty"`
	DiskBytes int64 `json:"disk_bytes,omitempty"`
	// Used is the bytes that the changes took in their copy, and UsedInodes how many of its Inodes.
	Used       int64 `json:"used,omitempty"`
	UsedInodes int64 `json:"used_inodes,omitempty"`
	Inodes     int64 `json:"inodes,omitempty"`
	// Omitted describes what the save could not store.
	Omitted string `json:"omitted,omitempty"`
	// Note is the text that its save was requested with. It can be private, and so must stay out of logs and errors.
	Note string `json:"note,omitempty"`
	// Previous is the number of the checkpoint that was the newest before it, or 0.
	Previous int64 `json:"previous,omitempty"`
	// RewoundTo is the number of the checkpoint whose content it has, if a rewind has added it.
	RewoundTo int64 `json:"rewound_to,omitempty"`
	// PromotedFrom is the name of the fork whose content it has, if a promotion has added it. A later fork can have the
	// same name, so PromotedFromID is the ID of its directory.
	PromotedFrom   string `json:"promoted_from,omitempty"`
	PromotedFromID string `json:"promoted_from_id,omitempty"`
	// Automatic is true if only a periodic save has asked for this state. It is dropped before the requested ones.
	Automatic bool `json:"automatic,omitempty"`
	// UndoSaves is for how many more requested saves it is kept as the state before the last rewind.
	UndoSaves int `json:"undo_saves,omitempty"`
}

// Exists reports whether c is a checkpoint, and not the bare base.
func (c Checkpoint) Exists() bool { return !c.Root.IsZero() }

// Damage describes stored data that cannot be read. The zero value means none.
type Damage struct {
	FoundAt time.Time `json:"found_at"`
	// Checkpoint is the number of the checkpoint that was the newest then.
	Checkpoint int64 `json:"checkpoint,omitempty"`
	// Files are the first few damaged paths of that checkpoint and its base layers, and Count is how many there are. That
	// is 0 if only older checkpoints are affected. A tenant has chosen the paths, so they are quoted as Go strings.
	Files []string `json:"files,omitempty"`
	Count int64    `json:"count,omitempty"`
	// Packs are the first few names of damaged packs.
	Packs []string `json:"packs,omitempty"`
}

// Exists reports whether damage was found.
func (d Damage) Exists() bool { return !d.FoundAt.IsZero() }

// Name returns the takeover with which a user accepts the loss of the damaged files.
func (d Damage) Name() string { return fmt.Sprint("damaged-", d.Checkpoint) }

// maxTakeovers bounds the records, since a tenant can cause any number of takeovers. A writer whose takeover has been
// dropped is still fenced by the listing that follows each commit.
const maxTakeovers = 16

// Takeover records that a writer has continued without changes that another had made.
type Takeover struct {
	Number int64     `json:"number"` // of the new writer's first record
	Time   time.Time `json:"time"`
	From   Writer    `json:"from"`
	// Checkpoint is what it continued from.
	Checkpoint Checkpoint `json:"checkpoint,omitzero"`
	// Damage is what it left out, if its user has accepted that. Otherwise From had not released the workspace.
	Damage Damage `json:"damage,omitzero"`
	// Failed is true if From has given the workspace up, because the filesystem of its copy is damaged. Discarded then lets
	// the node delete a copy that it cannot store.
	Failed    bool `json:"failed,omitempty"`
	Discarded bool `json:"discarded,omitempty"`
	// Resumed is true once a writer has mounted the workspace after the takeover, and so has reported the loss to its Pod.
	Resumed bool `json:"resumed,omitempty"`
}

// WasOpened reports whether any writer has held the lock.
func (r Record) WasOpened() bool { return r.Writer.ID != "" }

// IsOpen reports whether the writer may have changes that are not stored.
func (r Record) IsOpen() bool { return r.WasOpened() && !r.Released }

// IsLockedBy reports whether the writer with this ID holds the lock.
func (r Record) IsLockedBy(writer string) bool { return r.IsOpen() && r.Writer.ID == writer }

// IsDeleted reports whether the directory has no object: it is retained or purged.
func (r Record) IsDeleted() bool { return r.Purged || !r.DeletedAt.IsZero() }

// NodeMayHaveChanges reports whether a writer of a workspace has not released it, or has lost it to another.
func (r Record) NodeMayHaveChanges() bool {
	hasUnreleasedWriter := r.IsOpen() || len(r.Takeovers) > 0 || r.Rollback.Record > 0
	return hasUnreleasedWriter && r.Object.Kind != KindSnapshot
}

// Tombstone returns the record to commit on top of r to purge the directory.
func (r Record) Tombstone() Record {
	return Record{Number: r.Number, Object: r.Object, Purged: true, KeepTombstone: r.NodeMayHaveChanges()}
}

// Newest returns the newest checkpoint, or the zero value if nothing was ever saved.
func (r Record) Newest() Checkpoint {
	if len(r.Checkpoints) == 0 {
		return Checkpoint{}
	}
	return r.Checkpoints[len(r.Checkpoints)-1]
}

// LastUsedAt returns when the workspace was last mounted or unmounted or got a checkpoint, or the zero time for never.
func (r Record) LastUsedAt() time.Time {
	if savedAt := r.Newest().SavedAt; savedAt.After(r.UsedAt) {
		return savedAt
	}
	return r.UsedAt
}

// AllPacks returns the packs of the checkpoints and of the base layers.
func (r Record) AllPacks() []pack.Pack { return slices.Concat(r.Git.Packs, r.Snapshot.Packs, r.Packs) }

// Open gives w the lock, and reports whether that is allowed. takeover is grant.Mount.Takeover: the ID of a writer to
// take the workspace from, or the name of the damage to accept.
func (r *Record) Open(w Writer, takeover string) bool {
	if r.IsLockedBy(w.ID) {
		return true
	}
	if r.IsOpen() && takeover != r.Writer.ID {
		return false
	}
	r.unmarkNewest() // users return to the last state of a mount
	next := Takeover{Number: r.Number + 1, Time: time.Now().UTC(), From: r.Writer, Checkpoint: r.Newest()}
	if acceptsDamage := r.Damage.Count > 0 && takeover == r.Damage.Name(); acceptsDamage {
		next.Damage = r.Damage
	}
	if losesChanges := r.IsOpen() || next.Damage.Exists(); losesChanges {
		kept := r.Takeovers[max(0, len(r.Takeovers)+1-maxTakeovers):]
		r.Takeovers = append(slices.Clip(kept), next)
	}
	r.Writer = w
	r.UsedAt = next.Time
	r.Released = false
	r.ControllerLock = ""
	return true
}

// Abandon takes an open workspace from its writer, whose copy has failed, and releases it. To older releases, that looks
// like a takeover by a writer that has saved nothing.
func (r *Record) Abandon() {
	successor := r.Writer
	successor.ID += "-failed"
	r.Open(successor, r.Writer.ID)
	r.Takeovers[len(r.Takeovers)-1].Failed = true
	r.Released = true
}

// DiscardFailed marks the failed copies of these writers as discarded, and reports whether that has changed r.
func (r *Record) DiscardFailed(writers []string) (hasChanged bool) {
	r.Takeovers = slices.Clone(r.Takeovers)
	for i, t := range r.Takeovers {
		if t.Failed && !t.Discarded && slices.Contains(writers, t.From.ID) {
			r.Takeovers[i].Discarded = true
			hasChanged = true
		}
	}
	return hasChanged
}

// Release gives up the lock, if the writer with this ID holds it. Errors: ErrUnchanged if it has done so already.
func (r *Record) Release(writer string) error {
	switch {
	case r.IsLockedBy(writer):
		r.Released = true
		r.UsedAt = time.Now().UTC()
	case r.Writer.ID == writer:
		return ErrUnchanged
	}
	// Otherwise an unchanged record takes the name that an abandoned commit of the lock would get.
	return nil
}

// Loss returns what the writer of r must report to its Pod, after Open. minRecord is grant.Mount.MinRecord. A takeover
// is reported until MarkResumed, because the writer that made it may have failed to mount the workspace.
func (r Record) Loss(minRecord int64) grant.Loss {
	loss := grant.Loss{SavedAt: r.Newest().SavedAt.Truncate(time.Second)}
	switch {
	case r.Number < minRecord, r.hasUnreportedRollback():
		loss.Cause = grant.LossRollback
	case !r.AwaitsResume():
		return grant.Loss{}
	case r.Takeovers[len(r.Takeovers)-1].Damage.Exists():
		loss.Cause = grant.LossDamage
	default:
		loss.Cause = grant.LossTakeover
	}
	return loss
}

// AwaitsResume reports whether no writer has mounted the workspace since its last takeover or rollback.
func (r Record) AwaitsResume() bool {
	hasUnreportedTakeover := len(r.Takeovers) > 0 && !r.Takeovers[len(r.Takeovers)-1].Resumed
	return hasUnreportedTakeover || r.hasUnreportedRollback()
}

func (r Record) hasUnreportedRollback() bool { return r.IsRolledBack() && !r.Rollback.Resumed }

// MarkResumed records that the writer has mounted the workspace.
func (r *Record) MarkResumed() {
	r.Rollback.Resumed = r.IsRolledBack()
	if len(r.Takeovers) > 0 {
		r.Takeovers = slices.Clone(r.Takeovers)
		r.Takeovers[len(r.Takeovers)-1].Resumed = true
	}
}
