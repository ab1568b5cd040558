package objectstore

import (
	"context"
	"crypto/md5" //nolint:gosec // S3 ETags are MD5 sums
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"syscall"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sync/errgroup"
)

const (
	// PartSize is the size in bytes of one part of a multipart upload. Smaller objects use PutObject.
	PartSize = 8 << 20
	// MaxParts is S3's limit on the parts of one upload.
	MaxParts = 10_000
	// UploadConcurrency is how many parts of one object are uploaded at a time.
	UploadConcurrency = 8
	// maxCopySize is S3's limit for CopyObject, in bytes. Larger objects are copied in parts of
	// copyPartSize.
	maxCopySize  = 5 << 30
	copyPartSize = 256 << 20
	// writerKey is the user metadata key that holds the writer ID.
	writerKey = "node-mounts-writer"
)

// Put uploads content to replace the given version, and returns [ErrReplaced] if that is not current.
// writer is a random ID, by which the caller recognizes the object if the response is lost.
//
// An in-doubt write may still match the new object if their ETags are equal. The ETag depends on the
// part size, so Put then picks another one. It fails if that ETag is taken too.
func (s *Store) Put(relPath string, content io.ReaderAt, size int64, version Version, writer string) (uploaded Version, err error) {
	step, part := max(PartSize, (size+MaxParts-1)/MaxParts), int64(0) // 0 means a single PutObject
	if size > PartSize {
		part = step
	}
	if inDoubt := s.inDoubtETags(relPath); len(inDoubt) > 0 && slices.Contains(inDoubt, computeETag(content, size, part)) {
		if part += step; slices.Contains(inDoubt, computeETag(content, size, part)) {
			return Version{}, errWriteInDoubt
		}
	}
	metadata := map[string]string{writerKey: writer}
	if part > 0 {
		u, err := s.createUpload(context.Background(), relPath, &s3.CreateMultipartUploadInput{Metadata: metadata})
		if err != nil {
			return Version{}, err
		}
		return u.uploadAll(size, part, version, func(ctx context.Context, number int32, off, length int64) error {
			return u.PutPart(ctx, number, io.NewSectionReader(content, off, length))
		})
	}
	op := opPut
	if strings.HasSuffix(relPath, "/") {
		op = opPutMarker
	}
	err = s.conditionalWrite(op, relPath, version, writer, func(cond condition) error {
		uploaded, err = s.putObject(context.Background(), relPath, io.NewSectionReader(content, 0, size), metadata, cond)
		return err
	})
	return uploaded, err
}

func (s *Store) putObject(ctx context.Context, relPath string, content *io.SectionReader, metadata map[string]string, cond condition) (Version, error) {
	out, err := s.client.PutObject(ctx, &s3.PutObjectInput{
		Bucket: &s.Bucket, Key: s.key(relPath), Metadata: metadata, Body: content, ContentLength: aws.Int64(content.Size()), IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
	})
	if err != nil {
		return Version{}, err
	}
	return newVersion(out.ETag, content.Size())
}

// uploadAll calls send for all parts in parallel, and then completes the upload or aborts it.
func (u *Upload) uploadAll(size, part int64, replaced Version, send func(ctx context.Context, number int32, off, length int64) error) (uploaded Version, err error) {
	group, ctx := errgroup.WithContext(context.Background())
	group.SetLimit(UploadConcurrency)
	for off := int64(0); off == 0 || off < size; off += part {
		group.Go(func() error { return send(ctx, int32(off/part+1), off, min(part, size-off)) })
	}
	if err = group.Wait(); err == nil {
		uploaded, err = u.complete(size, replaced)
	}
	if err != nil {
		u.Abort(context.Background())
	}
	if errors.Is(err, ErrUploadLost) {
		err = ErrReplaced // unlike a stream, the caller can start again
	}
	return uploaded, err
}

