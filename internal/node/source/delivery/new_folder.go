package delivery

import (
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// newDirectoryNote says of a source that its folder was made, and which one was perhaps
// meant: a mistyped dataset is made like the home folder of a new user. made is the
// first folder that was missing, "" where none was.
func newDirectoryNote(claim *beneath.Dir, made, source string) string {
	const note = "new, empty folder"
	switch {
	case made == "":
		return ""
	case strings.HasPrefix(source, "home/"): // named after people, and others read the answer
		return note
	}
	if meant := similarSource(claim, made, source); meant != "" {
		return note + ": did you mean " + meant + "?"
	}
	return note
}

// similarSource is a source that exists and differs from this one by a slip in the name of
// the folder that was made, "" where there is none.
func similarSource(claim *beneath.Dir, made, source string) string {
	const (
		looked = 1000 // names: a folder may have millions
		slips  = 2    // two letters that changed places are two
	)
	parent, typed := path.Split(made)
	beside := claim
	if parent != "" {
		var err error
		if beside, err = claim.Open(path.Clean(parent)); err != nil {
			return ""
		}
		defer beside.Close()
	}
	names, err := beside.ReadDirNames(looked)
	if err != nil {
		return ""
	}
	for i, name := range names {
		if name == typed {
			names[i] = ""
		}
	}
	name := cmdline.Nearest(typed, names, min(slips, len(typed)/2))
	if name == "" {
		return ""
	}
	source = parent + name + strings.TrimPrefix(source, made)
	dir, err := claim.Open(source)
	if err != nil {
		return ""
	}
	dir.Close()
	return source
}
