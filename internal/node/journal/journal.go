// Package journal stores the agent's state on disk, one JSON record per Pod.
//
// The agent writes its intent before it mounts anything, so after a SIGKILL at any point the record
// lists every mount that may exist. Records are not fsynced: mounts do not survive a reboot either,
// and the boot ID in a record reveals that one happened.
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

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/lockfile"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Version is the version of the record format. Readers reject any other version, because they could
// mistake a partly understood record for a complete one.
const Version = 1

// Pod is the record of one Pod.
type Pod struct {
	Version int `json:"version"`
	// BootID identifies the boot of the node during which the record was written.
	BootID string `json:"boot_id"`

	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
	// Node is for the audit lines of `node-mounts-agent recover`, which has no other source for it.
	Node string `json:"node,omitempty"`

	// Tree is the tmpfs that holds the Pod's mount points, and Publication is its bind mount on the
	// Pod's volume. Each is nil until the agent is about to mount it.
	Tree        *TreeMount `json:"tree,omitempty"`
	Publication *TreeMount `json:"publication,omitempty"`
	// StaleDevices are the devices of other mounts on the Pod's volume that came from a tree but
	// are not the current publication.
	StaleDevices []mnt.Dev `json:"stale,omitempty"`

	Mounts []Entry `json:"mounts,omitempty"`
	Held   []Held  `json:"held,omitempty"`
}

// TreeMount is the tree or its publication. Record is nil between writing the intent and mounting.
type TreeMount struct {
	Record *mnt.Record `json:"record,omitempty"`
	// Invalid is true if the mount is incomplete or differs from what this agent would mount. The
	// agent unmounts and recreates it.
	Invalid bool `json:"unsound,omitempty"`
}

// State is the progress of a mount.
type State string

// States of an Entry. In Granting and Revoking, only the mount table shows whether the mount
// exists.
const (
	Granting State = "granting"
	Mounted  State = "mounted"
	Revoking State = "revoking"
)

// Entry is the record of one mount in the Pod's tree.
type Entry struct {
	Target   string        `json:"target"`
	Identity plan.Identity `json:"identity"`
	State    State         `json:"state"`
	// Record is nil until the mount is attached.
	Record *mnt.Record `json:"record,omitempty"`
	// Copy is the ID of the writable copy that is mounted, or "".
	Copy string `json:"copy,omitempty"`
	// CacheKey identifies the cached files of which the mount is a read-only overlay, such as a checkout, or is "".
	CacheKey string `json:"cache_key,omitempty"`
	// Holder is set for a volume or an image.
	Holder holder.Ref `json:"holder,omitzero"`
	// NextHolder is the holder of the mount that is about to replace this one, if that has a holder.
	NextHolder holder.Ref `json:"next_holder,omitzero"`
	// Verified is true once the mount has been found in the mount table of one of the Pod's
	// containers.
	Verified bool `json:"proven,omitempty"`
	// Remounts counts how often the mount was replaced after it had died, and LastFailure is why it died last.
	Remounts    int    `json:"remounts,omitempty"`
	LastFailure string `json:"last_failure,omitempty"`
	// Origin and MountedAt appear in the mount's audit line and again in that of its unmount.
	Origin    string    `json:"origin,omitempty"`
	MountedAt time.Time `json:"mounted_at,omitzero"`
}

// Held is a mount that was unmounted from the tree but that a process can still access.
type Held struct {
	Target string `json:"target"`
	// Entry is the mount's entry before it was revoked.
	Entry  Entry      `json:"grant,omitzero"`
	Record mnt.Record `json:"record"`
	// Nested are its submounts; only Dev and Root are set.
	Nested []mnt.Record `json:"nested,omitempty"`
	// Busy is true if the unmount failed with EBUSY. BusyExplained is true once a cause for that
	// has been found; the mount is then considered free when the cause disappears.
	Busy          bool `json:"busy,omitempty"`
	BusyExplained bool `json:"seen,omitempty"`
	// CutOff is true once the mount's files fail, so that it counts as revoked. It still keeps its loop device and its
	// base in use.
	CutOff bool `json:"cut_off,omitempty"`
	// Reason describes what holds the mount, or why that could not be determined.
	Reason string `json:"why"`
}

