// Package journal is the agent's record of each Pod on disk.
//
// A pass over a Pod writes what it is about to do before it does it, so that a
// SIGKILL at any point leaves nothing unknown: whatever may stand in the mount
// table is named here. There is no fsync: mounts do not survive a reboot
// either, and the boot in the record tells that one has happened.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/lockfile"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Version is the format's. A reader refuses a newer one: what it does not
// understand it must not call complete.
const Version = 1

// Pod is the record of one Pod.
type Pod struct {
	Version int `json:"version"`
	// BootID is the boot of the node that the record is of.
	BootID string `json:"boot_id"`

	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
	// Node is for the audit lines of `node-mounts-agent recover`, which has no other way to know it.
	Node string `json:"node,omitempty"`

	// Tree and Publication are the two mounts every grant needs, nil where they
	// are not wanted.
	Tree        *TreeMount `json:"tree,omitempty"`
	Publication *TreeMount `json:"publication,omitempty"`
	// StaleDevices are the devices of trees, or of what was made of them, that stand on
	// the Pod's volume and are not its publication.
	StaleDevices []mnt.Dev `json:"stale,omitempty"`

	Mounts []Entry `json:"mounts,omitempty"`
	Held   []Held  `json:"held,omitempty"`
}

// TreeMount is the tree or the publication. It is written without a record first.
type TreeMount struct {
	Record *mnt.Record `json:"record,omitempty"`
	// Invalid: something stands in its place that was not made, or not completely,
	// as this agent makes it. It is taken down and made anew.
	Invalid bool `json:"unsound,omitempty"`
}

// State is how far a grant has come.
type State string

// The states. What is Granting or Revoking may stand or not: only the mount
// table can tell.
const (
	Granting State = "granting"
	Mounted  State = "mounted"
	Revoking State = "revoking"
)

// Entry is one grant.
type Entry struct {
	Target   string        `json:"target"`
	Identity plan.Identity `json:"identity"`
	State    State         `json:"state"`
	// Record is there once the mount was made.
	Record *mnt.Record `json:"record,omitempty"`
	// Verified: a container of the Pod has been seen to have it.
	Verified bool `json:"proven,omitempty"`
	// Origin and MountedAt are those of the mount's audit line, which its unmount repeats.
	Origin    string    `json:"origin,omitempty"`
	MountedAt time.Time `json:"mounted_at,omitzero"`
}

// Delivery is what the grant's kind is delivered by, "" for a kind that is not known.
func (e Entry) Delivery() grant.Delivery {
	info, _ := e.Identity.Kind.Info()
	return info.Delivery
}

// Held is a mount that was taken from the tree while a process still has it.
type Held struct {
	Target string `json:"target"`
	// Entry is the mount's entry before it was revoked.
	Entry  Entry      `json:"grant,omitzero"`
	Record mnt.Record `json:"record"`
	// Nested are the mounts that stood beneath it: device and root only.
	Nested []mnt.Record `json:"nested,omitempty"`
	// Busy: the kernel said that it was in use when it was taken away. Seen: there was a
	// reason to be seen, so that it is in use no longer when that has gone.
	Busy          bool `json:"busy,omitempty"`
	BusyExplained bool `json:"seen,omitempty"`
	// Reason says what holds it, or why that cannot be told.
	Reason string `json:"why"`
}

// HasCopy tells whether a mount is a copy of it, or of one that stood beneath it.
func (h Held) HasCopy(m mnt.Mount) bool {
	return h.Record.Covers(m) || slices.ContainsFunc(h.Nested, func(r mnt.Record) bool { return r.Covers(m) })
}

// IsRegranted tells whether e is the same folder in the same place again, and allows as much.
func (h Held) IsRegranted(e Entry) bool {
	return e.Target == h.Target && e.State == Mounted && e.Record != nil &&
		e.Record.Matches(mnt.Mount{Dev: h.Record.Dev, Root: h.Record.Root, Flags: h.Record.Flags})
}

// OnDevice tells whether it, or one that stood beneath it, is of a filesystem.
func (h Held) OnDevice(dev mnt.Dev) bool {
	return h.Record.Dev == dev || slices.ContainsFunc(h.Nested, func(r mnt.Record) bool { return r.Dev == dev })
}

// Ref names the Pod.
func (p *Pod) Ref() plan.Ref {
	return plan.Ref{UID: p.UID, Namespace: p.Namespace, Name: p.Name}
}

// Find returns the entry for target, nil when there is none.
func (p *Pod) Find(target string) *Entry {
	i := slices.IndexFunc(p.Mounts, func(e Entry) bool { return e.Target == target })
	if i < 0 {
		return nil
	}
	return &p.Mounts[i]
}

// Drop removes the entry for target.
func (p *Pod) Drop(target string) {
	p.Mounts = slices.DeleteFunc(p.Mounts, func(e Entry) bool { return e.Target == target })
}

// ActualMounts is what plan.Diff compares with.
func (p *Pod) ActualMounts() []plan.ActualMount {
	out := make([]plan.ActualMount, len(p.Mounts))
	for i, e := range p.Mounts {
		out[i] = plan.ActualMount{Target: e.Target, Identity: e.Identity, Mounted: e.State == Mounted}
	}
	return out
}

// uidPattern keeps a UID usable as a file name. Kubernetes uses UUIDs, and 32 hex
// digits for static Pods.
var uidPattern = regexp.MustCompile(`\A[A-Za-z0-9][A-Za-z0-9-]{0,127}\z`)

