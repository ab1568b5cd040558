package view

import (
	"context"
	"encoding/json"
	"unicode/utf8"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// Change is one difference between two states of a mount. To apply a list of them, first take every From out of the
// tree, the longest first, and then follow the list.
type Change struct {
	Type ChangeType
	// Path is relative to the mount. That of a directory ends with a slash, and that of the root is "./". The tenant
	// chooses it, and it need not be UTF-8.
	Path string
	// From is the path of a renamed directory in the earlier state.
	From string
	// Reason is set for an omission.
	Reason layer.Reason
}

// Line returns a line of JSON with the fields in lower case. A path that is not UTF-8 is repeated in path_base64 or
// from_base64.
func (c Change) Line() []byte {
	fields := map[string]any{"type": c.Type}
	for name, text := range map[string]string{"path": c.Path, "from": c.From, "reason": string(c.Reason)} {
		if text != "" {
			fields[name] = text
		}
		if !utf8.ValidString(text) {
			fields[name+"_base64"] = []byte(text)
		}
	}
	line, _ := json.Marshal(fields) // cannot fail for these types
	return append(line, '\n')
}

// ChangeType is the type of a Change, as a letter of `git diff --name-status`.
type ChangeType string

// The types of changes.
const (
	Added ChangeType = "A"
	// Modified is for the type, permissions, content or link target. Times and owners do not count.
	Modified ChangeType = "M"
	// Deleted is one change for a whole directory. One that was created again may be deleted and then added.
	Deleted ChangeType = "D"
	// Renamed is for a directory, which keeps its entries. A renamed file is deleted and added.
	Renamed ChangeType = "R"
	// Omission stands for changes that are not shown.
	Omission ChangeType = "!"
)

// longPathsOmission stands for the files of a snapshot that a rename has moved beyond the limit on paths. It does not
// name them, because the owner may not be able to read their directories.
func longPathsOmission() Change { return Change{Type: Omission, Path: "./", Reason: layer.PathTooLong} }

// ExportedChanges reports the changes from which [Export] builds its tar, including those that it would omit as unsafe.
// It reads no file data.
func ExportedChanges(ctx context.Context, c layer.Content, report func(Change) error) error {
	w, err := newWalker(ctx, c)
	if err != nil {
		return err
	}
	if err := w.survey(func(*format.Entry, place) error { return nil }); err != nil {
		return err
	}
	err = w.walk(func(e *format.Entry, p place) error {
		for _, c := range w.changes(e, p) {
			if err := report(c); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || !w.hasLongPaths {
		return err
	}
	return report(longPathsOmission())
}

// walker visits the entries of a layer, and tracks where each is in the mount and whether the owner can read it.
// Export walks twice: survey collects what changes needs to know about later entries.
type walker struct {
	entries func(format.Sink) error // can be called repeatedly
	owner   grant.Owner

	// These hold keys of directories in the lower layers.
	renamed map[string]bool // they have a new name, which the owner can read
	closed  map[string]bool // the owner cannot read them in the mount

	hasLongPaths bool // see longPathsOmission
	tables       format.Budget
}

// newWalker returns a walker for the changes of c, merged with all its layers above the base.
func newWalker(ctx context.Context, c layer.Content) (*walker, error) {
	w := &walker{tables: format.ExportBudget}
	l, err := format.OpenLayers(ctx, c, &w.tables)
	if err != nil {
		return nil, err
	}
	w.owner = l.Upper.Header.Owner
	omitted := func(string, layer.Reason) { w.hasLongPaths = true }
	w.entries = func(next format.Sink) error { return l.Flattened(ctx, omitted, next) }
	return w, nil
}

// place is where an entry is in the mount.
type place struct {
	// covered is the key that the entry's name has in the lower layers, or Nowhere.
	covered string
	// merged is the key of the lower layers' directory that overlayfs merges the entry with, or Nowhere.
	merged   string
	hidden   bool // the owner cannot read the entry
	inHidden bool // the owner cannot even read its directory
}

func (p place) isRenamed() bool { return p.merged != format.Nowhere && p.merged != p.covered }

func (w *walker) walk(visit func(*format.Entry, place) error) error {
	var dirs format.Parents[place]
	return w.entries(func(e *format.Entry) error {
		parent := dirs.Of(e.Key)
		p := place{merged: format.Nowhere, hidden: parent.hidden || !format.IsReadable(e, w.owner), inHidden: parent.hidden}
		if e.Key != "" {
			p.covered = format.Join(parent.merged, e.Name())
		}
		if e.IsDir() {
			p.merged = e.MergesWith(parent.merged)
			dirs.Push(e.Key, p)
		}
		return visit(e, p)
	})
}

// survey is the first walk. It fills the tables that changes needs.
func (w *walker) survey(visit func(*format.Entry, place) error) error {
	w.renamed, w.closed = map[string]bool{}, map[string]bool{}
	return w.walk(func(e *format.Entry, p place) error {
		if err := w.recordDir(p); err != nil {
			return err
		}
		return visit(e, p)
	})
}

// recordDir adds the lower directory that an entry is merged with to w.closed or w.renamed, if it belongs there.
func (w *walker) recordDir(p place) error {
	if p.merged == format.Nowhere {
		return nil
	}
	// The closed parent of a directory covers it too, unless the directory was moved there.
	isOutermostHidden := p.hidden && !p.inHidden
	switch {
	case isOutermostHidden, p.hidden && p.isRenamed():
		w.closed[p.merged] = true
	case p.isRenamed():
		w.renamed[p.merged] = true
	default:
		return nil
	}
	return w.tables.Add(len(p.merged))
}

// isSecret reports whether a key of the lower layers is beneath a directory that the owner cannot read.
func (w *walker) isSecret(key string) bool {
	for len(w.closed) > 0 && key != "" {
		key, _ = format.Split(key)
		if w.closed[key] {
			return true
		}
	}
	return false
}

// changes returns the changes that an entry represents.
func (w *walker) changes(e *format.Entry, p place) (changes []Change) {
	isUnchangedFile := e.Same && !e.IsDir()
	if p.inHidden || isUnchangedFile {
		return nil
	}
	if p.hidden {
		parent, _ := format.Split(e.Key)
		return []Change{{Type: Omission, Path: format.DisplayPath(parent, true), Reason: layer.Unreadable}}
	}
	if e.Key == "" {
		return nil
	}
	path := format.DisplayPath(e.Key, e.IsDir())
	movedAway := w.renamed[p.covered] && !w.isSecret(p.covered)
	continues := p.merged == p.covered && e.Covers != format.CoversFile // a directory that is merged with the one it covers
	replacesFile := !e.IsDir() && !e.Is(format.TypeWhiteout) && e.Covers != format.CoversDir
	switch {
	case e.Covers == format.CoversNothing || movedAway: // there is nothing to modify or delete
	case continues && e.Same:
		return nil
	case continues || replacesFile:
		return []Change{{Type: Modified, Path: path}}
	default:
		changes = append(changes, Change{Type: Deleted, Path: format.DisplayPath(e.Key, e.Covers == format.CoversDir)})
	}
	switch {
	case e.Is(format.TypeWhiteout):
		return changes
	case !p.isRenamed():
		return append(changes, Change{Type: Added, Path: path})
	case w.isSecret(p.merged):
		return append(changes, Change{Type: Added, Path: path}, Change{Type: Omission, Path: path, Reason: layer.HiddenSource})
	}
	return append(changes, Change{Type: Renamed, Path: path, From: format.DisplayPath(p.merged, true)})
}
