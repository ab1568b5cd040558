package delivery

import (
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// newDirectoryNote returns the status note for a source directory that was just created, with a
// suggestion if the name looks like a typo: a mistyped dataset is created just like a new user's
// home folder. created is the first directory that was missing, or "" if the source existed.
func newDirectoryNote(claim *beneath.Dir, created, source string, firstClaim bool) string {
	const note = "new, empty folder"
	switch {
	case created == "":
		return ""
	case !firstClaim, strings.HasPrefix(source, "home/"):
		// These names may identify people, and other users can read the status.
		return note
	}
	if similar := similarSource(claim, created, source); similar != "" {
		return note + ": did you mean " + similar + "?"
	}
	return note
}

// similarSource returns an existing source that differs from source only by a typo in the name of
// the created directory, or "".
func similarSource(claim *beneath.Dir, created, source string) string {
	const (
		maxNames = 1000 // a directory may have millions
		maxTypos = 2    // a transposition counts as two
	)
	parent, typed := path.Split(created)
	parentDir := claim
	if parent != "" {
		var err error
		if parentDir, err = claim.Open(path.Clean(parent)); err != nil {
			return ""
		}
		defer parentDir.Close()
	}
	names, err := parentDir.ReadDirNames(maxNames)
	if err != nil {
		return ""
	}
	for i, name := range names {
		if name == typed {
			names[i] = ""
		}
	}
	name := cmdline.Nearest(typed, names, min(maxTypos, len(typed)/2))
	if name == "" {
		return ""
	}
	source = parent + name + strings.TrimPrefix(source, created)
	dir, err := claim.Open(source)
	if err != nil {
		return ""
	}
	dir.Close()
	return source
}
