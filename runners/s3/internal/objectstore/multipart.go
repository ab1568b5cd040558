package objectstore

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
)

// Upload is a multipart upload. It must be completed or removed.
type Upload struct {
	*Temporary
	writer string // the writer ID in the metadata of the future object

	mu    sync.Mutex       // guards parts
	parts map[int32]string // ETags by part number
}

// CreateUpload starts a multipart upload. writer is a new random ID, by which the caller recognizes the object if a
// response is lost.
func (s *Store) CreateUpload(relPath, writer string) (*Upload, error) {
	return s.createUpload(context.Background(), relPath, &s3.CreateMultipartUploadInput{Metadata: map[string]string{writerKey: writer}})
}

func (s *Store) createUpload(ctx context.Context, relPath string, in *s3.CreateMultipartUploadInput) (*Upload, error) {
	in.Bucket, in.Key = &s.Bucket, s.key(relPath)
	out, err := s.client.CreateMultipartUpload(ctx, in)
	if err != nil {
		return nil, err
	}
	if aws.ToString(out.UploadId) == "" {
		return nil, errNotS3
	}
	temporary := s.newTemporary(relPath, *out.UploadId)
	return &Upload{Temporary: temporary, writer: in.Metadata[writerKey], parts: map[int32]string{}}, nil
}

// PutPart uploads a part, and may be repeated after any error. Numbers start at 1. It returns
// [ErrUploadLost] if the server no longer has the upload.
func (u *Upload) PutPart(ctx context.Context, number int32, content *io.SectionReader) error {
	out, err := u.store.client.UploadPart(ctx, &s3.UploadPartInput{
		Bucket: &u.store.Bucket, Key: u.store.key(u.Path), UploadId: &u.UploadID, PartNumber: &number,
		Body: content, ContentLength: aws.Int64(content.Size()), ContentMD5: contentMD5(content),
	})
	if err != nil {
		return mapUploadError(err)
	}
	return u.addPart(number, out.ETag)
}

// CopyPart makes the server copy a range of an existing object into a part of the upload. It returns [ErrReplaced] if
// that version is not current.
func (u *Upload) CopyPart(ctx context.Context, number int32, from string, version Version, off, size int64) error {
	out, err := sendCopy(u.store, from, version, size, func(source, ifMatch *string) (*s3.UploadPartCopyOutput, error) {
		return u.store.client.UploadPartCopy(ctx, &s3.UploadPartCopyInput{
			Bucket: &u.store.Bucket, Key: u.store.key(u.Path), UploadId: &u.UploadID, PartNumber: &number,
			CopySource: source, CopySourceIfMatch: ifMatch, CopySourceRange: byteRange(off, size),
		})
	})
	switch {
	case err != nil:
		return mapUploadError(err)
	case out.CopyPartResult == nil:
		return errNotS3
	}
	return u.addPart(number, out.CopyPartResult.ETag)
}

func mapUploadError(err error) error {
	if codeOf(err) == "NoSuchUpload" {
		return ErrUploadLost
	}
	return mapConflict(err)
}

func (u *Upload) addPart(number int32, etag *string) error {
	part, err := newVersion(etag, 0)
	if err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.parts[number] = part.ETag
	return nil
}

// Complete makes the parts an object of size bytes, which replaces the given version. It may be repeated
// after any error but [ErrUploadLost], and after [ErrReplaced] also with another version. It succeeds if an
// earlier attempt turns out to have been executed.
func (u *Upload) Complete(size int64, replaced Version) (Version, error) {
	endWrite := u.store.beginWrite(u.Path, u.writer)
	defer endWrite()
	// Compare first, because a server may discard the parts when a condition fails.
	current, writer, err := u.store.Head(u.Path)
	switch {
	case err != nil:
		return Version{}, err
	case writer == u.writer:
		u.removeRecord()
		return current, nil
	case current.ETag != replaced.ETag:
		return Version{}, ErrReplaced
	}
	if slices.Contains(u.store.inDoubtETags(u.Path), u.predictETag()) {
		return Version{}, errWriteInDoubt
	}
	uploaded, err := u.complete(size, replaced)
	if !errors.Is(err, ErrUploadLost) {
		return uploaded, err
	}
	// An earlier attempt may have finished just now.
	current, writer, headErr := u.store.Head(u.Path)
	switch {
	case headErr != nil:
		return Version{}, headErr
	case writer == u.writer:
		return current, nil
	}
	return Version{}, err
}

// predictETag returns the ETag that the object will have if the ETags of its parts are MD5 sums. Other ETags cannot
// be predicted, but they are unique.
func (u *Upload) predictETag() string {
	var sums []byte
	for _, part := range u.completedParts() {
		sum, _ := hex.DecodeString(strings.Trim(*part.ETag, `"`))
		sums = append(sums, sum...)
	}
	return multipartETag(sums)
}

func (u *Upload) completedParts() (parts []types.CompletedPart) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, number := range slices.Sorted(maps.Keys(u.parts)) {
		parts = append(parts, types.CompletedPart{PartNumber: &number, ETag: aws.String(u.parts[number])})
	}
	return parts
}

func (u *Upload) complete(size int64, replaced Version) (uploaded Version, err error) {
	err = u.store.conditionalWrite(opComplete, u.Path, replaced, u.writer, func(cond condition) error {
		uploaded, err = u.sendComplete(context.Background(), size, cond)
		return err
	})
	return uploaded, err
}

func (u *Upload) sendComplete(ctx context.Context, size int64, cond condition) (Version, error) {
	out, err := u.store.client.CompleteMultipartUpload(ctx, &s3.CompleteMultipartUploadInput{
		Bucket: &u.store.Bucket, Key: u.store.key(u.Path), UploadId: &u.UploadID, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		MultipartUpload: &types.CompletedMultipartUpload{Parts: u.completedParts()},
	})
	if err != nil {
		return Version{}, mapUploadError(err)
	}
	uploaded, err := newVersion(out.ETag, size)
	if err != nil {
		return Version{}, err
	}
	u.removeRecord()
	return uploaded, nil
}
