package nodeview

// CopyOnWrite is the state of a node's copy-on-write mounts.
type CopyOnWrite struct {
	// Problem is why the node cannot create them, with a remedy, or "". For example, its kernel may lack
	// overlayfs or loop devices.
	Problem string `json:"problem,omitempty"`
	// Budget is the disk space that they may use, and Used is what they have reserved, in bytes. Used
	// includes unpacked snapshots that are in use. Budget changes with the free space of the disk.
	Budget int64 `json:"budget"`
	Used   int64 `json:"used"`
}

// Change is one line of JSON that `node-mounts-agent diff` prints: a path of a copy-on-write mount that
// differs from what the mount started with. The last line has only Finished set.
type Change struct {
	Type ChangeType `json:"type,omitempty"`
	// Path is relative to the mount, and ends with a slash if it is a directory. It is a []byte, and so
	// base64 in JSON, because a file name need not be UTF-8. The tenant chooses it: escape it for terminals.
	Path     []byte `json:"path,omitempty"`
	Finished bool   `json:"finished,omitempty"`
}

// ChangeType is the type of a Change, as a letter of `git diff --name-status`.
type ChangeType string

// The types of changes. The content of a deleted directory is not listed.
const (
	Added    ChangeType = "A"
	Modified ChangeType = "M" // content, link target or permissions
	Deleted  ChangeType = "D"
)
