package objectstore

import (
	"context"
	"crypto/md5" //nolint:gosec // S3 ETags are MD5 sums
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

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
	// MinPartSize is S3's minimum for all parts but the last, in bytes.
	MinPartSize = 5 << 20
	// writerKey is the user metadata key that holds the writer ID.
	writerKey = "node-mounts-writer"
)

// Put uploads content to replace the given version, and returns [ErrReplaced] if that is not current.
// writer is a random ID, by which the caller recognizes the object if the response is lost. Uploads of
// different contents must have different IDs.
//
// An in-doubt write may still match the new object if their ETags are equal. The ETag depends on the
// part size, so Put then picks another one. It fails if that ETag is taken too.
func (s *Store) Put(relPath string, content io.ReaderAt, size int64, version Version, writer string) (uploaded Version, err error) {
	endWrite := s.beginWrite(relPath, writer)
	defer endWrite()
	partSize, err := s.choosePartSize(relPath, content, size)
	if err != nil {
		return Version{}, err
	}
	if partSize != noParts {
		return s.putParts(relPath, content, 0, partEnds(0, size, partSize), version, writer)
	}
	op := opPut
	if strings.HasSuffix(relPath, "/") {
		op = opPutMarker
	}
	err = s.conditionalWrite(op, relPath, version, writer, func(cond condition) error {
		body := io.NewSectionReader(content, 0, size)
		uploaded, err = s.putObject(context.Background(), relPath, body, map[string]string{writerKey: writer}, cond)
		return err
	})
	return uploaded, err
}

// noParts is the part size of content that is uploaded with a single PutObject.
const noParts = 0

// smallestPartSize returns the part size with which an object has at most MaxParts parts.
func smallestPartSize(size int64) int64 { return (size + MaxParts - 1) / MaxParts }

// choosePartSize returns a part size with which content gets an ETag that no in-doubt write to the path can match.
// It tries the usual size and one larger one.
func (s *Store) choosePartSize(relPath string, content io.ReaderAt, size int64) (int64, error) {
	step := max(PartSize, smallestPartSize(size))
	usual := step
	if size <= PartSize {
		usual = noParts
	}
	inDoubt := s.inDoubtETags(relPath)
	if len(inDoubt) == 0 {
		return usual, nil
	}
	for _, partSize := range []int64{usual, usual + step} {
		if !slices.Contains(inDoubt, computeETag(content, size, partSize)) {
			return partSize, nil
		}
	}
	return 0, errWriteInDoubt
}

// Append replaces an object with content whose first kept bytes are unchanged from the given version. kept must be at
// least MinPartSize. The server copies those bytes, unless it cannot copy parts or needs parts of one size.
func (s *Store) Append(relPath string, content io.ReaderAt, kept, size int64, version Version, writer string) (Version, error) {
	endWrite := s.beginWrite(relPath, writer)
	defer endWrite()
	ends := partEnds(0, kept-MinPartSize, copyPartSize)
	ends[len(ends)-1] = kept // so the last copied part is large enough too
	ends = append(ends, partEnds(kept, size, PartSize)...)
	ends = slices.Compact(ends)                               // there is no new part if size equals kept
	if len(ends) <= MaxParts && !s.HasInDoubtWrite(relPath) { // only Put can choose the ETag
		uploaded, err := s.putParts(relPath, content, kept, ends, version, writer)
		if !isRefused(err) {
			return uploaded, err
		}
	}
	return s.Put(relPath, content, size, version, writer)
}

// putParts stores content with a multipart upload, whose parts end at the given offsets. The server copies the parts
// before the offset kept from the replaced version.
func (s *Store) putParts(relPath string, content io.ReaderAt, kept int64, ends []int64, version Version, writer string) (Version, error) {
	upload, err := s.CreateUpload(relPath, writer)
	if err != nil {
		return Version{}, err
	}
	return upload.uploadAll(ends, version, func(ctx context.Context, number int32, off, length int64) error {
		if off < kept {
			return upload.CopyPart(ctx, number, relPath, version, off, length)
		}
		return upload.PutPart(ctx, number, io.NewSectionReader(content, off, length))
	})
}

