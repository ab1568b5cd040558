package objectstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// Head returns the current version of an object, and the writer ID that it was uploaded with, if any.
// It returns the zero Version if the key does not exist, or its object is hidden (see [Source.Hide]).
func (s *Store) Head(relPath string) (version Version, writer string, err error) {
	source := s.hiddenSource(relPath)
	entry, writer, err := s.stat(relPath)
	if err != nil {
		return Version{}, "", err
	}
	if source != nil && source.recognize(entry, writer) {
		return Version{}, "", nil
	}
	return entry.Version, writer, nil
}

// stat returns an object's current version, its time in whole seconds, and its writer ID. It also returns a hidden
// object.
func (s *Store) stat(relPath string) (entry Entry, writer string, err error) {
	out, err := s.client.HeadObject(context.Background(), &s3.HeadObjectInput{Bucket: &s.Bucket, Key: s.key(relPath)})
	if errors.Is(err, errUnconfirmedAbsence) {
		out, err = s.headByGet(relPath)
	}
	isAbsent := errors.Is(mapConflict(err), ErrReplaced)
	if isAbsent {
		return Entry{}, "", nil
	}
	if err != nil {
		return Entry{}, "", err
	}
	version, err := newVersion(out.ETag, aws.ToInt64(out.ContentLength))
	if err != nil {
		return Entry{}, "", err
	}
	return Entry{Version: version, Modified: aws.ToTime(out.LastModified)}, out.Metadata[writerKey], nil
}

// headByGet gets an object's headers with GetObject, whose 404 has a body that shows that it comes from S3.
// Another client may have created the object since the HEAD request, so it can exist.
func (s *Store) headByGet(relPath string) (*s3.HeadObjectOutput, error) {
	out, err := s.client.GetObject(context.Background(), &s3.GetObjectInput{Bucket: &s.Bucket, Key: s.key(relPath)})
	if err != nil {
		return nil, err
	}
	_ = out.Body.Close()
	return &s3.HeadObjectOutput{ETag: out.ETag, ContentLength: out.ContentLength, LastModified: out.LastModified, Metadata: out.Metadata}, nil
}

// OpenRange returns a reader for size bytes of one version of an object. The request is sent at the
// first Read, and resumed if the response breaks off. Read returns [ErrReplaced] if that version no
// longer exists.
func (s *Store) OpenRange(relPath string, version Version, off, size int64) io.ReadCloser {
	return &rangeReader{store: s, path: relPath, etag: version.ETag, off: off, end: off + size}
}

// maxFetchAttempts limits consecutive responses that break off before delivering any data.
const maxFetchAttempts = 4

// rangeReader reads the bytes from off to end of one version of an object.
type rangeReader struct {
	store      *Store
	path, etag string
	off, end   int64
	body       io.ReadCloser // nil if no request is in progress
}

func (r *rangeReader) Read(p []byte) (n int, err error) {
	if r.off == r.end {
		return 0, io.EOF
	}
	for range maxFetchAttempts {
		if r.body == nil {
			r.body, err = r.request()
			if err != nil {
				return 0, err
			}
		}
		n, err = r.body.Read(p)
		r.off += int64(n)
		if err == nil {
			return n, nil
		}
		_ = r.Close() // the next attempt sends a new request
		if errors.Is(err, errTimeout) {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
	}
	return 0, err
}

func (r *rangeReader) request() (io.ReadCloser, error) {
	out, err := r.store.client.GetObject(context.Background(), &s3.GetObjectInput{
		Bucket: &r.store.Bucket, Key: r.store.key(r.path), IfMatch: &r.etag, Range: byteRange(r.off, r.end-r.off),
	})
	if err != nil {
		return nil, mapConflict(err)
	}
	if !r.isRequestedRange(out) {
		_ = out.Body.Close()
		return nil, errNotS3
	}
	return out.Body, nil
}

// isRequestedRange reports whether a response has the right version, length and offset. A proxy may ignore the
// headers that ask for them.
func (r *rangeReader) isRequestedRange(out *s3.GetObjectOutput) bool {
	if quoteETag(out.ETag) != r.etag || aws.ToInt64(out.ContentLength) != r.end-r.off {
		return false
	}
	if out.ContentRange == nil {
		return r.off == 0
	}
	return strings.HasPrefix(*out.ContentRange, fmt.Sprintf("bytes %d-", r.off))
}

func (r *rangeReader) Close() error {
	if body := r.body; body != nil {
		r.body = nil
		return body.Close()
	}
	return nil
}

func byteRange(off, size int64) *string {
	return aws.String(fmt.Sprintf("bytes=%d-%d", off, off+size-1))
}
