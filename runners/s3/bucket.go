package main

import (
	"context"
	"crypto/md5" //nolint:gosec // S3 ETags are MD5 sums
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sync/errgroup"
)

// bucket accesses the objects under the served prefix. Its methods take paths relative to that
// prefix. Every write is conditional on the version it replaces, so a request that the server
// executes after we have timed out cannot overwrite a newer object.
//
// listPage, listFirst, getRange and putMultipart must be called without mu. The other methods that
// send requests must be called with mu held, and release it while they wait.
type bucket struct {
	mu sync.Mutex // shared with the filesystem, see filesystem.mu; guards the two maps below

	client        *s3.Client
	name          string
	prefix        string          // "" or ends in "/"
	unconditional map[string]bool // operations for which the server rejects conditional requests
	inDoubt       map[inDoubtWrite]time.Time
}

// object identifies one version of an S3 object.
type object struct {
	etag string // "" if the object does not exist
	size int64
}

// entry is a directory entry from a listing. The zero value means that the name does not exist.
type entry struct {
	object
	isDir    bool
	modified time.Time
}

const (
	// pageSize is the number of keys in one page of a listing.
	pageSize = 1000
	// partSize is the size in bytes of one part of a multipart upload. Smaller objects use
	// PutObject.
	partSize = 8 << 20
	// maxCopySize is S3's limit for CopyObject, in bytes.
	maxCopySize = 5 << 30
	// maxParts is S3's limit on the parts of one upload.
	maxParts = 10_000
	// uploadConcurrency is how many parts of one file are uploaded at a time.
	uploadConcurrency = 4
	// writerKey is the user metadata key that holds the writer ID, see writeBuffer.writerID.
	writerKey = "node-mounts-writer"
)

// openBucket creates the S3 client and lists one key, so that a misconfiguration fails at startup
// instead of appearing as an empty directory.
func openBucket(ctx context.Context, o options, creds *credentialCache, httpClient *transport) (*bucket, error) {
	detectRegion := o.region == ""
	if detectRegion {
		o.region = "us-east-1" // AWS responds with the correct region, and servers without regions accept it
	}
	settings := s3.Options{
		Region: o.region, UsePathStyle: o.pathStyle, Credentials: creds,
		// Also retry when the credentials expire in flight, because the next attempt uses new ones,
		// and when conditional requests for one key collide.
		Retryer:                    retry.AddWithErrorCodes(retry.NewStandard(), "ExpiredToken", "ConditionalRequestConflict"),
		HTTPClient:                 httpClient,
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
	}
	if o.endpointURL != "" {
		settings.BaseEndpoint = &o.endpointURL
	}
	b := &bucket{client: s3.New(settings), name: o.bucket, prefix: o.prefix, unconditional: map[string]bool{}, inDoubt: map[inDoubtWrite]time.Time{}}
	httpClient.list = func(ctx context.Context) error {
		_, err := b.listPage(ctx, "", "", 1, nil)
		return err
	}
	page, err := b.listPage(ctx, "", "", 1, nil)
	if named := regionOf(err); detectRegion && named != "" && named != o.region {
		o.region = named
		return openBucket(ctx, o, creds, httpClient)
	}
	if err != nil {
		return nil, o.startupError(err)
	}
	if o.prefix != "" && len(page.Contents) == 0 && !*page.IsTruncated {
		file := strings.TrimSuffix(o.prefix, "/")
		// Ignore errors: credentials that are limited to the prefix may not read this key.
		if _, err := b.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.bucket, Key: &file}); err == nil {
			return nil, exitErrorf(exitBadBucket, "%.64q is a file: use its directory as the prefix", file)
		}
	}
	return b, nil
}

// listPage returns one page of the keys with a prefix, URL-decoded. It returns errNotS3 if the
// response lacks the mandatory fields, as a proxy's or web server's page does.
func (b *bucket) listPage(ctx context.Context, keyPrefix, delimiter string, limit int32, token *string) (*s3.ListObjectsV2Output, error) {
	in := &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: aws.String(b.prefix + keyPrefix), MaxKeys: &limit, ContinuationToken: token, EncodingType: types.EncodingTypeUrl}
	if delimiter != "" {
		in.Delimiter = &delimiter
	}
	out, err := b.client.ListObjectsV2(ctx, in)
	if err != nil {
		return nil, err
	}
	if out.IsTruncated == nil || *out.IsTruncated && (out.NextContinuationToken == nil || token != nil && *out.NextContinuationToken == *token) {
		return nil, errNotS3
	}
	texts := []*string{out.Prefix}
	for i := range out.Contents {
		texts = append(texts, out.Contents[i].Key)
	}
	for i := range out.CommonPrefixes {
		texts = append(texts, out.CommonPrefixes[i].Prefix)
	}
	for _, text := range texts {
		if out.EncodingType == types.EncodingTypeUrl && text != nil {
			if *text, err = url.QueryUnescape(*text); err != nil {
				return nil, errNotS3
			}
		}
	}
	if out.Prefix != nil && *out.Prefix != *in.Prefix {
		return nil, errNotS3
	}
	return out, nil
}

