package main

import (
	"context"
	"crypto/md5" //nolint:gosec // it is what S3 takes
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sync/errgroup"
)

// bucket is the part of a bucket that is served. Its methods take paths beneath the
// prefix. Each request that changes an object names the version that it is for: what the
// server executes late, after this program has given it up, changes nothing newer.
type bucket struct {
	turn
	client        *s3.Client
	name          string
	prefix        string          // "" or ends in "/"
	unconditional map[string]bool // the operations for which the server refuses conditions
	inDoubt       map[inDoubtWrite]time.Time
}

// An object is one version of what is stored under a key.
type object struct {
	etag string // "": there is none
	size int64
}

// An entry is what has a name in a folder; the zero value is nothing.
type entry struct {
	object
	isDir    bool
	modified time.Time
}

const (
	// pageSize is how many keys a server lists at once.
	pageSize = 1000
	// partSize is what is stored by one request: the server answers when it has it.
	partSize = 8 << 20
	// maxCopySize is the most that a server copies.
	maxCopySize = 5 << 30
	// maxParts is how many parts S3 takes for one object.
	maxParts = 10_000
	// uploadConcurrency is how many requests one file has at a time.
	uploadConcurrency = 4
	// writerKey is the metadata in which an object says who stored it.
	writerKey = "node-mounts-writer"
)

// openBucket asks the server for one key, so that what is wrong is said now and a wrong
// bucket is never an empty folder.
func openBucket(ctx context.Context, o options, b *credentialCache, over *transport) (*bucket, error) {
	detectRegion := o.region == ""
	if detectRegion {
		o.region = "us-east-1" // AWS names the right one from there, and servers without regions accept it
	}
	settings := s3.Options{
		Region: o.region, UsePathStyle: o.pathStyle, Credentials: b,
		// A session may end while a request is on its way: the next attempt has the next one.
		// And requests for one key may meet.
		Retryer:                    retry.AddWithErrorCodes(retry.NewStandard(), "ExpiredToken", "ConditionalRequestConflict"),
		HTTPClient:                 over,
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
	}
	if o.endpointURL != "" {
		settings.BaseEndpoint = &o.endpointURL
	}
	opened := &bucket{client: s3.New(settings), name: o.bucket, prefix: o.prefix, unconditional: map[string]bool{}, inDoubt: map[inDoubtWrite]time.Time{}}
	over.list = func(ctx context.Context) error {
		_, err := opened.listPage(ctx, "", "", 1, nil)
		return err
	}
	answer, err := opened.listPage(ctx, "", "", 1, nil)
	if named := regionOf(err); detectRegion && named != "" && named != o.region {
		o.region = named
		return openBucket(ctx, o, b, over)
	}
	if err != nil {
		return nil, o.startupError(err)
	}
	if o.prefix != "" && len(answer.Contents) == 0 && !*answer.IsTruncated {
		file := strings.TrimSuffix(o.prefix, "/")
		// Whoever may read the folder alone is refused this.
		if _, err := opened.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.bucket, Key: &file}); err == nil {
			return nil, exitErrorf(exitBadBucket, "%.64q is a file: name its folder", file)
		}
	}
	return opened, nil
}

