package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// replacePolicy says which version of an object an upload may replace.
type replacePolicy int

const (
	replaceBaseVersion replacePolicy = iota // only the one that the content is based on
	replaceAnyVersion                       // also one that another client has uploaded since
)

// upload uploads a file if it is dirty. close(2) and fsync(2) wait for it. After a failure the
// buffer is kept and retried in the background, unless another client has replaced the object or a
// write has failed.
func (f *filesystem) upload(n *inode) error {
	unlock := f.lockInode(n)
	defer unlock()
	return f.uploadLocked(n)
}

// uploadLocked uploads a file if it is dirty and still linked. The caller holds the inode's lock.
func (f *filesystem) uploadLocked(n *inode) error {
	if n.staleErr != 0 {
		return n.staleErr
	}
	if !n.isDirty() || !n.isLinked() {
		return nil
	}
	wb := n.buffer
	if wb.state == dirty {
		wb.state = uploading
		wb.uploadStarted = time.Now()
	}
	// Once the last writer has closed the file, do not overwrite what another client has uploaded
	// since.
	policy := replaceBaseVersion
	if wb.overwrite && n.writeHandles > 0 {
		policy = replaceAnyVersion
	}
	uploaded, err := f.putBuffer(wb, n.length, policy)
	if err != nil {
		return err
	}
	f.markUploaded(n, uploaded)
	return nil
}

// markUploaded records a successful upload.
func (f *filesystem) markUploaded(n *inode, version objectstore.Version) {
	now := time.Now()
	n.setVersion(version)
	n.validated = now
	n.stored = now
	n.pagesCached = true
	wb := n.buffer
	wb.state = clean
	wb.writerID = ""
	wb.uploadErr = nil
	wb.unchanged = version.Size
	if wb.overwrite { // the file was rewritten from scratch, so earlier lost writes no longer matter
		relPath, _ := f.path(n)
		delete(f.lostWrites, relPath)
	}
	if n.partialWriter {
		wb.overwrite = false
	}
	n.touch()
	if wb.stream != nil { // the buffer lacks some parts, so reads and later writes start from the object
		delete(wb.stream.temporaries, wb.stream.upload.Temporary)
		f.freeBuffer(wb)
	}
}

// putFunc sends content on condition that it replaces a version, and returns the new version. It does not need f.mu.
type putFunc func(replaced objectstore.Version) (objectstore.Version, error)

// putBuffer uploads the first size bytes of a buffer. The inode must be locked.
func (f *filesystem) putBuffer(wb *writeBuffer, size int64, policy replacePolicy) (uploaded objectstore.Version, err error) {
	n := wb.inode
	relPath, ok := f.path(n)
	if !ok {
		return objectstore.Version{}, f.failUpload(wb, lostRaceError{syscall.ESTALE}, replaceBaseVersion)
	}
	base := n.version
	var put putFunc
	var writer string
	if s := wb.stream; s != nil {
		writer = s.writerID
		put = func(replaced objectstore.Version) (objectstore.Version, error) {
			return s.upload.Complete(size, replaced)
		}
		err = f.uploadRemainingParts(wb, size)
	} else {
		writer = cmp.Or(wb.writerID, rand.Text())
		put = f.putFromFile(wb, relPath, size, writer)
	}
	wb.writerID = cmp.Or(wb.writerID, writer)
	conflicts := &uploadConflicts{
		store:       f.store,
		relPath:     relPath,
		base:        base,
		policy:      policy,
		firstWriter: wb.writerID,
		writer:      writer,
		mayRecreate: wb.isRewritten(),
		knownSince:  n.knownSince(),
	}
	if err != nil {
		return objectstore.Version{}, f.failUpload(wb, err, conflicts.policyAfter(err))
	}
	attempt := func(replaced objectstore.Version) (err error) {
		uploaded, err = put(replaced)
		return err
	}
	f.withoutLock(func() { err = f.store.RetryConditional(relPath, base, attempt, conflicts.resolve) })
	if err != nil {
		return objectstore.Version{}, f.failUpload(wb, err, conflicts.policyAfter(err))
	}
	return uploaded, nil
}

