package records

import "strconv"

// These limits bound the size of a record.
const (
	MaxPaths     = 20
	maxPathBytes = 140
)

// ParentChangedPrefix starts the message of a refused promotion. A count follows it in the record and in the status, and
// the paths follow it in an export.
const ParentChangedPrefix = "the promotion would drop what has changed in the workspace since the fork: "

// Overwritten is what a workspace has gained since the state that a fork knows. A promotion drops it.
type Overwritten struct {
	// Changed are the paths and Git refs that refuse a promotion. Ignored are the topmost paths of what the default diff
	// leaves out, and the other changes of a root filesystem.
	Changed Paths `json:"changed,omitzero"`
	Ignored Paths `json:"ignored,omitzero"`
}

// Paths lists the first few of some paths, and counts the others.
type Paths struct {
	First []string `json:"first"`
	More  int64    `json:"more,omitempty"`
}

// Count returns the number of all paths.
func (p Paths) Count() int64 { return int64(len(p.First)) + p.More }

// Add appends a path. A tenant has chosen it, so it is shortened at its start, and quoted as a Go string unless it is
// plainly printable.
func (p *Paths) Add(path string) {
	if len(p.First) >= MaxPaths {
		p.More++
		return
	}
	path = lastBytes(path, maxPathBytes)
	if quoted := strconv.Quote(path); quoted != `"`+path+`"` {
		path = quoted
	}
	p.First = append(p.First, path)
}