// ValidUID tells whether uid can name a tree and a record.
func ValidUID(uid string) bool { return uidPattern.MatchString(uid) }

const (
	suffix     = ".json"
	tempPrefix = ".new-"
)

// Store is the folder of all records. Different Pods may be written at once.
type Store struct {
	dir      string
	lockFile *os.File
}

// Open makes the folder if it is missing, and takes it for this process until
// Close. ErrLocked where another process has it.
func Open(dir string) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	locked, err := lock(dir)
	if err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	return &Store{dir: dir, lockFile: locked}, nil
}

// Close lets another process have the journal.
func (s *Store) Close() { lockfile.Release(s.lockFile) }

// Load reads every record. A record that cannot be read is set aside under
// another name and reported: its Pod is then one of which only the tree is
// known.
func (s *Store) Load() ([]Pod, error) {
	return s.readAll(os.Remove, func(path string) error { return os.Rename(path, path+".unreadable") })
}

// Read reads every record and changes nothing: what cannot be read is only
// reported. It is for programs that may be older than the records.
func (s *Store) Read() ([]Pod, error) {
	ignore := func(string) error { return nil }
	return s.readAll(ignore, ignore)
}

// readAll reads every record. What a write that was cut off has left is given to cut,
// for the record it was to replace still stands; one that cannot be read to bad.
func (s *Store) readAll(onTemp, onUnreadable func(path string) error) ([]Pod, error) {
	names, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("journal: %w", err)
	}
	var pods []Pod
	var errs []error
	for _, n := range names {
		if strings.HasPrefix(n.Name(), tempPrefix) {
			errs = append(errs, onTemp(filepath.Join(s.dir, n.Name())))
			continue
		}
		uid, ok := strings.CutSuffix(n.Name(), suffix)
		if !ok {
			continue
		}
		p, err := s.read(uid)
		if err != nil {
			errs = append(errs, err, onUnreadable(s.path(uid)))
			continue
		}
		pods = append(pods, p)
	}
	return pods, errors.Join(errs...)
}

func (s *Store) read(uid string) (Pod, error) {
	var p Pod
	b, err := os.ReadFile(s.path(uid))
	if err == nil {
		err = json.Unmarshal(b, &p)
	}
	switch {
	case err != nil:
	case p.Version != Version:
		err = fmt.Errorf("format version %d, this agent reads %d", p.Version, Version)
	case p.UID != uid || !ValidUID(uid):
		err = fmt.Errorf("names the Pod %q", p.UID)
	default:
		err = p.validate()
	}
	if err != nil {
		return Pod{}, fmt.Errorf("journal of Pod %s: %w", uid, err)
	}
	return p, nil
}

// validate finds what no agent writes. One damaged byte in the name of a field is
// enough: the text is still JSON, and the field is missing. What else can be missing
// is made good by the mount table; a target that names no folder could never be
// revoked.
//
// A field that is not known is no fault. A newer agent adds fields under the same
// Version where an older one may ignore them. If that one refused them after a
// rollback, it would take the mounts of every running Pod down to make them anew.
func (p *Pod) validate() error {
	for _, e := range p.Mounts {
		if beneath.ValidatePath(e.Target) != nil {
			return fmt.Errorf("a grant has the target %q, which names no folder", e.Target)
		}
	}
	for _, h := range p.Held {
		if beneath.ValidatePath(h.Target) != nil || h.Record == (mnt.Record{}) {
			return fmt.Errorf("it does not say which mount is held as %q", h.Target)
		}
	}
	return nil
}

// Save writes the record, replacing the old one at once or not at all.
func (s *Store) Save(p *Pod) error {
	if !ValidUID(p.UID) {
		return fmt.Errorf("journal: %q cannot name a record", p.UID)
	}
	p.Version = Version
	b, err := json.Marshal(p)
	if err != nil {
		return fmt.Errorf("journal of Pod %s: %w", p.UID, err)
	}
	temp := filepath.Join(s.dir, tempPrefix+p.UID)
	if err := write(temp, b); err != nil {
		return fmt.Errorf("journal of Pod %s: %w", p.UID, err)
	}
	if err := os.Rename(temp, s.path(p.UID)); err != nil {
		return fmt.Errorf("journal of Pod %s: %w", p.UID, err)
	}
	return nil
}

// probeSize is more than the record of a Pod with many mounts needs.
const probeSize = 64 << 10

// CheckWritable tells whether records can be written now, by writing one of no Pod.
func (s *Store) CheckWritable() error {
	temp := filepath.Join(s.dir, tempPrefix+".room")
	err := write(temp, make([]byte, probeSize))
	if err == nil {
		err = os.Remove(temp)
	}
	if err != nil {
		return fmt.Errorf("journal: %w", err)
	}
	return nil
}

// write leaves no part of a file that does not fit: it would be in the way of the
// others.
func write(file string, b []byte) error {
	err := os.WriteFile(file, b, 0o600)
	if err != nil {
		_ = os.Remove(file) // it is not always there
	}
	return err
}

// Remove forgets the Pod. One that is unknown is no error.
func (s *Store) Remove(uid string) error {
	if !ValidUID(uid) {
		return fmt.Errorf("journal: %q cannot name a record", uid)
	}
	if err := os.Remove(s.path(uid)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("journal of Pod %s: %w", uid, err)
	}
	return nil
}

func (s *Store) path(uid string) string { return filepath.Join(s.dir, uid+suffix) }
