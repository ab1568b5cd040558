package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/backend"
	"github.com/versity/versitygw/backend/meta"
	"github.com/versity/versitygw/backend/posix"
	"github.com/versity/versitygw/s3api/utils"
	"github.com/versity/versitygw/s3err"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

// buckets is the gateway's backend, made as strict as S3 where objects change while
// they are asked for: an ETag always belongs to the content and size that come with
// it, and a condition still holds when the request is done.
type buckets struct{ *posix.Posix }

// GetObject implements [backend.Backend]. The gateway looks at the ETag first and
// opens the file afterwards: it is asked again where there was another object by then.
func (b buckets) GetObject(ctx context.Context, input *s3.GetObjectInput) (*s3.GetObjectOutput, error) {
	for {
		before := etag(*input.Bucket, *input.Key)
		out, err := b.Posix.GetObject(ctx, input)
		if err != nil || etag(*input.Bucket, *input.Key) == before {
			return out, err
		}
		if out.Body != nil {
			_ = out.Body.Close()
		}
	}
}

// HeadObject implements [backend.Backend].
func (b buckets) HeadObject(ctx context.Context, input *s3.HeadObjectInput) (*s3.HeadObjectOutput, error) {
	for {
		before := etag(*input.Bucket, *input.Key)
		out, err := b.Posix.HeadObject(ctx, input)
		if err != nil || etag(*input.Bucket, *input.Key) == before {
			return out, err
		}
	}
}

// ListObjectsV2 implements [backend.Backend].
func (b buckets) ListObjectsV2(ctx context.Context, input *s3.ListObjectsV2Input) (s3response.ListObjectsV2Result, error) {
	return b.ListObjectsV2Parametrized(ctx, input, func(bucket string, owner bool) backend.GetObjFunc {
		describe := b.FileToObj(bucket, owner)
		return func(key string, entry os.DirEntry) (s3response.Object, error) {
			for {
				before := etag(bucket, key)
				object, err := describe(key, entry)
				if err != nil || etag(bucket, key) == before {
					return object, err
				}
			}
		}
	})
}

// DeleteObject implements [backend.Backend]. Between its look at the ETag and the
// removal the gateway lets others store: what they stored would be lost.
func (b buckets) DeleteObject(ctx context.Context, input *s3.DeleteObjectInput) (*s3.DeleteObjectOutput, error) {
	if input.IfMatch != nil {
		lock, err := lockStores(*input.Bucket, *input.Key)
		if err != nil {
			return nil, err
		}
		defer func() { _ = lock.Close() }()
	}
	return b.Posix.DeleteObject(ctx, input)
}

// PutObject implements [backend.Backend].
func (b buckets) PutObject(ctx context.Context, input s3response.PutObjectInput) (s3response.PutObjectOutput, error) {
	out, err := b.Posix.PutObject(ctx, input)
	return out, again(err, *input.Bucket, *input.Key)
}

// again has the client repeat what failed because its directory went with the last other
// object in it: the gateway takes that for a conflict, and S3 has no directories.
func again(err error, bucket, key string) error {
	if !errors.Is(err, s3err.GetAPIError(s3err.ErrExistingObjectIsDirectory)) {
		return err
	}
	if info, found := os.Stat(filepath.Join(bucket, key)); found == nil && info.IsDir() {
		return err
	}
	return s3err.GetAPIError(s3err.ErrSlowDown)
}

// CopyObject implements [backend.Backend]. The gateway ignores conditions for the
// destination, but obeys them when it stores: such a copy is read and stored.
func (b buckets) CopyObject(ctx context.Context, input s3response.CopyObjectInput) (s3response.CopyObjectOutput, error) {
	var ifMatch, ifNoneMatch *string
	if request, ok := ctx.(*fasthttp.RequestCtx); ok {
		header := func(name string) *string {
			return utils.GetStringPtr(utils.TrimQuotes(string(request.Request.Header.Peek(name))))
		}
		ifMatch, ifNoneMatch = header("If-Match"), header("If-None-Match")
	}
	bucket, key, version, err := backend.ParseCopySource(*input.CopySource)
	replace := input.MetadataDirective == types.MetadataDirectiveReplace
	same := bucket == *input.Bucket && key == *input.Key
	if err != nil || ifMatch == nil && ifNoneMatch == nil || version != "" || same && !replace {
		out, err := b.Posix.CopyObject(ctx, input)
		return out, again(err, *input.Bucket, *input.Key)
	}
	source, err := b.GetObject(ctx, &s3.GetObjectInput{
		Bucket: &bucket, Key: &key, Range: new(string), VersionId: new(string),
		IfMatch: input.CopySourceIfMatch, IfNoneMatch: input.CopySourceIfNoneMatch,
		IfModifiedSince: input.CopySourceIfModifiedSince, IfUnmodifiedSince: input.CopySourceIfUnmodifiedSince,
	})
	if err != nil {
		return s3response.CopyObjectOutput{}, err
	}
	store := s3response.PutObjectInput{
		Bucket: input.Bucket, Key: input.Key, IfMatch: ifMatch, IfNoneMatch: ifNoneMatch, ContentLength: source.ContentLength,
		Metadata: source.Metadata, ContentType: source.ContentType, ContentEncoding: source.ContentEncoding,
		ContentDisposition: source.ContentDisposition, ContentLanguage: source.ContentLanguage,
		CacheControl: source.CacheControl, Expires: source.ExpiresString,
	}
	if source.Body != nil {
		defer func() { _ = source.Body.Close() }()
		store.Body = source.Body
	}
	if replace {
		store.Metadata, store.ContentType, store.ContentEncoding = input.Metadata, input.ContentType, input.ContentEncoding
		store.ContentDisposition, store.ContentLanguage = input.ContentDisposition, input.ContentLanguage
		store.CacheControl, store.Expires = input.CacheControl, input.Expires
	}
	stored, err := b.PutObject(ctx, store)
	if err != nil {
		return s3response.CopyObjectOutput{}, err
	}
	result := &s3response.CopyObjectResult{ETag: &stored.ETag}
	if info, err := os.Stat(filepath.Join(*input.Bucket, *input.Key)); err == nil {
		result.LastModified = backend.GetTimePtr(info.ModTime())
	}
	return s3response.CopyObjectOutput{CopyObjectResult: result}, nil
}

// etag is empty where there is no object, or one without.
func etag(bucket, key string) string {
	value, _ := meta.XattrMeta{}.RetrieveAttribute(nil, bucket, key, "etag")
	return string(value)
}

// lockStores keeps objects from being stored under a key until the file is closed. It
// takes the lock that the gateway takes for the moment in which it puts a new object
// into its place; see posix/objlock.go.
func lockStores(bucket, key string) (*os.File, error) {
	dir := filepath.Join(".vgwlocks", fmt.Sprintf("%x", sha256.Sum256([]byte(bucket))))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	shard := sha256.Sum256([]byte(key))
	f, err := os.OpenFile(filepath.Join(dir, fmt.Sprintf("%02x", shard[0])), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	for {
		// The runtime interrupts system calls that take long.
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX)
		if !errors.Is(err, unix.EINTR) {
			return f, err
		}
	}
}
