package overlay

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	recordFile       = "view.json"
	stagedRecordFile = recordFile + ".new"
	// grantedFile is not part of the record, so that a revocation needs no disk space.
	grantedFile = "granted"
	// unsavedFile is not either, so that a final save needs none.
	unsavedFile = "unsaved"
)

// record describes a view, without reference to the Pod's annotations or the agent's journal. Unlike that it is
// synced, because it must survive a power cut.
type record struct {
	ID  string       `json:"id"` // "" if the view does not exist
	Pod plan.Ref     `json:"pod"`
	Key plan.CopyKey `json:"key"` // of the entry that mounted it last
	// Secret is the name of that entry's Secret.
	Secret string `json:"secret,omitempty"`
	// Base is Key.Base with its depth, and with the digest of an image.
	Base     grant.Base      `json:"base"`
	Snapshot grant.ObjectRef `json:"snapshot,omitzero"`
	Branch   string          `json:"branch,omitempty"`
	Owner    grant.Owner     `json:"owner"`
	Size     int64           `json:"size"`
	// BaseKey is Base.ContentID, and SnapshotDir is the unpacked snapshot.
	BaseKey     string `json:"base_key,omitempty"`
	SnapshotDir string `json:"snapshot_dir,omitempty"`

	// Only a workspace has these. Extra is by how much the image exceeds Size, and Holder is that of its base.
	SaveInterval time.Duration `json:"save_interval,omitempty"`
	Extra        int64         `json:"extra,omitempty"`
	Holder       holder.Ref    `json:"holder,omitzero"`
	// Loss is what the workspace lacked when this copy opened it.
	Loss grant.Loss `json:"loss,omitzero"`
}

// workspace returns the zero value for a copy that is none.
func (rec record) workspace() grant.ObjectRef {
	ref, _ := grant.ParseObjectRef(rec.Key.Workspace)
	return ref
}

// viewID returns the name of the view's directory, which also names it to the caches of its layers.
func (rec record) viewID() string {
	key := rec.Key.Resolved(rec.Base)
	digest := sha256.Sum256(fmt.Appendf(nil, "%q", []string{key.Target, key.User, string(key.Base.Kind), key.Base.Source, key.Base.Revision, key.Snapshot + key.Workspace}))
	return fmt.Sprintf("%s.%x", rec.Pod.UID, digest[:12])
}

// Copy describes the writable copy of a view. Mounted is not set.
type Copy struct {
	grant.Copy
	Pod plan.Ref
	Key plan.CopyKey
	// Unreadable is true if the node's record of the copy is damaged. ID is then not the one that the copy had.
	Unreadable bool
	// Only a workspace has these. Holder is the one of its base, which its saves read.
	WorkspaceState
	Holder holder.Ref
}

func (rec record) copy() Copy {
	base := rec.Base.String()
	if rec.Snapshot.Name != "" {
		base = "snapshot " + rec.Snapshot.Name + " of " + base
	}
	described := grant.Copy{ID: rec.ID, Target: rec.Key.Target, User: rec.Key.User, Base: base, Size: rec.Size, SnapshotUID: rec.Snapshot.UID, Workspace: rec.Key.Workspace}
	described.Loss = rec.Loss
	described.Key = rec.Key.Grant().CopyKey()
	return Copy{Copy: described, Pod: rec.Pod, Key: rec.Key}
}

// List returns the copies of all Pods whose records are readable. It needs no Store. root is Settings.Root.
func List(root string) (copies []Copy) {
	found, _ := os.ReadDir(filepath.Join(root, viewsDir)) // it may not exist
	for _, entry := range found {
		if rec, err := readRecord(filepath.Join(root, viewsDir, entry.Name())); err == nil {
			copies = append(copies, rec.copy())
		}
	}
	return copies
}

// hasDepth reports whether the view has the requested history. A fork's comes from its snapshot.
func (rec record) hasDepth(r Request) bool {
	return rec.Snapshot.UID != "" || rec.Base.Depth == r.Base.Depth
}

// warnOfDifference returns a warning if r has a setting that only a new view can get, and "" otherwise.
func (rec record) warnOfDifference(r Request) string {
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

func readRecord(dir string) (record, error) {
	var rec record
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err == nil {
		err = json.Unmarshal(content, &rec)
	}
	if err == nil && (rec.ID == "" || rec.viewID() != filepath.Base(dir)) {
		err = fmt.Errorf("%s describes another view", recordFile)
	}
	if err != nil {
		return record{}, err
	}
	return rec, nil
}

// stageRecord writes a record that is not yet in effect, and syncs everything that it depends on.
func stageRecord(dir string, rec record) error {
	content, err := json.MarshalIndent(rec, "", "  ")
	if err != nil {
		return err
	}
	temp := filepath.Join(dir, stagedRecordFile)
	if err := os.WriteFile(temp, content, 0o600); err != nil {
		return err
	}
	return syncPaths(filepath.Join(dir, imageFile), temp, filepath.Dir(dir))
}

// commitRecord atomically replaces the record with the staged one.
func commitRecord(dir string) error {
	if err := os.Rename(filepath.Join(dir, stagedRecordFile), filepath.Join(dir, recordFile)); err != nil {
		return err
	}
	return syncPaths(dir)
}

// removeRecord syncs the removal, so that discarded changes cannot return after a power cut.
func removeRecord(dir string) error {
	err := os.Remove(filepath.Join(dir, recordFile))
	if err == nil {
		return syncPaths(dir)
	}
	return ignoreMissing(err)
}

func syncPaths(paths ...string) error {
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
