package overlay

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	recordFile       = "view.json"
	stagedRecordFile = recordFile + ".new"
)

// record describes a view. Unlike the agent's journal it is synced, because it must survive a power cut.
type record struct {
	Pod      plan.Ref          `json:"pod"`
	Target   string            `json:"target"` // "" if the view does not exist
	Base     grant.Base        `json:"base"`
	Snapshot grant.SnapshotRef `json:"snapshot,omitzero"`
	Branch   string            `json:"branch,omitempty"`
	Owner    grant.Owner       `json:"owner"`
	Size     int64             `json:"size"`
	ResetAt  string            `json:"reset_at,omitempty"`
	// BaseKey is Base.ContentID, and SnapshotDir is the unpacked snapshot.
	BaseKey     string `json:"base_key,omitempty"`
	SnapshotDir string `json:"snapshot_dir,omitempty"`
}

// consumer names the view to the caches of its layers. A reset can briefly need two sets of layers, so it
// includes them.
func (rec record) consumer() string {
	return fmt.Sprint(viewID(rec.Pod.UID, rec.Target), " ", rec.requestedBase(), " ", rec.Base.Revision, " ", rec.Snapshot, " ", rec.Owner)
}

// requestedBase returns the base as the grant names it. A fork's depth comes from its snapshot.
func (rec record) requestedBase() grant.Base {
	if rec.Snapshot.UID != "" {
		rec.Base.Depth = 0
	}
	return rec.Base
}

// difference returns what r would change about the layers beneath the view, as the object of a sentence,
// or "" if the view's changes still apply.
func (rec record) difference(r Request) string {
	pinned := r.BaseRoot != mnt.DirInfo{} && rec.Base.Kind == r.Base.Kind
	switch {
	case pinned && !rec.Base.SameContent(r.Base):
		return "the base " + rec.Base.String() + " (name it by this digest if its tag has moved)"
	case !pinned && rec.requestedBase() != r.Base:
		return "the base " + rec.requestedBase().String()
	case rec.Snapshot != r.Snapshot && rec.Snapshot.UID == "":
		return "no snapshot"
	case rec.Snapshot != r.Snapshot:
		return "the snapshot " + rec.Snapshot.String()
	case rec.Owner != r.Owner && r.OwnerIsExplicit:
		return "the owner " + rec.Owner.String()
	}
	return ""
}

func readRecord(dir string) (record, error) {
	var rec record
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err == nil {
		err = json.Unmarshal(content, &rec)
	}
	if err == nil && viewID(rec.Pod.UID, rec.Target) != filepath.Base(dir) {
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
