// Package storedir defines where the store is on the first shared volume. In a bucket, the prefix of its URL takes the
// place of Root. Each snapshot and workspace owns a directory, whose content package records describes:
//
//	.node-mounts/store/NAMESPACE/ID
//
// ID is the object's status.storeID. The workspace controller creates the directory, and purges it some time after the
// object is deleted (docs/design/store.md#retention).
package storedir

import (
	"path"
	"strings"
)

const (
	// Reserved is the directory of a shared volume that no grant may name.
	Reserved = ".node-mounts"
	// Root is the directory of the store, relative to the shared volume.
	Root = Reserved + "/store"
)

// Dir returns the directory of one snapshot or workspace, relative to Root.
func Dir(namespace, id string) string { return path.Join(namespace, id) }

// IsReserved reports whether a cleaned path, relative to a shared volume, is in the directory Reserved. It
// also matches the spellings that an SMB server resolves to it: another case, trailing dots and spaces, and
// the 8.3 short name.
func IsReserved(rel string) bool {
	first, _, _ := strings.Cut(rel, "/")
	return strings.EqualFold(strings.TrimRight(first, ". "), Reserved) || strings.HasPrefix(strings.ToUpper(first), "NODE-M~")
}