// listFirst returns a page with the first key that has a prefix, if there is one. It skips empty
// pages, which a versioned bucket with many delete markers can return.
func (b *bucket) listFirst(ctx context.Context, keyPrefix, delimiter string) (*s3.ListObjectsV2Output, error) {
	page, err := b.listPage(ctx, keyPrefix, delimiter, 1, nil)
	for err == nil && *page.IsTruncated && len(page.Contents)+len(page.CommonPrefixes) == 0 {
		page, err = b.listPage(ctx, keyPrefix, delimiter, 1, page.NextContinuationToken)
	}
	return page, err
}

// listDir returns the entries of a directory, and whether they are complete. If name is set and the
// directory is large (large is set, or it exceeds one page), it returns only the entry for name.
// Otherwise it returns all entries, which saves later lookups.
func (b *bucket) listDir(dir, name string, large bool) (entries map[string]entry, complete bool, err error) {
	b.mu.Unlock()
	defer b.mu.Lock()
	keyPrefix, entries := strings.TrimPrefix(dir+"/", "/"), map[string]entry{}
	for token := (*string)(nil); name == "" || !large; large = true {
		page, err := b.listPage(context.Background(), keyPrefix, "/", pageSize, token)
		if err != nil {
			return nil, false, err
		}
		b.addEntries(entries, keyPrefix, page)
		if !*page.IsTruncated {
			return entries, true, nil
		}
		token = page.NextContinuationToken
	}
	var asFile, asDir *s3.ListObjectsV2Output
	group, ctx := errgroup.WithContext(context.Background())
	group.Go(func() (err error) { asFile, err = b.listFirst(ctx, keyPrefix+name, "/"); return err })
	group.Go(func() (err error) { asDir, err = b.listFirst(ctx, keyPrefix+name+"/", ""); return err })
	if err := group.Wait(); err != nil {
		return nil, false, err
	}
	clear(entries)
	b.addEntries(entries, keyPrefix, asFile)
	if len(asDir.Contents) > 0 {
		entries[name] = entry{isDir: true}
	}
	return map[string]entry{name: entries[name]}, false, nil
}

// addEntries adds the entries in a page to a map. If a name is both an object and a prefix, the
// directory wins.
func (b *bucket) addEntries(entries map[string]entry, keyPrefix string, page *s3.ListObjectsV2Output) {
	keyPrefix = b.prefix + keyPrefix
	for _, p := range page.CommonPrefixes {
		name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(p.Prefix), keyPrefix), "/")
		if isValidName(name) {
			entries[name] = entry{isDir: true}
		}
	}
	for _, o := range page.Contents {
		name := strings.TrimPrefix(aws.ToString(o.Key), keyPrefix)
		if isValidName(name) && !entries[name].isDir {
			entries[name] = entry{object: object{quoteETag(o.ETag), aws.ToInt64(o.Size)}, modified: aws.ToTime(o.LastModified)}
		}
	}
}

// maxFetchAttempts limits consecutive responses that break off before delivering any data.
const maxFetchAttempts = 4

// getRange reads a range of one version of an object, and resumes if the response body breaks off.
// It returns errReplaced if that version no longer exists.
func (b *bucket) getRange(ctx context.Context, relPath string, version object, off int64, buf []byte) (err error) {
	for tries := 0; tries < maxFetchAttempts; tries++ {
		var out *s3.GetObjectOutput
		out, err = b.client.GetObject(ctx, &s3.GetObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + relPath), IfMatch: &version.etag, Range: aws.String(fmt.Sprintf("bytes=%d-%d", off, off+int64(len(buf))-1)),
		})
		if err != nil {
			return mapConflict(err)
		}
		startsAtOffset := off == 0 && out.ContentRange == nil || strings.HasPrefix(aws.ToString(out.ContentRange), fmt.Sprintf("bytes %d-", off))
		if quoteETag(out.ETag) != version.etag || aws.ToInt64(out.ContentLength) != int64(len(buf)) || !startsAtOffset {
			_ = out.Body.Close()
			return errNotS3
		}
		var n int
		n, err = io.ReadFull(out.Body, buf)
		_ = out.Body.Close()
		if err == nil || errors.Is(err, errTimeout) || ctx.Err() != nil {
			return err
		}
		if off, buf = off+int64(n), buf[n:]; n > 0 {
			tries = 0
		}
	}
	return err
}

