package overlay

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	recordFile       = "copy.json"
	stagedRecordFile = recordFile + ".new"
)

// recordVersion is the format of a copy: its record, its markers and its image. Raise it with any change that older
// agents must not ignore. A record without a version has the format 1.
//
// Every format must keep these for older agents:
//   - recordFile with the version. They delete a directory without that file.
//   - The whole name of the directory, which is Record.Name. Otherwise they mount a new copy without the user's changes.
//   - Record.Key and grantedFile, with which they record a revocation.
const recordVersion = 1

// errNewer means that a copy has a higher recordVersion. The agent then changes nothing in it but grantedFile.
var errNewer = errors.New("a newer release of Node Mounts has written the copy, which is intact: upgrade this node's agent to that release")

// versionedRecord is the content of recordFile.
type versionedRecord struct {
	Version int `json:"version"`
	Record
}

// Record describes a copy, without reference to the Pod's annotations or the agent's journal. Unlike the journal it is
// synced, because it must survive a power cut. A copy that does not exist has the zero value.
type Record struct {
	ID  string   `json:"id"`
	Pod plan.Ref `json:"pod"`
	// Key and Secret are those of the entry that mounted the copy last. Secret is only a name.
	Key    plan.CopyKey `json:"key"`
	Secret string       `json:"secret,omitempty"`
	// Base is Key.Base with its depth, and with the digest of an image.
	Base     grant.Base      `json:"base"`
	Snapshot grant.ObjectRef `json:"snapshot,omitzero"`
	Branch   string          `json:"branch,omitempty"`
	Owner    grant.Owner     `json:"owner"`
	Size     int64           `json:"size"`
	// BaseKey is Base.ContentID, BaseDir is Base.Dir, and SnapshotDir is Snapshot.Dir. They find the same layers again
	// after a reboot.
	BaseKey     string `json:"base_key,omitempty"`
	BaseDir     string `json:"base_dir,omitempty"`
	SnapshotDir string `json:"snapshot_dir,omitempty"`

	// Only the copy of a workspace has the fields below.

	// Parent is set for a fork, and PinnedDir is Lower.PinnedDir.
	Parent    grant.ObjectRef `json:"parent,omitzero"`
	PinnedDir string          `json:"pinned_dir,omitempty"`
	// SaveInterval lets the next agent continue the periodic saves before it has reached the API server.
	SaveInterval time.Duration `json:"save_interval,omitempty"`
	// Extra is by how many bytes the image exceeds Size, because the restored content did not fit otherwise.
	Extra int64 `json:"extra,omitempty"`
	// Holder keeps the base on the node, if that is a container image.
	Holder holder.Ref `json:"holder,omitzero"`
	// WorkingDir is the image's WORKDIR, if the copy is a root filesystem.
	WorkingDir string `json:"working_dir,omitempty"`
	// Loss is what the workspace lacked when this copy opened it.
	Loss grant.Loss `json:"loss,omitzero"`
}

// Exists reports whether the record describes a copy.
func (rec Record) Exists() bool { return rec.ID != "" }

// HasSnapshot reports whether a snapshot is one of the copy's layers.
func (rec Record) HasSnapshot() bool { return rec.Snapshot.ID != "" }

// IsFork reports whether a checkpoint of another workspace is one of the copy's layers.
func (rec Record) IsFork() bool { return rec.Parent.ID != "" }

// hasStoredLayer reports whether the copy continues from the changes of another one.
func (rec Record) hasStoredLayer() bool { return rec.HasSnapshot() || rec.IsFork() }

// IsWorkspace reports whether the copy belongs to a workspace. Only package workspace removes such a copy.
func (rec Record) IsWorkspace() bool { return rec.Key.Workspace != "" }

// Workspace returns the copy's workspace, or the zero value if it has none.
func (rec Record) Workspace() grant.ObjectRef {
	ref, _ := grant.ParseObjectRef(rec.Key.Workspace)
	return ref
}

// Name returns the name of the copy's directory, which also identifies it to the caches of its layers. Unlike the ID,
// it stays the same when the entry gets a new copy.
func (rec Record) Name() string {
	key := rec.Key.Resolved(rec.Base)
	fields := []string{key.Target, key.User, string(key.Base.Kind), key.Base.Source, key.Base.Revision, key.Snapshot}
	if rec.IsWorkspace() {
		fields = append(fields, key.Workspace)
	}
	digest := sha256.Sum256(fmt.Appendf(nil, "%q", fields))
	return fmt.Sprintf("%s.%x", rec.Pod.UID, digest[:12])
}

// podOf returns the UID of the Pod that owns the copy with this name.
func podOf(name string) string {
	uid, _, _ := strings.Cut(name, ".")
	return uid
}

