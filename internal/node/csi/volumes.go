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

// volume is one that was published and not taken away yet.
type volume struct {
	ID     string     `json:"id"`
	Target string     `json:"target"`
	Bridge string     `json:"bridge"`
	Mode   grant.Mode `json:"mode"`
	Key    string     `json:"key"` // a hash of the bridge's: who has another one does not get its mount
	Record mnt.Record `json:"record"`
	// Pod and MountedAt are for the audit trail.
	Pod       plan.Ref  `json:"pod"`
	MountedAt time.Time `json:"mounted_at"`
	// Sandbox is the one that the token is bound to, "" for none.
	Sandbox string `json:"sandbox,omitempty"`
	// ExitReason says why the bridge's process has ended, and the volume is not mounted any more.
	ExitReason string `json:"ended,omitempty"`
}

func (v volume) isSame(o volume) bool {
	return v.Target == o.Target && v.Bridge == o.Bridge && v.Mode == o.Mode
}

// activeMount is the volume as the mount that its process knows.
func (v volume) activeMount() delivery.Attachment {
	return delivery.Attachment{
		Pod: plan.Ref{UID: v.Bridge}, Target: "volume", Record: v.Record,
		Identity: plan.Identity{Kind: grant.KindLocalBridge, Source: v.Bridge, Mode: v.Mode},
	}
}

// activeMounts are the mounts that have a process.
func (d *Driver) activeMounts() []delivery.Attachment {
	var all []delivery.Attachment
	for _, v := range d.volumes.all() {
		if v.ExitReason == "" {
			all = append(all, v.activeMount())
		}
	}
	return all
}

// volumeStore are all of the node, in a file too: a driver that is started again knows them.
type volumeStore struct {
	file string
	mu   sync.Mutex
	byID map[string]volume
}

// open reads the file. One that is damaged, as after a power cut, has no volumes: their mounts went with
// the node, and kubelet asks for them anew.
func (s *volumeStore) open(file string, log *slog.Logger) error {
	s.file, s.byID = file, map[string]volume{}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read which volumes are published: %w", err)
	}
	var read map[string]volume
	if err := json.Unmarshal(text, &read); err != nil {
		log.Error("the file of published volumes is damaged: beginning without it", "file", file, "error", err)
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
	return s.save()
}

func (s *volumeStore) remove(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byID, id)
	return s.save()
}

// save is called with mu held.
func (s *volumeStore) save() error {
	text, err := json.Marshal(s.byID)
	if err == nil {
		err = os.WriteFile(s.file+".new", text, 0o600)
	}
	if err == nil {
		err = os.Rename(s.file+".new", s.file)
	}
	if err != nil {
		return fmt.Errorf("remember which volumes are published: %w", err)
	}
	return nil
}

// all are sorted by their ids.
func (s *volumeStore) all() []volume {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.byID), func(a, b volume) int { return strings.Compare(a.ID, b.ID) })
}

func (s *volumeStore) ofBridge(bridge string) []volume {
	return slices.DeleteFunc(s.all(), func(v volume) bool { return v.Bridge != bridge })
}

// Count is how many bridges are mounted for volumes, and how many of them cannot be reached.
func (d *Driver) Count() (bridges, unreachable int) {
	all := map[string]bool{} // whether it is away
	for _, v := range d.volumes.all() {
		all[v.Bridge] = all[v.Bridge] || v.ExitReason != "" || d.process.Health(v.Record.Dev) != nil
	}
	for _, isUnreachable := range all {
		if bridges++; isUnreachable {
			unreachable++
		}
	}
	return bridges, unreachable
}

// View is a published volume, as /mounts tells of it.
type View struct {
	ID     string     `json:"id"`
	Target string     `json:"target"`
	Bridge string     `json:"bridge"`
	Mode   grant.Mode `json:"mode"`
	Reason string     `json:"reason,omitempty"` // why it cannot be read
}

// View describes all volumes of the node: none where there is no driver.
func (d *Driver) View() any {
	all := []View{}
	if d == nil {
		return all
	}
	for _, v := range d.volumes.all() {
		reason := v.ExitReason
		if why := d.process.Health(v.Record.Dev); reason == "" && why != nil {
			reason = why.Error()
		}
		all = append(all, View{v.ID, v.Target, v.Bridge, v.Mode, reason})
	}
	return all
}