// putFromFile returns the putFunc for a buffer that is no stream. If the start of the content is unchanged, the server
// copies it from the version that the buffer is based on.
func (f *filesystem) putFromFile(wb *writeBuffer, relPath string, size int64, writer string) putFunc {
	base := wb.inode.version
	kept := wb.unchanged
	contentID := fmt.Sprintf("%s-%d-%d", writer, wb.revision, size)
	return func(replaced objectstore.Version) (objectstore.Version, error) {
		if replaced == base && kept >= minKeptSize {
			return f.store.Append(relPath, wb.file, kept, size, replaced, contentID)
		}
		return f.store.Put(relPath, wb.file, size, replaced, contentID)
	}
}

// uploadConflicts decides whether one upload goes on after it has found another version than it expected, or has got
// no definite response. It does not need f.mu.
type uploadConflicts struct {
	store   *objectstore.Store
	relPath string
	base    objectstore.Version // the version that the content is based on; zero for a new file
	policy  replacePolicy

	// firstWriter is the writer ID of the first upload since the last successful one, and writer that of this upload.
	// They differ if the buffer has become a stream in between.
	firstWriter, writer string
	// mayRecreate allows bringing back a deleted object. Only a file that was written from scratch may do that, and
	// truncate(2) must not.
	mayRecreate bool
	knownSince  time.Time // see inode.knownSince

	// wasInDoubt is set once an attempt may have been executed. Another client's version may then be based on ours,
	// and so is never overwritten.
	wasInDoubt bool
}

// resolve is the conflict handler for [objectstore.Store.RetryConditional].
func (u *uploadConflicts) resolve(c objectstore.Conflict) error {
	if c.InDoubt {
		u.wasInDoubt = true
	}
	isUnchanged := c.Current.ETag == c.Expected.ETag
	if isUnchanged || u.isOwnVersion(c) || u.mayOverwrite(c.Current) {
		return nil
	}
	isNewFile := u.base.ETag == ""
	if isNewFile && u.policy == replaceBaseVersion {
		return lostRaceError{syscall.EEXIST}
	}
	return lostRaceError{syscall.ESTALE}
}

// isOwnVersion reports whether the current version is the result of an earlier request of this mount.
func (u *uploadConflicts) isOwnVersion(c objectstore.Conflict) bool {
	hasOurWriterID := strings.HasPrefix(c.Writer, u.firstWriter) || c.Writer == u.writer
	return hasOurWriterID || u.store.IsInDoubtResult(u.relPath, c, u.knownSince)
}

// mayOverwrite reports whether the upload may replace what another client has left.
func (u *uploadConflicts) mayOverwrite(current objectstore.Version) bool {
	if u.policy != replaceAnyVersion || u.wasInDoubt {
		return false
	}
	isDeleted := current.ETag == ""
	return !isDeleted || u.mayRecreate
}

// policyAfter returns what is left of the upload's policy after it has failed with an error.
func (u *uploadConflicts) policyAfter(err error) replacePolicy {
	if u.wasInDoubt || objectstore.IsInDoubt(err) {
		return replaceBaseVersion
	}
	return u.policy
}

// lostRaceError means that the object is another client's, which a buffer must not replace.
type lostRaceError struct{ syscall.Errno }

// failUpload schedules a buffer for writeback, or discards it if it can never be uploaded. With replaceAnyVersion,
// the retry may replace the version that is current now, but no newer one.
func (f *filesystem) failUpload(wb *writeBuffer, err error, policy replacePolicy) error {
	// The server may have applied the upload despite the error, so the object may differ even from a
	// clean buffer.
	wb.state = writeback
	wb.overwrite = false
	wb.unchanged = 0
	n := wb.inode
	if lost, ok := errors.AsType[lostRaceError](err); ok {
		return f.discard(n, lost.Errno)
	}
	isStreamLost := wb.stream != nil && wb.stream.isLost()
	if isStreamLost || errors.Is(err, objectstore.ErrUploadLost) {
		errno := syscall.Errno(f.status("upload", err))
		return f.discard(n, errno)
	}
	wb.uploadErr = err
	if policy == replaceAnyVersion && n.buffer == wb {
		relPath, _ := f.path(n)
		if current, headErr := f.head(relPath); headErr == nil {
			n.setVersion(current)
		}
	}
	return err
}