// mapConflict converts the S3 errors that mean "not the expected version" to errReplaced.
func mapConflict(err error) error {
	switch codeOf(err) {
	case "PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey", "NotFound", "NoSuchUpload":
		return errReplaced
	}
	return err
}

// headObject returns the current version of an object and its writer ID, if any. It returns the
// zero object if the key does not exist.
func (b *bucket) headObject(relPath string) (version object, writer string, err error) {
	b.mu.Unlock()
	defer b.mu.Lock()
	out, err := b.client.HeadObject(context.Background(), &s3.HeadObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + relPath)})
	switch {
	case errors.Is(mapConflict(err), errReplaced):
		return object{}, "", nil
	case errors.Is(err, errNotS3): // a HEAD 404 has no body to show that it came from S3, so confirm with a listing
		page, err := b.listFirst(context.Background(), relPath, "")
		if err == nil && len(page.Contents) > 0 && aws.ToString(page.Contents[0].Key) == b.prefix+relPath {
			err = errNotS3
		}
		return object{}, "", err
	case err != nil:
		return object{}, "", err
	}
	version, err = newObject(out.ETag, aws.ToInt64(out.ContentLength))
	return version, out.Metadata[writerKey], err
}

func newObject(etag *string, size int64) (object, error) {
	if aws.ToString(etag) == "" {
		return object{}, errNotS3
	}
	return object{quoteETag(etag), size}, nil
}

// quoteETag returns an ETag in quotes, as HTTP requires. Some servers omit them in some responses.
func quoteETag(etag *string) string {
	text := aws.ToString(etag)
	if text == "" || strings.HasSuffix(text, `"`) {
		return text
	}
	return `"` + text + `"`
}

