package nodeview

import (
	"cmp"
	"slices"
	"strings"
)

// DefaultClaim is the name of the first claim in metrics and reports. No extra claim may have it.
const DefaultClaim = "default"

// ExtraClaimsDir returns the directory that has a mount point for each extra claim. It is beside
// sharedRoot, the mount point of the first claim, so that no claim depends on another (ADR 30).
func ExtraClaimsDir(sharedRoot string) string { return sharedRoot + ".d" }

// ClaimPath returns the mount point of a claim in the agent. The name "" means the first claim.
func ClaimPath(sharedRoot, name string) string {
	if name == "" {
		return sharedRoot
	}
	return ExtraClaimsDir(sharedRoot) + "/" + name
}

// SplitSource returns the name of the claim that a cleaned source is on, and its path within that
// claim. extra are the names of the extra claims. All other sources are on the first claim, "".
func SplitSource(source string, extra []string) (name, rel string) {
	if first, rest, _ := strings.Cut(source, "/"); slices.Contains(extra, first) {
		return first, rest
	}
	return "", source
}

// Claim is a shared volume on the node.
type Claim struct {
	Name       string   `json:"name,omitempty"` // "" for the first claim
	Path       string   `json:"path"`
	Mounted    bool     `json:"mounted"`              // Path is a mount point
	Filesystem string   `json:"filesystem,omitempty"` // nfs4, ext4, fuse.juicefs, …
	Backing    Backing  `json:"backing"`
	Responsive bool     `json:"responsive"` // a read succeeded within the timeout
	IDMappable bool     `json:"idmappable"` // Pods with hostUsers: false can use it
	Bytes      Capacity `json:"bytes,omitzero"`
	Inodes     Capacity `json:"inodes,omitzero"`
}

// DisplayName returns the claim's name in metrics and reports.
func (c Claim) DisplayName() string { return cmp.Or(c.Name, DefaultClaim) }

// Problem completes a sentence about a claim that cannot be used. It returns "" for one that can.
func (c Claim) Problem() string {
	switch {
	case !c.Mounted:
		return "is not mounted"
	case !c.Responsive:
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

// Claims returns all configured claims, beginning with the first.
func (f Facts) Claims() []Claim {
	if f.Claim.Path == "" {
		return nil
	}
	return append([]Claim{f.Claim}, f.ExtraClaims...)
}
