package main

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// renameIntent is a hidden object that exists while a directory's rename is incomplete. A rename into a directory that
// has objects fails with ENOTEMPTY, unless the intent shows that it repeats an interrupted attempt.
//
// An intent can outlive its rename, because no Pod repeats the rename or because the intent's delete fails, and programs
// use the same names again. Three things keep it from admitting a later rename:
//   - Its name contains the writer IDs of both directories' markers. Each new marker gets a random ID, and the source's
//     marker is deleted last. A directory has no ID if another S3 client has created it, or on SeaweedFS, which drops
//     the metadata of markers.
//   - Its content is a hash of the files in the directory that is complete.
//   - Its time shows whether a file was stored again with the same content, unless that happened in the same second.
type renameIntent struct {
	object      *objectstore.Temporary
	hasSourceID bool
}

// renamePhase says which directory of an incomplete rename has all files. The other one has some of them.
type renamePhase string

const (
	copyPhase   renamePhase = "copy"   // the old directory is complete
	deletePhase renamePhase = "delete" // the new directory is complete
)

// newRenameIntent returns the intent for a rename between two existing directories, without creating its object.
func newRenameIntent(store *objectstore.Store, from, to string) (renameIntent, error) {
	_, sourceID, err := store.Head(from + "/")
	if err != nil {
		return renameIntent{}, fmt.Errorf("look up the old directory of a rename: %w", err)
	}
	_, targetID, err := store.Head(to + "/")
	if err != nil {
		return renameIntent{}, fmt.Errorf("look up the new directory of a rename: %w", err)
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q%q%q%q", from, sourceID, to, targetID))
	object := store.SharedTemporary(fmt.Sprintf("rename-%x", sum))
	return renameIntent{object: object, hasSourceID: sourceID != ""}, nil
}

// record stores that a phase begins. complete holds the objects of the directory that has all files in that phase.
// If the server executes the request late, the intent may return to the copy phase. A resume then fails, and loses nothing.
func (i renameIntent) record(phase renamePhase, complete objectTree) error {
	content := intentContent(phase, complete)
	err := objectstore.RetryIdempotent(func() error {
		_, err := i.object.Put(io.NewSectionReader(strings.NewReader(content), 0, int64(len(content))))
		return err
	})
	// Credentials for one directory may not write the intent. They can still rename, but not resume.
	if err != nil && !objectstore.IsAccessDenied(err) {
		return fmt.Errorf("record the %s phase of a rename: %w", phase, err)
	}
	return nil
}

// interruptedPhase returns the phase in which the rename was interrupted, or ENOTEMPTY if the directories are not as that
// rename has left them. It does not compare the contents of the files that are in both.
func (i renameIntent) interruptedPhase(source, target objectTree) (renamePhase, error) {
	content, recorded, err := i.object.Get()
	if objectstore.IsAccessDenied(err) {
		return "", syscall.ENOTEMPTY
	}
	if err != nil {
		return "", fmt.Errorf("read the intent of a rename: %w", err)
	}
	// Without an ID, only the times of its files can show that the source is not a new directory.
	isIdentifiable := i.hasSourceID || source.hasFiles()
	if !isIdentifiable || source.hasFileAfter(recorded) {
		return "", syscall.ENOTEMPTY
	}
	switch content {
	case intentContent(copyPhase, source):
		if source.includes(target) {
			return copyPhase, nil
		}
	case intentContent(deletePhase, target):
		if target.includes(source) && !target.hasFileAfter(recorded) {
			return deletePhase, nil
		}
	}
	return "", syscall.ENOTEMPTY
}

// intentContent returns the phase, and a hash of the names and versions of a directory's files.
func intentContent(phase renamePhase, complete objectTree) string {
	sum := sha256.New()
	for _, rest := range slices.Sorted(maps.Keys(complete)) {
		if o := complete[rest]; !o.isMarker() {
			fmt.Fprintf(sum, "%q%q%d", rest, o.ETag, o.Size)
		}
	}
	return fmt.Sprintf("%s %x\n", phase, sum.Sum(nil))
}

// includes reports whether each file and directory of another tree has its name in this one too.
func (t objectTree) includes(other objectTree) bool {
	for rest, o := range other {
		if t[rest] != nil {
			continue
		}
		if !o.isMarker() || !t.hasObjectBelow(rest) {
			return false
		}
	}
	return true
}

// hasObjectBelow reports whether a directory exists, with or without a marker. dir ends in a slash.
func (t objectTree) hasObjectBelow(dir string) bool {
	for rest := range t {
		if strings.HasPrefix(rest, dir) {
			return true
		}
	}
	return false
}

// hasFiles reports whether a tree has any objects besides markers.
func (t objectTree) hasFiles() bool {
	for _, o := range t {
		if !o.isMarker() {
			return true
		}
	}
	return false
}

// hasFileAfter reports whether a file was stored after a time of the server. It compares whole seconds, because only
// listings have fractions. Markers do not count: on a server that stores real directories, a delete changes their time.
func (t objectTree) hasFileAfter(limit time.Time) bool {
	for _, o := range t {
		if !o.isMarker() && o.Modified.Unix() > limit.Unix() {
			return true
		}
	}
	return false
}
