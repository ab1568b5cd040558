// Package storedir defines where snapshots are stored on the first shared volume:
//
//	.node-mounts/store/NAMESPACE/UID/sha256-HEX.layer
//
// The snapshot controller creates the directory of a MountSnapshot before it asks an agent to take it,
// and removes it after the object is deleted. An agent only writes into a directory that exists, so a
// snapshot that is deleted while it is being taken leaves nothing behind (docs/adr/0037).
package storedir

import (
	"path"
	"strings"
)

const (
	// Reserved is the directory of a shared volume that no grant may name.
	Reserved = ".node-mounts"
	// Root is the directory of all snapshots, relative to the shared volume.
	Root = Reserved + "/store"
)

// Dir returns the directory of one snapshot, relative to Root.
func Dir(namespace, uid string) string { return path.Join(namespace, uid) }

// File returns the name of the file of a snapshot with the digest "sha256:HEX".
func File(digest string) string { return strings.Replace(digest, ":", "-", 1) + ".layer" }

// Tombstone returns the file, relative to Root, that proves the deletion of a workspace to a node that may still have
// changes to it. A missing directory proves nothing: the shared volume may be unmounted, replaced, or restored from a
// backup.
func Tombstone(namespace, uid string) string { return Dir(namespace, uid) + ".deleted" }

// IsReserved reports whether a cleaned path, relative to a shared volume, is in the directory Reserved. It
// also matches the spellings that an SMB server resolves to it: another case, trailing dots and spaces, and
// the 8.3 short name.
func IsReserved(rel string) bool {
	first, _, _ := strings.Cut(rel, "/")
	return strings.EqualFold(strings.TrimRight(first, ". "), Reserved) || strings.HasPrefix(strings.ToUpper(first), "NODE-M~")
}