// Info describes a copy to the agent. Mounted is not set.
type Info struct {
	grant.Copy
	Pod plan.Ref
	Key plan.CopyKey
	// Unreadable is true if the copy's record is damaged, or a newer release's. ID is then not the one that the copy had.
	Unreadable bool
	// Holder is Record.Holder.
	Holder holder.Ref
}

func (rec Record) info() Info {
	base := rec.Base.String()
	if rec.Snapshot.Name != "" {
		base = "snapshot " + rec.Snapshot.Name + " of " + base
	}
	described := grant.Copy{
		ID: rec.ID, Target: rec.Key.Target, User: rec.Key.User, Base: base, Size: rec.Size,
		SnapshotID: rec.Snapshot.ID, Workspace: rec.Key.Workspace, Key: rec.Key.Grant().CopyKey(), Loss: rec.Loss,
	}
	return Info{Copy: described, Pod: rec.Pod, Key: rec.Key, Holder: rec.Holder}
}

// List returns the copies of all Pods, except for those with a damaged record. It changes nothing, so it can precede
// Open. root is Settings.Root.
func List(root string) []Info {
	var copies []Info
	found, _ := os.ReadDir(filepath.Join(root, copiesDir)) // it may not exist
	for _, entry := range found {
		if rec, _ := readRecord(filepath.Join(root, copiesDir, entry.Name())); rec.Exists() {
			copies = append(copies, rec.info())
		}
	}
	return copies
}

// hasDepth reports whether the copy has the requested history. A snapshot or a fork's parent determines it.
func (rec Record) hasDepth(r Request) bool {
	return rec.hasStoredLayer() || rec.Base.Depth == r.Base.Depth
}

// warnOfDifference returns a warning if r has a setting that only a new copy can get, and "" otherwise.
func (rec Record) warnOfDifference(r Request) string {
	const applies = " applies at the next reset, which discards the changes"
	switch {
	case r.Branch != "" && r.Branch != rec.Branch:
		return fmt.Sprintf("the branch %q%s; to keep them, run `git switch` in the copy", r.Branch, applies)
	case !rec.hasDepth(r):
		return "the new depth" + applies
	case r.OwnerIsExplicit && r.Owner != rec.Owner:
		return "the owner " + r.Owner.String() + applies
	}
	return ""
}

// readRecord returns the zero value after an error. With errNewer, it returns the fields that this release can decode.
func readRecord(dir string) (Record, error) {
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err != nil {
		return Record{}, err
	}
	var file versionedRecord
	err = json.Unmarshal(content, &file)
	rec := file.Record
	if file.Version > recordVersion { // Unmarshal sets it even if another field has a new type
		return rec, errNewer
	}
	if err != nil {
		return Record{}, fmt.Errorf("decoding %s: %w", recordFile, err)
	}
	if !rec.Exists() || rec.Name() != filepath.Base(dir) {
		return Record{}, fmt.Errorf("%s describes another copy", recordFile)
	}
	return rec, nil
}

// writeRecord durably replaces the copy's record.
func (c *Copy) writeRecord(rec Record) error {
	if err := c.stageRecord(rec); err != nil {
		return err
	}
	return c.commitRecord(rec)
}

// stageRecord writes a record that is not yet in effect, and syncs everything that it depends on.
func (c *Copy) stageRecord(rec Record) error {
	content, err := json.MarshalIndent(versionedRecord{Version: recordVersion, Record: rec}, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the copy's record: %w", err)
	}
	if err := os.WriteFile(c.join(stagedRecordFile), content, 0o600); err != nil {
		return fmt.Errorf("writing the copy's record: %w", err)
	}
	return syncPaths(c.join(imageFile), c.join(stagedRecordFile), filepath.Dir(c.path))
}

// commitRecord atomically replaces the record with the staged one, which must be rec.
func (c *Copy) commitRecord(rec Record) error {
	if err := os.Rename(c.join(stagedRecordFile), c.join(recordFile)); err != nil {
		return fmt.Errorf("replacing the copy's record: %w", err)
	}
	if err := syncPaths(c.path); err != nil {
		return err
	}
	c.publish(rec)
	return nil
}

// removeRecord syncs the removal, so that discarded changes cannot return after a power cut.
func (c *Copy) removeRecord() error {
	if err := os.Remove(c.join(recordFile)); err != nil {
		return ignoreMissing(fmt.Errorf("removing the copy's record: %w", err))
	}
	return syncPaths(c.path)
}

func syncPaths(paths ...string) error {
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return fmt.Errorf("opening a file to sync it: %w", err)
		}
		syncErr := f.Sync()
		closeErr := f.Close()
		if err := errors.Join(syncErr, closeErr); err != nil {
			return err
		}
	}
	return nil
}