// computeETag predicts the ETag of content uploaded with the given part size, or with PutObject if
// part is 0. Servers that compute ETags differently generate a unique one for each upload.
func computeETag(content io.ReaderAt, size, part int64) string {
	step := part
	if part == 0 {
		step = max(size, 1)
	}
	var sums []byte
	for off := int64(0); off == 0 || off < size; off += step {
		h := md5.New() //nolint:gosec // S3 ETags are MD5 sums
		_, _ = io.Copy(h, io.NewSectionReader(content, off, min(step, size-off)))
		sums = h.Sum(sums)
	}
	if part == 0 {
		return fmt.Sprintf("\"%x\"", sums)
	}
	return multipartETag(sums)
}

// multipartETag returns the ETag for the concatenated MD5 sums of all parts.
func multipartETag(sums []byte) string {
	return fmt.Sprintf("\"%x-%d\"", md5.Sum(sums), len(sums)/md5.Size) //nolint:gosec // S3 ETags are MD5 sums
}

// Copy copies one version of an object to another path, replacing the given version there. It returns
// [ErrReplaced] if either version is not current, and EXDEV if an in-doubt write could match the copy.
func (s *Store) Copy(from string, version Version, to string, target Version) (copied Version, err error) {
	if inDoubt := s.inDoubtETags(to); slices.Contains(inDoubt, version.ETag) || len(inDoubt) > 0 && strings.Contains(version.ETag, "-") {
		return Version{}, syscall.EXDEV // mv falls back to reading and writing, which goes through Put
	}
	if version.Size > maxCopySize {
		return s.copyInParts(from, version, to, target)
	}
	err = s.conditionalWrite(opCopy, to, target, version.ETag, func(cond condition) error {
		copied, err = s.copyObject(context.Background(), from, version, to, cond)
		return err
	})
	return copied, err
}

func (s *Store) copyObject(ctx context.Context, from string, version Version, to string, cond condition) (Version, error) {
	out, err := s.client.CopyObject(ctx, &s3.CopyObjectInput{
		Bucket: &s.Bucket, Key: s.key(to), CopySource: s.copySource(from), CopySourceIfMatch: &version.ETag, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
	})
	if err != nil {
		return Version{}, err
	}
	if out.CopyObjectResult == nil {
		return Version{}, errNotS3
	}
	return newVersion(out.CopyObjectResult.ETag, version.Size)
}

// copyInParts keeps the content type and the user metadata, but not the tags.
func (s *Store) copyInParts(from string, version Version, to string, target Version) (Version, error) {
	source, err := s.client.HeadObject(context.Background(), &s3.HeadObjectInput{Bucket: &s.Bucket, Key: s.key(from)})
	if err != nil {
		return Version{}, mapConflict(err)
	}
	u, err := s.createUpload(context.Background(), to, &s3.CreateMultipartUploadInput{
		Metadata: source.Metadata, ContentType: source.ContentType, ContentEncoding: source.ContentEncoding,
	})
	if err != nil {
		return Version{}, err
	}
	return u.uploadAll(version.Size, max(copyPartSize, (version.Size+MaxParts-1)/MaxParts), target, func(ctx context.Context, number int32, off, length int64) error {
		return u.CopyPart(ctx, number, from, version, off, length)
	})
}

func (s *Store) copySource(relPath string) *string {
	return aws.String(strings.NewReplacer("+", "%20", "%2F", "/").Replace(url.QueryEscape(s.Bucket + "/" + s.Prefix + relPath)))
}

// Delete deletes one version of an object, and returns [ErrReplaced] if that is not current.
func (s *Store) Delete(relPath string, version Version) error {
	return s.conditionalWrite(opDelete, relPath, version, "", func(cond condition) error {
		return s.deleteObject(context.Background(), relPath, cond)
	})
}

func (s *Store) deleteObject(ctx context.Context, relPath string, cond condition) error {
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.Bucket, Key: s.key(relPath), IfMatch: cond.match})
	return err
}
