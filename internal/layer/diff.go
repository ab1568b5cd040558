package layer

import (
	"context"
	"encoding/json"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// Change is one difference from the lower layers. To apply a list of them, first take every From out of the tree,
// the longest first, and then follow the list.
type Change struct {
	Type ChangeType
	// Path is relative to the mount. That of a directory ends with a slash, and that of the root is "./". The tenant
	// chooses it, and it need not be UTF-8.
	Path string
	// From is the path of a renamed directory in the lower layers.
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
	// Deleted is one change for a whole directory. One that was created again is deleted and then added.
	Deleted ChangeType = "D"
	// Renamed is for a directory, with what it had. A renamed file is deleted and added.
	Renamed ChangeType = "R"
	// Omission stands for changes that are not shown.
	Omission ChangeType = "!"
)

// Diff reports how a chain differs from its lower layers, depth-first and sorted by name. It verifies the digests
// first. What the chain's owner could not read in the mount is an Omission with the path of its directory.
//
// Errors: ErrDamaged, ErrTooLarge, and those of the files and of report.
func Diff(ctx context.Context, chain []File, report func(Change) error) error {
	v := newView(ctx, chain)
	if err := v.survey(func(*entry, place) error { return nil }); err != nil {
		return err
	}
	return v.walk(func(e *entry, p place) error {
		for _, c := range v.changes(e, p) {
			if err := report(c); err != nil {
				return err
			}
		}
		return nil
	})
}

// view is a layer as its owner sees it.
type view struct {
	entries func(sink) error // can be called repeatedly
	owner   grant.Owner
	// The keys of directories in the lower layers that have a new name which the owner sees, and that it cannot read.
	renamed, closed map[string]bool
	used            memory
}

func newView(ctx context.Context, chain []File) *view {
	v := &view{used: maxTables * 3 / 4} // a quarter, because several run at once
	v.entries = func(next sink) error {
		entries, h, _ := openChain(ctx, chain)
		v.owner = h.Owner
		return entries.each(next)
	}
	return v
}

// place is where an entry is in the mount.
type place struct {
	// covered is the key of the entry's name in the lower layers, and merged that of the directory that it continues.
	covered, merged string
	// hidden is set if the owner cannot read the entry, and inHidden if it cannot even read its directory.
	hidden, inHidden bool
}

func (p place) isRenamed() bool { return p.merged != nowhere && p.merged != p.covered }

func (v *view) walk(visit func(*entry, place) error) error {
	var dirs parents[place]
	return v.entries(func(e *entry) error {
		parent, _ := dirs.of(e.key, nil)
		p := place{merged: nowhere, hidden: parent.hidden || !readable(e, v.owner), inHidden: parent.hidden}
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

// survey is the first walk, which verifies the digests and prepares changes.
func (v *view) survey(visit func(*entry, place) error) error {
	v.renamed, v.closed = map[string]bool{}, map[string]bool{}
	return v.walk(func(e *entry, p place) (err error) {
		switch {
		case p.hidden && p.merged != nowhere && (!p.inHidden || p.isRenamed()):
			v.closed[p.merged], err = true, v.used.add(len(p.merged))
		case p.isRenamed():
			v.renamed[p.merged], err = true, v.used.add(len(p.merged))
		}
		if err != nil {
			return err
		}
		return visit(e, p)
	})
}

// isSecret reports whether a key of the lower layers is beneath a directory that the owner cannot read.
func (v *view) isSecret(key string) bool {
	for len(v.closed) > 0 && key != "" {
		if key, _ = split(key); v.closed[key] {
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

func (v *view) changes(e *entry, p place) (changes []Change) {
	path := displayPath(e.key, e.isDir())
	switch parent, _ := split(e.key); {
	case p.inHidden || e.is(typeRemoved) || (e.key == "" && !p.hidden) || (e.same && !e.isDir()):
		return nil
	case p.hidden:
		return []Change{{Type: Omission, Path: displayPath(parent, true), Reason: Unreadable}}
	}
	movedAway := v.renamed[p.covered] && !v.isSecret(p.covered)
	continues := p.merged == p.covered && e.covers != coversFile // a directory that is merged with the one it covers
	replacesFile := !e.isDir() && !e.is(typeWhiteout) && e.covers != coversDir
	switch {
	case e.covers == coversNothing || movedAway:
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
	case v.isSecret(p.merged):
		return append(changes, Change{Type: Added, Path: path}, Change{Type: Omission, Path: path, Reason: HiddenSource})
	}
	return append(changes, Change{Type: Renamed, Path: path, From: displayPath(p.merged, true)})
}

// readable reports whether o, without supplementary groups, may read a file, or list and enter a directory. See
// acl_permission_check in the kernel.
func readable(e *entry, o grant.Owner) bool {
	uid, gid, need := uint32(o.UID), uint32(o.GID), uint32(unix.R_OK)
	if e.isDir() {
		need |= unix.X_OK
	}
	allows := func(permissions uint32) bool { return permissions&need == need }
	acl, mask := e.xattr(xattrACL), e.mode>>3&7
	switch {
	case uid == 0 || e.is(typeWhiteout) || e.is(unix.S_IFLNK):
		return true
	case e.uid == uid:
		return allows(e.mode >> 6)
	case (acl == "" || mask == 0) && e.gid == gid:
		return allows(mask)
	case acl == "" || mask == 0:
		return allows(e.mode)
	}
	inGroup, granted := false, false
	for item := range aclItems([]byte(acl)) {
		switch tag := item.tag(); {
		case tag == aclUser && item.id() == uid:
			return allows(item.permissions() & mask)
		case (tag == aclOwningGroup && e.gid == gid) || (tag == aclGroup && item.id() == gid):
			inGroup, granted = true, granted || allows(item.permissions()&mask)
		}
	}
	return granted || (!inGroup && allows(e.mode))
}