// listPage asks for the keys that begin with something. An answer without what every listing
// has is a proxy's page, or another server's.
func (b *bucket) listPage(ctx context.Context, begin, delimiter string, limit int32, after *string) (*s3.ListObjectsV2Output, error) {
	in := &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: aws.String(b.prefix + begin), MaxKeys: &limit, ContinuationToken: after, EncodingType: types.EncodingTypeUrl}
	if delimiter != "" {
		in.Delimiter = &delimiter
	}
	out, err := b.client.ListObjectsV2(ctx, in)
	if err != nil {
		return nil, err
	}
	if out.IsTruncated == nil || *out.IsTruncated && (out.NextContinuationToken == nil || after != nil && *out.NextContinuationToken == *after) {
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

// listFirst asks for the first key that begins with something. Empty pages may come before it, as
// where a bucket with versions has many removed ones.
func (b *bucket) listFirst(ctx context.Context, begin, delimiter string) (*s3.ListObjectsV2Output, error) {
	page, err := b.listPage(ctx, begin, delimiter, 1, nil)
	for err == nil && *page.IsTruncated && len(page.Contents)+len(page.CommonPrefixes) == 0 {
		page, err = b.listPage(ctx, begin, delimiter, 1, page.NextContinuationToken)
	}
	return page, err
}

// listDir returns what is in a folder. Where one name alone is of interest, and there are many,
// it is what that name has; else it is all, which makes the next question unnecessary.
func (b *bucket) listDir(folder, name string, many bool) (is map[string]entry, all bool, err error) {
	defer b.wait()()
	begin, is := strings.TrimPrefix(folder+"/", "/"), map[string]entry{}
	for after := (*string)(nil); name == "" || !many; many = true {
		page, err := b.listPage(context.Background(), begin, "/", pageSize, after)
		if err != nil {
			return nil, false, err
		}
		b.addEntries(is, begin, page)
		if !*page.IsTruncated {
			return is, true, nil
		}
		after = page.NextContinuationToken
	}
	var file, inDir *s3.ListObjectsV2Output
	group, ctx := errgroup.WithContext(context.Background())
	group.Go(func() (err error) { file, err = b.listFirst(ctx, begin+name, "/"); return err })
	group.Go(func() (err error) { inDir, err = b.listFirst(ctx, begin+name+"/", ""); return err })
	if err := group.Wait(); err != nil {
		return nil, false, err
	}
	clear(is)
	b.addEntries(is, begin, file)
	if len(inDir.Contents) > 0 {
		is[name] = entry{isDir: true}
	}
	return map[string]entry{name: is[name]}, false, nil
}

// addEntries puts what is in a page. Where a key is a file's and a folder's, the folder is shown.
func (b *bucket) addEntries(to map[string]entry, begin string, page *s3.ListObjectsV2Output) {
	begin = b.prefix + begin
	for _, p := range page.CommonPrefixes {
		name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(p.Prefix), begin), "/")
		if isValidName(name) {
			to[name] = entry{isDir: true}
		}
	}
	for _, o := range page.Contents {
		name := strings.TrimPrefix(aws.ToString(o.Key), begin)
		if isValidName(name) && !to[name].isDir {
			to[name] = entry{object: object{quoteETag(o.ETag), aws.ToInt64(o.Size)}, modified: aws.ToTime(o.LastModified)}
		}
	}
}

// maxFetchAttempts is how often in a row a body may end before it brings anything.
const maxFetchAttempts = 4

// getRange reads a range of one version of an object, which may come in several bodies.
func (b *bucket) getRange(ctx context.Context, at string, is object, off int64, to []byte) (err error) {
	for tries := 0; tries < maxFetchAttempts; tries++ {
		var out *s3.GetObjectOutput
		out, err = b.client.GetObject(ctx, &s3.GetObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + at), IfMatch: &is.etag, Range: aws.String(fmt.Sprintf("bytes=%d-%d", off, off+int64(len(to))-1)),
		})
		if err != nil {
			return mapConflict(err)
		}
		begins := off == 0 && out.ContentRange == nil || strings.HasPrefix(aws.ToString(out.ContentRange), fmt.Sprintf("bytes %d-", off))
		if quoteETag(out.ETag) != is.etag || aws.ToInt64(out.ContentLength) != int64(len(to)) || !begins {
			_ = out.Body.Close()
			return errNotS3
		}
		var n int
		n, err = io.ReadFull(out.Body, to)
		_ = out.Body.Close()
		if err == nil || errors.Is(err, errTimeout) || ctx.Err() != nil {
			return err
		}
		if off, to = off+int64(n), to[n:]; n > 0 {
			tries = 0
		}
	}
	return err
}

