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
	client *s3.Client
	name   string
	prefix string          // "" or ends in "/"
	plain  map[string]bool // the operations for which the server refuses conditions
	late   map[lateChange]time.Time
}

// An object is one version of what is stored under a key.
type object struct {
	etag string // "": there is none
	size int64
}

// An entry is what has a name in a folder; the zero value is nothing.
type entry struct {
	object
	isFolder bool
	modified time.Time
}

const (
	// pageSize is how many keys a server lists at once.
	pageSize = 1000
	// partSize is what is stored by one request: the server answers when it has it.
	partSize = 8 << 20
	// copySize is the most that a server copies.
	copySize = 5 << 30
	// mostParts is how many parts S3 takes for one object.
	mostParts = 10_000
	// parallel is how many requests one file has at a time.
	parallel = 4
	// writerKey is the metadata in which an object says who stored it.
	writerKey = "node-mounts-writer"
)

// openBucket asks the server for one key, so that what is wrong is said now and a wrong
// bucket is never an empty folder.
func openBucket(ctx context.Context, o options, b *broker, over *transport) (*bucket, error) {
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
	opened := &bucket{client: s3.New(settings), name: o.bucket, prefix: o.prefix, plain: map[string]bool{}, late: map[lateChange]time.Time{}}
	over.list = func(ctx context.Context) error {
		_, err := opened.page(ctx, "", "", 1, nil)
		return err
	}
	answer, err := opened.page(ctx, "", "", 1, nil)
	if named := regionOf(err); detectRegion && named != "" && named != o.region {
		o.region = named
		return openBucket(ctx, o, b, over)
	}
	if err != nil {
		return nil, o.explain(err)
	}
	if o.prefix != "" && len(answer.Contents) == 0 && !*answer.IsTruncated {
		file := strings.TrimSuffix(o.prefix, "/")
		// Whoever may read the folder alone is refused this.
		if _, err := opened.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &o.bucket, Key: &file}); err == nil {
			return nil, exit(exitBucketWrong, "%.64q is a file: name its folder", file)
		}
	}
	return opened, nil
}

// page asks for the keys that begin with something. An answer without what every listing
// has is a proxy's page, or another server's.
func (b *bucket) page(ctx context.Context, begin, delimiter string, most int32, after *string) (*s3.ListObjectsV2Output, error) {
	in := &s3.ListObjectsV2Input{Bucket: &b.name, Prefix: aws.String(b.prefix + begin), MaxKeys: &most, ContinuationToken: after, EncodingType: types.EncodingTypeUrl}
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

// first asks for the first key that begins with something. Empty pages may come before it, as
// where a bucket with versions has many removed ones.
func (b *bucket) first(ctx context.Context, begin, delimiter string) (*s3.ListObjectsV2Output, error) {
	page, err := b.page(ctx, begin, delimiter, 1, nil)
	for err == nil && *page.IsTruncated && len(page.Contents)+len(page.CommonPrefixes) == 0 {
		page, err = b.page(ctx, begin, delimiter, 1, page.NextContinuationToken)
	}
	return page, err
}

// names returns what is in a folder. Where one name alone is of interest, and there are many,
// it is what that name has; else it is all, which makes the next question unnecessary.
func (b *bucket) names(folder, name string, many bool) (is map[string]entry, all bool, err error) {
	defer b.wait()()
	begin, is := strings.TrimPrefix(folder+"/", "/"), map[string]entry{}
	for after := (*string)(nil); name == "" || !many; many = true {
		page, err := b.page(context.Background(), begin, "/", pageSize, after)
		if err != nil {
			return nil, false, err
		}
		b.add(is, begin, page)
		if !*page.IsTruncated {
			return is, true, nil
		}
		after = page.NextContinuationToken
	}
	var file, inFolder *s3.ListObjectsV2Output
	group, ctx := errgroup.WithContext(context.Background())
	group.Go(func() (err error) { file, err = b.first(ctx, begin+name, "/"); return err })
	group.Go(func() (err error) { inFolder, err = b.first(ctx, begin+name+"/", ""); return err })
	if err := group.Wait(); err != nil {
		return nil, false, err
	}
	clear(is)
	b.add(is, begin, file)
	if len(inFolder.Contents) > 0 {
		is[name] = entry{isFolder: true}
	}
	return map[string]entry{name: is[name]}, false, nil
}

// add puts what is in a page. Where a key is a file's and a folder's, the folder is shown.
func (b *bucket) add(to map[string]entry, begin string, page *s3.ListObjectsV2Output) {
	begin = b.prefix + begin
	for _, p := range page.CommonPrefixes {
		name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(p.Prefix), begin), "/")
		if isName(name) {
			to[name] = entry{isFolder: true}
		}
	}
	for _, o := range page.Contents {
		name := strings.TrimPrefix(aws.ToString(o.Key), begin)
		if isName(name) && !to[name].isFolder {
			to[name] = entry{object: object{quoted(o.ETag), aws.ToInt64(o.Size)}, modified: aws.ToTime(o.LastModified)}
		}
	}
}

