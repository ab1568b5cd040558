package bridgefs

import (
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// foldName maps the names that the client's filesystem may treat as equal to one.
func foldName(name string) string { return strings.ToLower(norm.NFD.String(name)) }

// hasOtherSpelling reports whether a name that the directory does not list may still refer to a file.
func (d *cachedDir) hasOtherSpelling(name string) bool {
	if d.spellings == nil {
		return false
	}
	other := d.names[d.spellings[foldName(name)]]
	return other != nil && other.target != wire.FileID{}
}

// isSpelledDifferently reports whether the directory lists a file under another spelling of name.
func (d *cachedDir) isSpelledDifferently(name string) bool {
	return d.hasOtherSpelling(name) && d.spellings[foldName(name)] != name
}

// invalidateOtherSpelling records that a change of a name may have removed or replaced another entry.
func (d *cachedDir) invalidateOtherSpelling(name string, when wire.Interval) {
	if d.isSpelledDifferently(name) {
		other := d.names[d.spellings[foldName(name)]]
		other.markUncertainUntil(when.End)
	}
}
