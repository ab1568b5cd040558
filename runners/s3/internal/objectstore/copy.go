package objectstore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net/url"
	"slices"
	"strings"
	"syscall"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// A server shows no progress while it copies, so the bytes of one request and of all concurrent ones are
// limited. At 5 MB/s, each still ends within its timeout.
const (
	copyPartSize = 32 << 20
	maxCopying   = UploadConcurrency * copyPartSize
)

// Copy copies one version of an object to another path, replacing the given version there. It returns
// [ErrReplaced] if either version is not current, and EXDEV if an in-doubt write could match the copy.
func (s *Store) Copy(from string, version Version, to string, target Version) (copied Version, err error) {
	harmless := []string{version.ETag, s.copyWriterID(from, version)}
	endWrite := s.beginWrite(to, harmless...)
	defer endWrite()
	inParts := version.Size > copyPartSize
	// A copy has the ETag of its source only if neither of them is made of parts.
	isETagUnknown := inParts || strings.Contains(version.ETag, "-")
	matchesCopy := func(etag string) bool {
		if etag == version.ETag {
			return true
		}
		return etag != "" && isETagUnknown
	}
	if slices.ContainsFunc(s.inDoubtETags(to, harmless...), matchesCopy) {
		return Version{}, syscall.EXDEV // mv falls back to reading and writing, which goes through Put
	}
	if inParts {
		copied, err = s.copyInParts(from, version, to, target)
		if !isRefused(err) { // some servers cannot copy parts
			return copied, err
		}
	}
	err = s.conditionalWrite(opCopy, to, target, version.ETag, func(cond condition) error {
		copied, err = s.copyObject(context.Background(), from, version, to, cond)
		return err
	})
	return copied, err
}

// sendCopy sends a request that copies size bytes of one version. It first waits until they fit into maxCopying.
//
// SeaweedFS rejects the true ETag of an object with large parts. So if the condition fails although the version is
// current, sendCopy copies without the condition, and compares the version again afterwards.
func sendCopy[T any](s *Store, from string, version Version, size int64, send func(source, ifMatch *string) (T, error)) (T, error) {
	weight := min(size, maxCopying)
	_ = s.copying.Acquire(context.Background(), weight) // fails only if the context ends
	defer s.copying.Release(weight)
	source := s.copySource(from)
	out, err := send(&source, &version.ETag)
	if codeOf(err) != "PreconditionFailed" {
		return out, err
	}
	before, _, headErr := s.Head(from)
	if headErr != nil {
		return out, headErr
	}
	if before != version {
		return out, err
	}
	out, err = send(&source, nil)
	after, _, _ := s.Head(from) // after an error, it is the zero Version
	if err == nil && after != version {
		return out, inDoubtError{SafeError("the source of a copy could not be verified")}
	}
	return out, err
}

// copySource returns the value of the header X-Amz-Copy-Source for a path. It escapes all but the slashes.
func (s *Store) copySource(relPath string) string {
	escaped := url.QueryEscape(s.Bucket + "/" + s.Prefix + relPath)
	return strings.NewReplacer("+", "%20", "%2F", "/").Replace(escaped)
}

func (s *Store) copyObject(ctx context.Context, from string, version Version, to string, cond condition) (Version, error) {
	out, err := sendCopy(s, from, version, version.Size, func(source, ifMatch *string) (*s3.CopyObjectOutput, error) {
		return s.client.CopyObject(ctx, &s3.CopyObjectInput{
			Bucket: &s.Bucket, Key: s.key(to), CopySource: source, CopySourceIfMatch: ifMatch, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
	})
	if err != nil {
		return Version{}, err
	}
	if out.CopyObjectResult == nil {
		return Version{}, errNotS3
	}
	return newVersion(out.CopyObjectResult.ETag, version.Size)
}

// copyInParts copies an object with a multipart upload. It keeps the headers, the user metadata and the tags, as
// CopyObject does.
func (s *Store) copyInParts(from string, version Version, to string, target Version) (Version, error) {
	ctx := context.Background()
	source, err := s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.Bucket, Key: s.key(from)})
	if err != nil {
		return Version{}, mapConflict(err)
	}
	in := &s3.CreateMultipartUploadInput{
		Metadata: map[string]string{}, ContentType: source.ContentType, ContentEncoding: source.ContentEncoding,
		ContentDisposition: source.ContentDisposition, ContentLanguage: source.ContentLanguage, CacheControl: source.CacheControl,
	}
	maps.Copy(in.Metadata, source.Metadata)
	in.Metadata[writerKey] = s.copyWriterID(from, version)
	if aws.ToInt32(source.TagCount) > 0 {
		out, err := s.client.GetObjectTagging(ctx, &s3.GetObjectTaggingInput{Bucket: &s.Bucket, Key: s.key(from)})
		if err != nil {
			return Version{}, mapConflict(err)
		}
		tags := url.Values{}
		for _, tag := range out.TagSet {
			tags.Set(aws.ToString(tag.Key), aws.ToString(tag.Value))
		}
		in.Tagging = aws.String(tags.Encode())
	}
	upload, err := s.createUpload(ctx, to, in)
	if err != nil {
		return Version{}, err
	}
	partSize := max(copyPartSize, smallestPartSize(version.Size))
	ends := partEnds(0, version.Size, partSize)
	return upload.uploadAll(ends, target, func(ctx context.Context, number int32, off, length int64) error {
		return upload.CopyPart(ctx, number, from, version, off, length)
	})
}

// copyWriterID returns the writer ID of a copy in parts, which identifies its source.
func (s *Store) copyWriterID(from string, version Version) string {
	return fmt.Sprintf("copy-%x", sha256.Sum256([]byte(version.ETag+s.Prefix+from)))
}

// IsCopy reports whether two objects have the same content. The ETag of a copy can differ from that of its
// source, with multipart uploads or SSE-KMS. As a last resort, both are downloaded.
func (s *Store) IsCopy(from string, version Version, to string, copied Version) (bool, error) {
	if copied == version {
		return true, nil
	}
	if copied.ETag == "" || copied.Size != version.Size {
		return false, nil
	}
	current, writer, err := s.Head(to)
	if err != nil {
		return false, err
	}
	if writer == s.copyWriterID(from, version) {
		return current == copied, nil
	}
	sourceSum, err := s.checksum(from, version)
	if err != nil {
		return false, err
	}
	copySum, err := s.checksum(to, copied)
	if err != nil {
		return false, err
	}
	return bytes.Equal(sourceSum, copySum), nil
}

// checksum downloads one version of an object, and returns its SHA-256 sum.
func (s *Store) checksum(relPath string, version Version) ([]byte, error) {
	body := s.OpenRange(relPath, version, 0, version.Size)
	defer body.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, body); err != nil {
		return nil, err
	}
	return sum.Sum(nil), nil
}