// HasCopy reports whether m is a copy of the held mount or of one of its submounts.
func (h Held) HasCopy(m mnt.Mount) bool {
	return h.Record.Covers(m) || slices.ContainsFunc(h.Nested, func(r mnt.Record) bool { return r.Covers(m) })
}

// IsRegranted reports whether e mounts the same directory at the same target again, with at least
// the same access.
func (h Held) IsRegranted(e Entry) bool {
	isMounted := e.State == Mounted && e.Record != nil
	if !isMounted || e.Target != h.Target {
		return false
	}
	held := mnt.Mount{Dev: h.Record.Dev, Root: h.Record.Root, Flags: h.Record.Flags}
	if sameCachedFiles := e.CacheKey != "" && e.CacheKey == h.Entry.CacheKey; sameCachedFiles {
		// Each mount of them is a new overlay, with another device.
		held.Dev = e.Record.Dev
	}
	return e.Record.Matches(held)
}

// OnDevice reports whether the held mount or one of its submounts is on the filesystem dev.
func (h Held) OnDevice(dev mnt.Dev) bool {
	return h.Record.Dev == dev || slices.ContainsFunc(h.Nested, func(r mnt.Record) bool { return r.Dev == dev })
}

// Ref returns the Pod's reference.
func (p *Pod) Ref() plan.Ref {
	return plan.Ref{UID: p.UID, Namespace: p.Namespace, Name: p.Name}
}

// Find returns the entry for target, or nil.
func (p *Pod) Find(target string) *Entry {
	i := slices.IndexFunc(p.Mounts, func(e Entry) bool { return e.Target == target })
	if i < 0 {
		return nil
	}
	return &p.Mounts[i]
}

// ActualMounts returns the entries as input for plan.Diff.
func (p *Pod) ActualMounts() []plan.ActualMount {
	out := make([]plan.ActualMount, len(p.Mounts))
	for i, e := range p.Mounts {
		out[i] = plan.ActualMount{Target: e.Target, Identity: e.Identity, Mounted: e.State == Mounted}
	}
	return out
}

// uidPattern matches UIDs that are safe as file names. Kubernetes uses UUIDs, and 32 hex digits for
// static Pods.
var uidPattern = regexp.MustCompile(`\A[A-Za-z0-9][A-Za-z0-9-]{0,127}\z`)

// ValidUID reports whether uid can be the name of a tree and of a record.
func ValidUID(uid string) bool { return uidPattern.MatchString(uid) }

const (
	suffix           = ".json"
	unreadableSuffix = ".unreadable"
	tempPrefix       = ".new-"
)

// Store is the directory of records. The records of different Pods may be written concurrently.
type Store struct {
	dir      string
	lockFile *os.File
}

// Open creates the directory if needed and locks it until Close. It returns ErrLocked if another
// process has the lock.
func Open(dir string) (*Store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("creating the journal: %w", err)
	}
	locked, err := lockfile.Acquire(filepath.Join(dir, lockName))
	if err != nil {
		return nil, fmt.Errorf("locking the journal: %w", err)
	}
	return &Store{dir: dir, lockFile: locked}, nil
}

// Close releases the lock.
func (s *Store) Close() { lockfile.Release(s.lockFile) }

// Load returns all readable records. It renames each unreadable record to *.unreadable and reports
// it in the error; the agent then knows that Pod only by its tree.
func (s *Store) Load() ([]Pod, error) {
	return s.readAll(os.Remove, func(path string) error { return os.Rename(path, path+unreadableSuffix) })
}

// Read returns all readable records, and modifies no file. It is for binaries that may be older than the records.
func (s *Store) Read() ([]Pod, error) {
	ignore := func(string) error { return nil }
	return s.readAll(ignore, ignore)
}

// readAll reads every record. It calls onTemp for the temporary file of an interrupted write, which
// left the previous record intact, and onUnreadable for a record that cannot be read.
func (s *Store) readAll(onTemp, onUnreadable func(path string) error) ([]Pod, error) {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("listing the journal: %w", err)
	}
	var pods []Pod
	var errs []error
	for _, file := range files {
		if strings.HasPrefix(file.Name(), tempPrefix) {
			err := onTemp(filepath.Join(s.dir, file.Name()))
			errs = append(errs, err)
			continue
		}
		uid, ok := strings.CutSuffix(file.Name(), suffix)
		if !ok {
			continue
		}
		p, err := s.read(uid)
		if err != nil {
			cleanupErr := onUnreadable(s.path(uid))
			errs = append(errs, fmt.Errorf("reading the journal of Pod %s: %w", uid, err), cleanupErr)
			continue
		}
		pods = append(pods, p)
	}
	return pods, errors.Join(errs...)
}

