package nodeview

import (
	"cmp"
	"slices"
	"strings"
)

// DefaultVolume is the name of the first shared volume in metrics and reports. No extra volume may have it.
const DefaultVolume = "default"

// ExtraVolumesDir returns the directory that has a mount point for each extra shared volume. It is beside
// sharedRoot, the mount point of the first one, so that no volume depends on another.
func ExtraVolumesDir(sharedRoot string) string { return sharedRoot + ".d" }

// SharedVolumePath returns the mount point of a shared volume in the agent. The name "" means the first one.
func SharedVolumePath(sharedRoot, name string) string {
	if name == "" {
		return sharedRoot
	}
	return ExtraVolumesDir(sharedRoot) + "/" + name
}

// SplitSource returns the name of the shared volume that a cleaned source is on, and its path within that
// volume. extra are the names of the extra volumes. All other sources are on the first one, "".
func SplitSource(source string, extra []string) (name, rel string) {
	if first, rest, _ := strings.Cut(source, "/"); slices.Contains(extra, first) {
		return first, rest
	}
	return "", source
}

// SharedVolume is the state of a shared volume on the node.
type SharedVolume struct {
	Name       string   `json:"name,omitempty"` // "" for the first volume
	Path       string   `json:"path"`
	Mounted    bool     `json:"mounted"`              // Path is a mount point
	Filesystem string   `json:"filesystem,omitempty"` // nfs4, ext4, fuse.juicefs, …
	Backing    Backing  `json:"backing"`
	Responsive bool     `json:"responsive"` // a read succeeded within the timeout
	IDMappable bool     `json:"idmappable"` // Pods with hostUsers: false can use it
	Bytes      Capacity `json:"bytes,omitzero"`
	Inodes     Capacity `json:"inodes,omitzero"`
}

// DisplayName returns the volume's name in metrics and reports.
func (v SharedVolume) DisplayName() string { return cmp.Or(v.Name, DefaultVolume) }

// Problem completes a sentence about a volume that cannot be used. It returns "" for one that can.
func (v SharedVolume) Problem() string {
	switch {
	case !v.Mounted:
		return "is not mounted"
	case !v.Responsive:
		return "does not respond"
	}
	return ""
}

// Capacity counts the bytes or inodes of a filesystem. Total is 0 if the filesystem reports none.
type Capacity struct {
	Total uint64 `json:"total"`
	Free  uint64 `json:"free"` // available to unprivileged users
}

// PercentFree returns Free as a percentage of Total, which must not be 0.
func (c Capacity) PercentFree() float64 { return 100 * float64(c.Free) / float64(c.Total) }

// SharedVolumes returns all configured shared volumes, beginning with the first.
func (f Facts) SharedVolumes() []SharedVolume {
	if f.SharedVolume.Path == "" {
		return nil
	}
	return append([]SharedVolume{f.SharedVolume}, f.ExtraVolumes...)
}
