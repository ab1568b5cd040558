// Package snapshot moves snapshots between a node and the store. A Taker stores the changes of a copy as a snapshot, and
// Forks unpacks a snapshot as a layer for new copies. docs/adr/0037 gives the reasons for this design.
package snapshot

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/layer"
)

// storedName matches the file of a complete snapshot, and captures its SHA-256 digest.
var storedName = regexp.MustCompile(`\Asha256-([0-9a-f]{64})\.layer\z`)

// errNotStored means that a snapshot's directory has no complete file.
var errNotStored = errors.New("the snapshot is not stored")

// storedFile describes the file of a complete snapshot.
type storedFile struct {
	name   string
	digest string // "sha256:HEX"
	size   int64
	base   grant.Base
}

// findStored reads the header of a snapshot's file. It prefers the file with this digest, which may be "", because an
// earlier attempt may have left another. Errors: fs.ErrNotExist, errNotStored, layer.ErrDamaged.
func findStored(dir generations.Dir, digest string) (storedFile, error) {
	names, err := dir.List()
	if err != nil {
		return storedFile{}, fmt.Errorf("listing the snapshot's directory: %w", err)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !storedName.MatchString(name) })
	if len(names) == 0 {
		return storedFile{}, errNotStored
	}
	name := names[0]
	if preferred := storedir.File(digest); slices.Contains(names, preferred) {
		name = preferred
	}
	file, closeFile, err := dir.Open(name)
	if err != nil {
		return storedFile{}, fmt.Errorf("opening the snapshot's file: %w", err)
	}
	defer closeFile()
	header, err := layer.ReadHeader(file)
	if err != nil {
		return storedFile{}, err
	}
	return storedFile{name: name, digest: "sha256:" + storedName.FindStringSubmatch(name)[1], size: file.Size, base: header.Base}, nil
}

// refuse returns an error whose code and message go into the Pod's status unchanged.
func refuse(code grant.Code, format string, args ...any) error {
	return &grant.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}