// read reads and validates the record of one Pod.
func (s *Store) read(uid string) (Pod, error) {
	content, err := os.ReadFile(s.path(uid))
	if err != nil {
		return Pod{}, err
	}
	var p Pod
	err = json.Unmarshal(content, &p)
	if p.Version > Version { // Unmarshal sets it even if another field has a new type
		return Pod{}, fmt.Errorf("a newer release of Node Mounts has written it in the format %d", p.Version)
	}
	if err != nil {
		return Pod{}, err
	}
	if p.Version != Version {
		return Pod{}, fmt.Errorf("format version %d, this agent reads %d", p.Version, Version)
	}
	if p.UID != uid || !ValidUID(uid) {
		return Pod{}, fmt.Errorf("the record names the Pod %q", p.UID)
	}
	if err := p.validate(); err != nil {
		return Pod{}, err
	}
	return p, nil
}

// validate rejects records that no agent writes. One corrupted byte in a field name is enough to
// cause that: the file is still valid JSON, but the field is missing. Most missing fields are
// restored from the mount table, but a mount with an invalid target could never be revoked.
//
// Unknown fields are accepted. A newer agent adds fields under the same Version if older ones can
// ignore them. If an older agent rejected them after a rollback, it would remount everything in
// every running Pod.
func (p *Pod) validate() error {
	for _, e := range p.Mounts {
		if beneath.ValidatePath(e.Target) != nil {
			return fmt.Errorf("a grant has the target %q, which is not a valid path", e.Target)
		}
	}
	for _, h := range p.Held {
		if beneath.ValidatePath(h.Target) != nil || h.Record == (mnt.Record{}) {
			return fmt.Errorf("the held mount %q is incomplete", h.Target)
		}
	}
	return nil
}

// Save replaces the Pod's record atomically.
func (s *Store) Save(p *Pod) error {
	if !ValidUID(p.UID) {
		return fmt.Errorf("journal: %q cannot name a record", p.UID)
	}
	p.Version = Version
	b, err := json.Marshal(p)
	if err != nil {
		return fmt.Errorf("encoding the journal of Pod %s: %w", p.UID, err)
	}
	temp := filepath.Join(s.dir, tempPrefix+p.UID)
	if err := write(temp, b); err != nil {
		return fmt.Errorf("writing the journal of Pod %s: %w", p.UID, err)
	}
	if err := os.Rename(temp, s.path(p.UID)); err != nil {
		return fmt.Errorf("writing the journal of Pod %s: %w", p.UID, err)
	}
	return nil
}

// probeSize exceeds the size of the record of a Pod with many mounts.
const probeSize = 64 << 10

// CheckWritable returns an error if a record could not be written now. It writes and removes a
// temporary file.
func (s *Store) CheckWritable() error {
	temp := filepath.Join(s.dir, tempPrefix+".room")
	if err := write(temp, make([]byte, probeSize)); err != nil {
		return fmt.Errorf("writing a test file in the journal: %w", err)
	}
	if err := os.Remove(temp); err != nil {
		return fmt.Errorf("removing a test file from the journal: %w", err)
	}
	return nil
}

// write removes the file if the write fails, so that a partial file does not use up space that
// other records need.
func write(file string, b []byte) error {
	err := os.WriteFile(file, b, 0o600)
	if err != nil {
		_ = os.Remove(file) // it may not exist
	}
	return err
}

// Remove deletes the Pod's record, and one that Load has set aside. A missing record is not an error.
func (s *Store) Remove(uid string) error {
	if !ValidUID(uid) {
		return fmt.Errorf("journal: %q cannot name a record", uid)
	}
	for _, path := range []string{s.path(uid) + unreadableSuffix, s.path(uid)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("removing the journal of Pod %s: %w", uid, err)
		}
	}
	return nil
}

func (s *Store) path(uid string) string { return filepath.Join(s.dir, uid+suffix) }