// fetchTries is how often in a row a body may end before it brings anything.
const fetchTries = 4

// fetch reads a range of one version of an object, which may come in several bodies.
func (b *bucket) fetch(ctx context.Context, at string, is object, off int64, to []byte) (err error) {
	for tries := 0; tries < fetchTries; tries++ {
		var out *s3.GetObjectOutput
		out, err = b.client.GetObject(ctx, &s3.GetObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + at), IfMatch: &is.etag, Range: aws.String(fmt.Sprintf("bytes=%d-%d", off, off+int64(len(to))-1)),
		})
		if err != nil {
			return replaced(err)
		}
		begins := off == 0 && out.ContentRange == nil || strings.HasPrefix(aws.ToString(out.ContentRange), fmt.Sprintf("bytes %d-", off))
		if quoted(out.ETag) != is.etag || aws.ToInt64(out.ContentLength) != int64(len(to)) || !begins {
			_ = out.Body.Close()
			return errNotS3
		}
		var n int
		n, err = io.ReadFull(out.Body, to)
		_ = out.Body.Close()
		if err == nil || errors.Is(err, errLate) || ctx.Err() != nil {
			return err
		}
		if off, to = off+int64(n), to[n:]; n > 0 {
			tries = 0
		}
	}
	return err
}

// replaced is errReplaced where the server says that the object is not the one that was
// asked for.
func replaced(err error) error {
	switch codeOf(err) {
	case "PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey", "NotFound", "NoSuchUpload":
		return errReplaced
	}
	return err
}

// stands returns which version is stored, and who stored it if it was this program.
func (b *bucket) stands(at string) (is object, writer string, err error) {
	defer b.wait()()
	out, err := b.client.HeadObject(context.Background(), &s3.HeadObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + at)})
	switch {
	case errors.Is(replaced(err), errReplaced):
		return object{}, "", nil
	case errors.Is(err, errNotS3): // perhaps it is: the answer has no text. A listing has one.
		page, err := b.first(context.Background(), at, "")
		if err == nil && len(page.Contents) > 0 && aws.ToString(page.Contents[0].Key) == b.prefix+at {
			err = errNotS3
		}
		return object{}, "", err
	case err != nil:
		return object{}, "", err
	}
	is, err = made(out.ETag, aws.ToInt64(out.ContentLength))
	return is, out.Metadata[writerKey], err
}

func made(etag *string, size int64) (object, error) {
	if aws.ToString(etag) == "" {
		return object{}, errNotS3
	}
	return object{quoted(etag), size}, nil
}

// quoted is an ETag as HTTP has it. Some servers leave out the quotes in some of their answers.
func quoted(etag *string) string {
	text := aws.ToString(etag)
	if text == "" || strings.HasSuffix(text, `"`) {
		return text
	}
	return `"` + text + `"`
}

// put stores content in place of a version. Whole or in parts it has another ETag, and it is
// stored with one that no change may still come for.
func (b *bucket) put(at string, content io.ReaderAt, size int64, is object, writer string) (stored object, err error) {
	each, part := max(partSize, (size+mostParts-1)/mostParts), int64(0) // 0: whole
	if size > partSize {
		part = each
	}
	if awaited := b.awaited(at); len(awaited) > 0 && slices.Contains(awaited, b.etagOf(content, size, part)) {
		if part += each; slices.Contains(awaited, b.etagOf(content, size, part)) {
			return object{}, errAwaited
		}
	}
	key, metadata := aws.String(b.prefix+at), map[string]string{writerKey: writer}
	err = b.change("put", at, is, writer, func(only condition) error {
		if part > 0 {
			stored, err = b.putParts(key, metadata, content, size, part, only)
			return err
		}
		out, err := b.client.PutObject(context.Background(), &s3.PutObjectInput{
			Bucket: &b.name, Key: key, Metadata: metadata, Body: io.NewSectionReader(content, 0, size), ContentLength: &size, IfMatch: only.match, IfNoneMatch: only.noneMatch,
		})
		if err == nil {
			stored, err = made(out.ETag, size)
		}
		return err
	})
	return stored, err
}