// mapConflict is errReplaced where the server says that the object is not the one that was
// asked for.
func mapConflict(err error) error {
	switch codeOf(err) {
	case "PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey", "NotFound", "NoSuchUpload":
		return errReplaced
	}
	return err
}

// headObject returns which version is stored, and who stored it if it was this program.
func (b *bucket) headObject(at string) (is object, writer string, err error) {
	defer b.wait()()
	out, err := b.client.HeadObject(context.Background(), &s3.HeadObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + at)})
	switch {
	case errors.Is(mapConflict(err), errReplaced):
		return object{}, "", nil
	case errors.Is(err, errNotS3): // perhaps it is: the answer has no text. A listing has one.
		page, err := b.listFirst(context.Background(), at, "")
		if err == nil && len(page.Contents) > 0 && aws.ToString(page.Contents[0].Key) == b.prefix+at {
			err = errNotS3
		}
		return object{}, "", err
	case err != nil:
		return object{}, "", err
	}
	is, err = newObject(out.ETag, aws.ToInt64(out.ContentLength))
	return is, out.Metadata[writerKey], err
}

func newObject(etag *string, size int64) (object, error) {
	if aws.ToString(etag) == "" {
		return object{}, errNotS3
	}
	return object{quoteETag(etag), size}, nil
}

// quoteETag is an ETag as HTTP has it. Some servers leave out the quotes in some of their answers.
func quoteETag(etag *string) string {
	text := aws.ToString(etag)
	if text == "" || strings.HasSuffix(text, `"`) {
		return text
	}
	return `"` + text + `"`
}

// putObject stores content in place of a version. Whole or in parts it has another ETag, and it is
// stored with one that no change may still come for.
func (b *bucket) putObject(at string, content io.ReaderAt, size int64, is object, writer string) (stored object, err error) {
	each, part := max(partSize, (size+maxParts-1)/maxParts), int64(0) // 0: whole
	if size > partSize {
		part = each
	}
	if inDoubt := b.inDoubtETags(at); len(inDoubt) > 0 && slices.Contains(inDoubt, b.computeETag(content, size, part)) {
		if part += each; slices.Contains(inDoubt, b.computeETag(content, size, part)) {
			return object{}, errWriteInDoubt
		}
	}
	key, metadata := aws.String(b.prefix+at), map[string]string{writerKey: writer}
	err = b.conditionalWrite("put", at, is, writer, func(cond condition) error {
		if part > 0 {
			stored, err = b.putMultipart(key, metadata, content, size, part, cond)
			return err
		}
		out, err := b.client.PutObject(context.Background(), &s3.PutObjectInput{
			Bucket: &b.name, Key: key, Metadata: metadata, Body: io.NewSectionReader(content, 0, size), ContentLength: &size, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil {
			stored, err = newObject(out.ETag, size)
		}
		return err
	})
	return stored, err
}

// computeETag is the ETag that content has when it is stored in parts of a size, or whole where that
// is 0. A server that has others makes a new one each time.
func (b *bucket) computeETag(content io.ReaderAt, size, part int64) string {
	defer b.wait()()
	each := part
	if part == 0 {
		each = max(size, 1)
	}
	var sums []byte
	for off := int64(0); off == 0 || off < size; off += each {
		h := md5.New() //nolint:gosec // it is what S3 takes
		_, _ = io.Copy(h, io.NewSectionReader(content, off, min(each, size-off)))
		sums = h.Sum(sums)
	}
	if part == 0 {
		return fmt.Sprintf("\"%x\"", sums)
	}
	return fmt.Sprintf("\"%x-%d\"", md5.Sum(sums), len(sums)/md5.Size) //nolint:gosec // as above
}

// putMultipart stores content in parts, several at a time, straight from the disk.
func (b *bucket) putMultipart(key *string, metadata map[string]string, content io.ReaderAt, size, part int64, cond condition) (object, error) {
	all := context.Background()
	upload, err := b.client.CreateMultipartUpload(all, &s3.CreateMultipartUploadInput{Bucket: &b.name, Key: key, Metadata: metadata})
	if err != nil {
		return object{}, err
	}
	if aws.ToString(upload.UploadId) == "" {
		return object{}, errNotS3
	}
	parts := make([]types.CompletedPart, max(1, (size+part-1)/part))
	group, ctx := errgroup.WithContext(all)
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
		out, err = b.client.CompleteMultipartUpload(all, &s3.CompleteMultipartUploadInput{
			Bucket: &b.name, Key: key, UploadId: upload.UploadId, MultipartUpload: &types.CompletedMultipartUpload{Parts: parts}, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil {
			return newObject(out.ETag, size)
		}
	}
	// What was stored of it costs money until somebody removes it.
	_, _ = b.client.AbortMultipartUpload(all, &s3.AbortMultipartUploadInput{Bucket: &b.name, Key: key, UploadId: upload.UploadId})
	return object{}, err
}

// copyObject stores a version of an object under another path, in place of what is there.
func (b *bucket) copyObject(from string, is object, to string, there object) (copied object, err error) {
	if inDoubt := b.inDoubtETags(to); is.size > maxCopySize || slices.Contains(inDoubt, is.etag) || len(inDoubt) > 0 && strings.Contains(is.etag, "-") {
		return object{}, syscall.EXDEV // mv copies it itself, and it is stored in another way
	}
	source := strings.NewReplacer("+", "%20", "%2F", "/").Replace(url.QueryEscape(b.name + "/" + b.prefix + from))
	err = b.conditionalWrite("copy", to, there, is.etag, func(cond condition) error {
		out, err := b.client.CopyObject(context.Background(), &s3.CopyObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + to), CopySource: &source, CopySourceIfMatch: &is.etag, IfMatch: cond.match, IfNoneMatch: cond.noneMatch,
		})
		if err == nil && out.CopyObjectResult == nil {
			err = errNotS3
		}
		if err == nil {
			copied, err = newObject(out.CopyObjectResult.ETag, is.size)
		}
		return err
	})
	return copied, err
}

// deleteObject removes one version of an object.
func (b *bucket) deleteObject(at string, is object) error {
	return b.conditionalWrite("remove", at, is, "", func(cond condition) error {
		_, err := b.client.DeleteObject(context.Background(), &s3.DeleteObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + at), IfMatch: cond.match})
		return err
	})
}

