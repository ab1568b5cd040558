package layer

import (
	"context"
	"encoding/json"
	"unicode/utf8"

	"github.com/datalayer/node-mounts/grant"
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
	Reason Reason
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
func longPathsOmission() Change { return Change{Type: Omission, Path: "./", Reason: PathTooLong} }

// walker visits the entries of a layer, and tracks where each is in the mount and whether the owner can read it.
// Export walks twice: survey collects what changes needs to know about later entries.
type walker struct {
	entries func(sink) error // can be called repeatedly
	owner   grant.Owner

	// These hold keys of directories in the lower layers.
	renamed map[string]bool // they have a new name, which the owner can read
	closed  map[string]bool // the owner cannot read them in the mount

	hasLongPaths bool // see longPathsOmission
	tables       memory
}

// newWalker returns a walker for the changes of c, merged with those of its snapshot.
func newWalker(ctx context.Context, c Content) (*walker, error) {
	w := &walker{tables: exportMemory}
	l, err := openLayers(ctx, c.Changes, c.Snapshot, &w.tables)
	if err != nil {
		return nil, err
	}
	w.owner = l.upper.header.Owner
	omitted := func(string, Reason) { w.hasLongPaths = true }
	w.entries = func(next sink) error { return l.flattened(ctx, omitted, next) }
	return w, nil
}

// place is where an entry is in the mount.
type place struct {
	// covered is the key that the entry's name has in the lower layers, or nowhere.
	covered string
	// merged is the key of the lower layers' directory that overlayfs merges the entry with, or nowhere.
	merged   string
	hidden   bool // the owner cannot read the entry
	inHidden bool // the owner cannot even read its directory
}

func (p place) isRenamed() bool { return p.merged != nowhere && p.merged != p.covered }

func (w *walker) walk(visit func(*entry, place) error) error {
	var dirs parents[place]
	return w.entries(func(e *entry) error {
		parent := dirs.of(e.key)
		p := place{merged: nowhere, hidden: parent.hidden || !readable(e, w.owner), inHidden: parent.hidden}
		if e.key != "" {
			p.covered = join(parent.merged, e.name())
		}
		if e.isDir() {
			p.merged = e.mergesWith(parent.merged)
			dirs.push(e.key, p)
		}
		return visit(e, p)
	})
}

// survey is the first walk. It fills the tables that changes needs.
func (w *walker) survey(visit func(*entry, place) error) error {
	w.renamed, w.closed = map[string]bool{}, map[string]bool{}
	return w.walk(func(e *entry, p place) error {
		if err := w.recordDir(p); err != nil {
			return err
		}
		return visit(e, p)
	})
}

// recordDir adds the lower directory that an entry is merged with to w.closed or w.renamed, if it belongs there.
func (w *walker) recordDir(p place) error {
	if p.merged == nowhere {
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
	return w.tables.add(len(p.merged))
}

// isSecret reports whether a key of the lower layers is beneath a directory that the owner cannot read.
func (w *walker) isSecret(key string) bool {
	for len(w.closed) > 0 && key != "" {
		key, _ = split(key)
		if w.closed[key] {
			return true
		}
	}
	return false
}

func displayPath(key string, isDir bool) string {
	switch {
	case key == "":
		return "./"
	case isDir:
		return pathOf(key) + "/"
	}
	return pathOf(key)
}

// changes returns the changes that an entry represents.
func (w *walker) changes(e *entry, p place) (changes []Change) {
	isUnchangedFile := e.same && !e.isDir()
	if p.inHidden || isUnchangedFile {
		return nil
	}
	if p.hidden {
		parent, _ := split(e.key)
		return []Change{{Type: Omission, Path: displayPath(parent, true), Reason: Unreadable}}
	}
	if e.key == "" {
		return nil
	}
	path := displayPath(e.key, e.isDir())
	movedAway := w.renamed[p.covered] && !w.isSecret(p.covered)
	continues := p.merged == p.covered && e.covers != coversFile // a directory that is merged with the one it covers
	replacesFile := !e.isDir() && !e.is(typeWhiteout) && e.covers != coversDir
	switch {
	case e.covers == coversNothing || movedAway: // there is nothing to modify or delete
	case continues && e.same:
		return nil
	case continues || replacesFile:
		return []Change{{Type: Modified, Path: path}}
	default:
		changes = append(changes, Change{Type: Deleted, Path: displayPath(e.key, e.covers == coversDir)})
	}
	switch {
	case e.is(typeWhiteout):
		return changes
	case !p.isRenamed():
		return append(changes, Change{Type: Added, Path: path})
	case w.isSecret(p.merged):
		return append(changes, Change{Type: Added, Path: path}, Change{Type: Omission, Path: path, Reason: HiddenSource})
	}
	return append(changes, Change{Type: Renamed, Path: path, From: displayPath(p.merged, true)})
}

// readable reports whether o, without supplementary groups, may read a file, or list and enter a directory. See
// acl_permission_check in the kernel.
func readable(e *entry, o grant.Owner) bool {
	uid := uint32(o.UID)
	gid := uint32(o.GID)
	if uid == 0 || e.is(typeWhiteout) || e.is(typeSymlink) {
		return true
	}
	const read, search = 4, 1
	need := uint32(read)
	if e.isDir() {
		need |= search
	}
	allows := func(permissions uint32) bool { return permissions&need == need }
	if e.uid == uid {
		return allows(e.mode >> 6)
	}
	groupBits := e.mode >> 3 & 7 // with an ACL, these are its mask
	acl := e.xattr(xattrACL)
	if acl == "" || groupBits == 0 {
		if e.gid == gid {
			return allows(groupBits)
		}
		return allows(e.mode)
	}
	inGroup, groupAllows := false, false
	for item := range aclItems([]byte(acl)) {
		isAllowed := allows(item.permissions() & groupBits)
		if item.tag() == aclUser && item.id() == uid {
			return isAllowed
		}
		isOwningGroup := item.tag() == aclOwningGroup && e.gid == gid
		isNamedGroup := item.tag() == aclGroup && item.id() == gid
		if isOwningGroup || isNamedGroup {
			inGroup = true
			groupAllows = groupAllows || isAllowed
		}
	}
	if inGroup {
		return groupAllows
	}
	return allows(e.mode)
}