// etagOf is the ETag that content has when it is stored in parts of a size, or whole where that
// is 0. A server that has others makes a new one each time.
func (b *bucket) etagOf(content io.ReaderAt, size, part int64) string {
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

// putParts stores content in parts, several at a time, straight from the disk.
func (b *bucket) putParts(key *string, metadata map[string]string, content io.ReaderAt, size, part int64, only condition) (object, error) {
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
	group.SetLimit(parallel)
	for i := range parts {
		group.Go(func() error {
			number, off := aws.Int32(int32(i+1)), int64(i)*part
			length := min(part, size-off)
			out, err := b.client.UploadPart(ctx, &s3.UploadPartInput{
				Bucket: &b.name, Key: key, UploadId: upload.UploadId, PartNumber: number, Body: io.NewSectionReader(content, off, length), ContentLength: &length,
			})
			if err == nil {
				parts[i] = types.CompletedPart{PartNumber: number, ETag: out.ETag}
				_, err = made(out.ETag, length)
			}
			return err
		})
	}
	if err = group.Wait(); err == nil {
		var out *s3.CompleteMultipartUploadOutput
		out, err = b.client.CompleteMultipartUpload(all, &s3.CompleteMultipartUploadInput{
			Bucket: &b.name, Key: key, UploadId: upload.UploadId, MultipartUpload: &types.CompletedMultipartUpload{Parts: parts}, IfMatch: only.match, IfNoneMatch: only.noneMatch,
		})
		if err == nil {
			return made(out.ETag, size)
		}
	}
	// What was stored of it costs money until somebody removes it.
	_, _ = b.client.AbortMultipartUpload(all, &s3.AbortMultipartUploadInput{Bucket: &b.name, Key: key, UploadId: upload.UploadId})
	return object{}, err
}

// copy stores a version of an object under another path, in place of what is there.
func (b *bucket) copy(from string, is object, to string, there object) (copied object, err error) {
	if awaited := b.awaited(to); is.size > copySize || slices.Contains(awaited, is.etag) || len(awaited) > 0 && strings.Contains(is.etag, "-") {
		return object{}, syscall.EXDEV // mv copies it itself, and it is stored in another way
	}
	source := strings.NewReplacer("+", "%20", "%2F", "/").Replace(url.QueryEscape(b.name + "/" + b.prefix + from))
	err = b.change("copy", to, there, is.etag, func(only condition) error {
		out, err := b.client.CopyObject(context.Background(), &s3.CopyObjectInput{
			Bucket: &b.name, Key: aws.String(b.prefix + to), CopySource: &source, CopySourceIfMatch: &is.etag, IfMatch: only.match, IfNoneMatch: only.noneMatch,
		})
		if err == nil && out.CopyObjectResult == nil {
			err = errNotS3
		}
		if err == nil {
			copied, err = made(out.CopyObjectResult.ETag, is.size)
		}
		return err
	})
	return copied, err
}

// remove removes one version of an object.
func (b *bucket) remove(at string, is object) error {
	return b.change("remove", at, is, "", func(only condition) error {
		_, err := b.client.DeleteObject(context.Background(), &s3.DeleteObjectInput{Bucket: &b.name, Key: aws.String(b.prefix + at), IfMatch: only.match})
		return err
	})
}

// Limits of a name and of a key, in bytes.
const (
	longestName = 255
	longestKey  = 1024
)

// checkName is for a name that the kernel has given.
func checkName(name string) error {
	switch {
	case len(name) > longestName:
		return syscall.ENAMETOOLONG
	case !isName(name):
		return syscall.EILSEQ
	}
	return nil
}

// isName says whether a segment of a key can be a name in a folder, and a name a segment of a
// key: they are the same, byte for byte. XML, in which servers list keys, cannot hold the rest.
func isName(segment string) bool {
	return segment != "" && segment != "." && segment != ".." && len(segment) <= longestName && utf8.ValidString(segment) &&
		!strings.ContainsFunc(segment, func(r rune) bool {
			return r == '/' || r < ' ' && r != '\t' && r != '\n' && r != '\r' || r >= utf8.RuneError && r <= '\uffff'
		})
}

// checkPrefix is for a prefix without slashes around it.
func checkPrefix(prefix string) error {
	for segment := range strings.SplitSeq(prefix, "/") {
		if !isName(segment) {
			return exit(exitBucketWrong, "the prefix %.64q has a segment that no folder can be: empty, \".\", \"..\", longer than %d bytes, no UTF-8, or with a control character", prefix, longestName)
		}
	}
	if len(prefix) >= longestKey {
		return exit(exitBucketWrong, "the prefix is longer than a key can be: it has %d bytes, a key %d", len(prefix), longestKey)
	}
	return nil
}