// Limits of a name and of a key, in bytes.
const (
	maxNameLen = 255
	maxKeyLen  = 1024
)

// checkName is for a name that the kernel has given.
func checkName(name string) error {
	switch {
	case len(name) > maxNameLen:
		return syscall.ENAMETOOLONG
	case !isValidName(name):
		return syscall.EILSEQ
	}
	return nil
}

// isValidName says whether a segment of a key can be a name in a folder, and a name a segment of a
// key: they are the same, byte for byte. XML, in which servers list keys, cannot hold the rest.
func isValidName(segment string) bool {
	return segment != "" && segment != "." && segment != ".." && len(segment) <= maxNameLen && utf8.ValidString(segment) &&
		!strings.ContainsFunc(segment, func(r rune) bool {
			return r == '/' || r < ' ' && r != '\t' && r != '\n' && r != '\r' || r >= utf8.RuneError && r <= '\uffff'
		})
}

// checkPrefix is for a prefix without slashes around it.
func checkPrefix(prefix string) error {
	for segment := range strings.SplitSeq(prefix, "/") {
		if !isValidName(segment) {
			return exitErrorf(exitBadBucket, "the prefix %.64q has a segment that no folder can be: empty, \".\", \"..\", longer than %d bytes, no UTF-8, or with a control character", prefix, maxNameLen)
		}
	}
	if len(prefix) >= maxKeyLen {
		return exitErrorf(exitBadBucket, "the prefix is longer than a key can be: it has %d bytes, a key %d", len(prefix), maxKeyLen)
	}
	return nil
}