// putObject uploads content to replace the given version.
//
// An in-doubt write may still match the new object if their ETags are equal. The ETag depends on
// the part size, so putObject then picks another one. It returns errWriteInDoubt if that ETag is
// taken too.
func (b *bucket) putObject(relPath string, content io.ReaderAt, size int64, version object, writer string) (uploaded object, err error) {
	step, part := max(partSize, (size+maxParts-1)/maxParts), int64(0) // 0 means a single PutObject
	if size > partSize {
		part = step
	}
	if inDoubt := b.inDoubtETags(relPath); len(inDoubt) > 0 && slices.Contains(inDoubt, b.computeETag(content, size, part)) {
		if part += step; slices.Contains(inDoubt, b.computeETag(content, size, part)) {
			return object{}, errWriteInDoubt
		}
	}
	key, metadata := aws.String(b.prefix+relPath), map[string]string{writerKey: writer}
	err = b.conditionalWrite("put", relPath, version, writer, func(cond condition) error {
		if part > 0 {
			uploaded, err = b.putMultipart(key, metadata, content, size, part, cond)
			return err
		}
		out, err := b.client.PutObject(context.Background(), &s3.PutObjectInput{
			Bucket: &b.name, Key: key, Metadata: metadata, Body: io.NewSectionReader(content, 0, size), ContentLength: &size, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil {
			uploaded, err = newObject(out.ETag, size)
		}
		return err
	})
	return uploaded, err
}

// computeETag predicts the ETag of content uploaded with the given part size, or with PutObject if
// part is 0. Servers that compute ETags differently generate a unique one for each upload.
func (b *bucket) computeETag(content io.ReaderAt, size, part int64) string {
	b.mu.Unlock()
	defer b.mu.Lock()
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
	return fmt.Sprintf("\"%x-%d\"", md5.Sum(sums), len(sums)/md5.Size) //nolint:gosec // as above
}

// putMultipart uploads content in parallel parts, streaming each from disk.
func (b *bucket) putMultipart(key *string, metadata map[string]string, content io.ReaderAt, size, part int64, cond condition) (object, error) {
	background := context.Background()
	upload, err := b.client.CreateMultipartUpload(background, &s3.CreateMultipartUploadInput{Bucket: &b.name, Key: key, Metadata: metadata})
	if err != nil {
		return object{}, err
	}
	if aws.ToString(upload.UploadId) == "" {
		return object{}, errNotS3
	}
	parts := make([]types.CompletedPart, max(1, (size+part-1)/part))
	group, ctx := errgroup.WithContext(background)
	group.SetLimit(uploadConcurrency)
	for i := range parts {
		group.Go(func() error {
			number, off := aws.Int32(int32(i+1)), int64(i)*part
			length := min(part, size-off)
			out, err := b.client.UploadPart(ctx, &s3.UploadPartInput{
				Bucket: &b.name, Key: key, UploadId: upload.UploadId, PartNumber: number, Body: io.NewSectionReader(content, off, length), ContentLength: &length,
			})
			if err == nil {
				parts[i] = types.CompletedPart{PartNumber: number, ETag: out.ETag}
				_, err = newObject(out.ETag, length)
			}
			return err
		})
	}
	if err = group.Wait(); err == nil {
		var out *s3.CompleteMultipartUploadOutput
		out, err = b.client.CompleteMultipartUpload(background, &s3.CompleteMultipartUploadInput{
			Bucket: &b.name, Key: key, UploadId: upload.UploadId, MultipartUpload: &types.CompletedMultipartUpload{Parts: parts}, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil {
			return newObject(out.ETag, size)
		}
	}
	// The parts of an incomplete upload are billed until it is aborted.
	_, _ = b.client.AbortMultipartUpload(background, &s3.AbortMultipartUploadInput{Bucket: &b.name, Key: key, UploadId: upload.UploadId})
	return object{}, err
}

// copyObject copies one version of an object to another path, replacing the given version there. It
// returns EXDEV if the object is too large, or if an in-doubt write could match the copy.
func (b *bucket) copyObject(from string, version object, to string, target object) (copied object, err error) {
	if inDoubt := b.inDoubtETags(to); version.size > maxCopySize || slices.Contains(inDoubt, version.etag) || len(inDoubt) > 0 && strings.Contains(version.etag, "-") {
		return object{}, syscall.EXDEV // mv falls back to reading and writing, which goes through putObject
	}
	source := strings.NewReplacer("+", "%20", "%2F", "/").Replace(url.QueryEscape(b.name + "/" + b.prefix + from))
	err = b.conditionalWrite("copy", to, target, version.etag, func(cond condition) error {
		out, err := b.client.CopyObject(context.Background(), &s3.CopyObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + to), CopySource: &source, CopySourceIfMatch: &version.etag, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil && out.CopyObjectResult == nil {
			err = errNotS3
		}
		if err == nil {
			copied, err = newObject(out.CopyObjectResult.ETag, version.size)
		}
		return err
	})
	return copied, err
}

// deleteObject deletes one version of an object.
func (b *bucket) deleteObject(relPath string, version object) error {
	return b.conditionalWrite("remove", relPath, version, "", func(cond condition) error {
		_, err := b.client.DeleteObject(context.Background(), &s3.DeleteObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + relPath), IfMatch: cond.match})
		return err
	})
}

// Limits of a name and of a key, in bytes.
const (
	maxNameLen = 255
	maxKeyLen  = 1024
)

// checkName validates a file name from the kernel.
func checkName(name string) error {
	switch {
	case len(name) > maxNameLen:
		return syscall.ENAMETOOLONG
	case !isValidName(name):
		return syscall.EILSEQ
	}
	return nil
}

// isValidName reports whether a string can be both a file name and a segment of a key. Names are
// not escaped, so this excludes the characters that XML listings cannot represent.
func isValidName(segment string) bool {
	return segment != "" && segment != "." && segment != ".." && len(segment) <= maxNameLen && utf8.ValidString(segment) &&
		!strings.ContainsFunc(segment, func(r rune) bool {
			return r == '/' || r < ' ' && r != '\t' && r != '\n' && r != '\r' || r >= utf8.RuneError && r <= '\uffff'
		})
}

// checkPrefix validates a prefix that has no leading or trailing slash.
func checkPrefix(prefix string) error {
	for segment := range strings.SplitSeq(prefix, "/") {
		if !isValidName(segment) {
			return exitErrorf(exitBadBucket, "the prefix %.64q has a segment that is not a valid directory name: empty, \".\", \"..\", longer than %d bytes, not UTF-8, or with a control character", prefix, maxNameLen)
		}
	}
	if len(prefix) >= maxKeyLen {
		return exitErrorf(exitBadBucket, "the prefix is too long: it has %d bytes, and a key can have at most %d", len(prefix), maxKeyLen)
	}
	return nil
}
