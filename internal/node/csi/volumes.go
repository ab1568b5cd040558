package csi

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// volume is the record of a published volume.
type volume struct {
	ID     string     `json:"id"`
	Target string     `json:"target"`
	Bridge string     `json:"bridge"`
	Mode   grant.Mode `json:"mode"`
	Key    string     `json:"key"` // hash of the bridge's key; a volume with another key cannot share the mount
	Record mnt.Record `json:"record"`
	// Pod and MountedAt are for the audit trail.
	Pod       plan.Ref  `json:"pod"`
	MountedAt time.Time `json:"mounted_at"`
	// Sandbox is the sandbox that the token is bound to, or "".
	Sandbox string `json:"sandbox,omitempty"`
	// ExitReason is set once the bridge's process has exited and the volume has been unmounted.
	ExitReason string `json:"ended,omitempty"`
}

func (v volume) isSame(o volume) bool {
	return v.Target == o.Target && v.Bridge == o.Bridge && v.Mode == o.Mode
}

// activeMount describes the volume for the process mounter, which is keyed by bridge instead of by
// Pod.
func (v volume) activeMount() delivery.Attachment {
	return delivery.Attachment{
		Pod: plan.Ref{UID: v.Bridge}, Target: "volume", Record: v.Record,
		Identity: plan.Identity{Kind: grant.KindBridge, Source: v.Bridge, Mode: v.Mode},
	}
}

// activeMounts returns the volumes whose process is not known to have exited.
func (d *Driver) activeMounts() []delivery.Attachment {
	var all []delivery.Attachment
	for _, v := range d.volumes.all() {
		if v.ExitReason == "" {
			all = append(all, v.activeMount())
		}
	}
	return all
}

// volumeStore holds the node's volumes and persists them across driver restarts.
type volumeStore struct {
	file string
	mu   sync.Mutex // guards byID and writes to file
	byID map[string]volume
}

// open loads the state file. A corrupt file, as after a power failure, counts as empty: the mounts
// did not survive either, and kubelet publishes the volumes again.
func (s *volumeStore) open(file string, log *slog.Logger) error {
	s.file, s.byID = file, map[string]volume{}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the published volumes: %w", err)
	}
	var read map[string]volume
	if err := json.Unmarshal(text, &read); err != nil {
		log.Error("ignoring the corrupt file of published volumes", "file", file, "error", err)
		return nil
	}
	maps.Copy(s.byID, read)
	return nil
}

func (s *volumeStore) get(id string) (volume, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.byID[id]
	return v, ok
}

func (s *volumeStore) put(v volume) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byID[v.ID] = v
	return s.write()
}

func (s *volumeStore) remove(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byID, id)
	return s.write()
}

// write replaces the state file. The caller holds s.mu.
func (s *volumeStore) write() error {
	text, err := json.Marshal(s.byID)
	if err != nil {
		return fmt.Errorf("encode the published volumes: %w", err)
	}
	if err := os.WriteFile(s.file+".new", text, 0o600); err != nil {
		return fmt.Errorf("write the published volumes: %w", err)
	}
	if err := os.Rename(s.file+".new", s.file); err != nil {
		return fmt.Errorf("replace the file of published volumes: %w", err)
	}
	return nil
}

// all returns the volumes, sorted by ID.
func (s *volumeStore) all() []volume {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.byID), func(a, b volume) int { return strings.Compare(a.ID, b.ID) })
}

func (s *volumeStore) ofBridge(bridge string) []volume {
	return slices.DeleteFunc(s.all(), func(v volume) bool { return v.Bridge != bridge })
}

// Count returns the number of bridges that have volumes, and how many of them are unreachable.
func (d *Driver) Count() (bridges, unreachable int) {
	all := map[string]bool{}
	failing := map[string]bool{}
	for _, v := range d.volumes.all() {
		all[v.Bridge] = true
		if v.ExitReason != "" || d.process.Health(v.Record.Dev) != nil {
			failing[v.Bridge] = true
		}
	}
	return len(all), len(failing)
}

// View is a published volume as served at /mounts.
type View struct {
	ID     string     `json:"id"`
	Target string     `json:"target"`
	Bridge string     `json:"bridge"`
	Mode   grant.Mode `json:"mode"`
	Reason string     `json:"reason,omitempty"` // set if the volume is unhealthy
}

// View returns a []View of all volumes. A nil Driver has none.
func (d *Driver) View() any {
	all := []View{}
	if d == nil {
		return all
	}
	for _, v := range d.volumes.all() {
		reason := v.ExitReason
		if err := d.process.Health(v.Record.Dev); reason == "" && err != nil {
			reason = err.Error()
		}
		all = append(all, View{v.ID, v.Target, v.Bridge, v.Mode, reason})
	}
	return all
}