func (s *Store) putObject(ctx context.Context, relPath string, content *io.SectionReader, metadata map[string]string, cond condition) (Version, error) {
	out, err := s.client.PutObject(ctx, &s3.PutObjectInput{
		Bucket: &s.Bucket, Key: s.key(relPath), Metadata: metadata, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		Body: content, ContentLength: aws.Int64(content.Size()), ContentMD5: contentMD5(content),
	})
	if err != nil {
		return Version{}, err
	}
	return newVersion(out.ETag, content.Size())
}

// partEnds divides a range into parts of a size, and returns their ends. An empty range is one part.
func partEnds(off, end, size int64) (ends []int64) {
	for off += size; off < end; off += size {
		ends = append(ends, off)
	}
	return append(ends, end)
}

// uploadAll calls send for all parts in parallel, and then completes the upload or aborts it.
func (u *Upload) uploadAll(ends []int64, replaced Version, send func(ctx context.Context, number int32, off, length int64) error) (uploaded Version, err error) {
	group, ctx := errgroup.WithContext(context.Background())
	group.SetLimit(UploadConcurrency)
	var size int64
	for i, end := range ends {
		off := size
		size = end
		group.Go(func() error {
			return RetryIdempotent(func() error { return send(ctx, int32(i+1), off, end-off) })
		})
	}
	err = group.Wait()
	if err == nil {
		uploaded, err = u.complete(size, replaced)
	}
	if err != nil {
		u.remove()
	}
	if errors.Is(err, ErrUploadLost) {
		err = ErrReplaced // unlike a stream, the caller can start again
	}
	return uploaded, err
}

// md5Of returns the MD5 sum of a range of content.
func md5Of(content io.ReaderAt, off, end int64) []byte {
	sum := md5.New()                                                //nolint:gosec // S3 ETags are MD5 sums
	_, _ = io.Copy(sum, io.NewSectionReader(content, off, end-off)) // the upload reports a read error
	return sum.Sum(nil)
}

// contentMD5 returns the header with which the server refuses a body that has changed in transit. Over TLS the SDK does
// not sign the body, and many servers reject its own checksums.
func contentMD5(content *io.SectionReader) *string {
	return aws.String(base64.StdEncoding.EncodeToString(md5Of(content, 0, content.Size())))
}

// computeETag predicts the ETag of content that is uploaded with a part size, which may be noParts. Servers that
// compute ETags differently generate a unique one for each upload.
func computeETag(content io.ReaderAt, size, partSize int64) string {
	if partSize == noParts {
		return fmt.Sprintf("\"%x\"", md5Of(content, 0, size))
	}
	var sums []byte
	var off int64
	for _, end := range partEnds(0, size, partSize) {
		sums = append(sums, md5Of(content, off, end)...)
		off = end
	}
	return multipartETag(sums)
}

// multipartETag returns the ETag for the concatenated MD5 sums of all parts.
func multipartETag(sums []byte) string {
	return fmt.Sprintf("\"%x-%d\"", md5.Sum(sums), len(sums)/md5.Size) //nolint:gosec // S3 ETags are MD5 sums
}

// Delete deletes one version of an object, and returns [ErrReplaced] if that is not current.
func (s *Store) Delete(relPath string, version Version) error {
	return s.conditionalWrite(opDelete, relPath, version, "", s.deleteRequest(relPath, version))
}

func (s *Store) deleteRequest(relPath string, version Version) func(condition) error {
	return func(cond condition) error {
		if isInventedMarker(relPath, version) {
			cond = condition{}
		}
		return s.deleteObject(context.Background(), relPath, cond)
	}
}

func (s *Store) deleteObject(ctx context.Context, relPath string, cond condition) error {
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.Bucket, Key: s.key(relPath), IfMatch: cond.match})
	return err
}

// ForEach calls do for all items in parallel, for requests on small objects. After an error it starts no more calls.
func ForEach[T any](items []T, do func(T) error) error {
	group, failed := errgroup.WithContext(context.Background())
	group.SetLimit(4 * UploadConcurrency)
	for _, item := range items {
		group.Go(func() error {
			if failed.Err() != nil {
				return nil
			}
			return do(item)
		})
	}
	return group.Wait()
}
