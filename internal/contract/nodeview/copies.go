package nodeview

// CopyOnWrite is the state of a node's writable copies.
type CopyOnWrite struct {
	// Problem is why the node cannot create copies, with a remedy, or "". For example, its kernel may lack
	// overlayfs or loop devices.
	Problem string `json:"problem,omitempty"`
	// Budget is the disk space that copies may use, and Used is what they have reserved, in bytes. Used
	// includes unpacked snapshots that are in use. Budget changes with the free space of the disk.
	Budget     int64      `json:"budget"`
	Used       int64      `json:"used"`
	Workspaces Workspaces `json:"-"`
}

// Workspaces holds the metrics of a node's workspaces.
type Workspaces struct {
	Saves, Restores, Updates, Resumes, Scans Results
	FinalSaves                               int
	UnsavedSeconds                           float64
	Found                                    Found
}

// Found counts the opens of workspaces that have stored files, by the best that the node had of those.
type Found struct{ Copy, OutdatedCopy, Packs, Nothing int }

// Results counts operations.
type Results struct{ Successes, Failures int }
