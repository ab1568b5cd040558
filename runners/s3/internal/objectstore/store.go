// Package objectstore accesses the objects under one prefix of an S3 bucket. It knows nothing about
// files or inodes.
//
// Paths are relative to the prefix, and a path that ends in a slash is a directory marker. Every write
// is conditional on the [Version] that it replaces, so a request that the server executes after a
// timeout cannot overwrite a newer object. If the server ignores conditions, the newer write waits
// instead. All methods are safe for concurrent use, and block until the server has responded or a timeout
// of [Config] has passed.
//
// A write is "in doubt" if it was sent but got no definite response: the server may have executed it, or may still
// do so. See [IsInDoubt].
//
// Errors from the SDK can contain object keys, so callers log only what [Redact] returns for them. Errors of the type
// [syscall.Errno] are meant for the kernel, and are returned without wrapping.
package objectstore

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"golang.org/x/sync/semaphore"
)

// Config describes a bucket and how to reach it.
type Config struct {
	Bucket      string
	Prefix      string // "" or ends in "/"
	Region      string // detected if empty
	EndpointURL string // "" for AWS
	PathStyle   bool
	CAFile      string // PEM certificates to trust in addition to the system's
	Proxy       *url.URL

	Credentials   aws.CredentialsProvider // nil sends unsigned requests
	KMSKeyID      string                  // if set, new objects are encrypted with SSE-KMS
	RequesterPays bool

	// StateDir holds a record of each [Temporary], for [Store.RemoveAbandoned].
	StateDir string

	// IdleTimeout is how long a request may go without sending or receiving a byte.
	IdleTimeout time.Duration
	// WriteTimeout replaces IdleTimeout for a write, as long as the server responds to probes. Assembling a large object
	// can take that long. It is rounded up to a multiple of IdleTimeout.
	WriteTimeout time.Duration
	// ThrottleTimeout is how long a throttled request is retried.
	ThrottleTimeout time.Duration
	// InDoubtWindow is how long after its connection closed a request may still be executed.
	InDoubtWindow time.Duration
}

// Store is a client for the bucket of a Config.
type Store struct {
	Config
	client    *s3.Client
	transport *transport
	throttle  throttle
	copying   *semaphore.Weighted // counts the bytes that the server is copying, up to maxCopying

	mu        sync.Mutex                 // guards the fields below
	enforced  map[operation]bool         // the operations whose conditions the server is known to enforce
	rejected  map[operation]bool         // the operations whose conditions the server refuses with NotImplemented
	inDoubt   map[inDoubtWrite]time.Time // when each write that is in doubt failed
	sources   map[string]*Source         // the old names of renames by path, until their Delete succeeds or Keep is called
	abandoned []*Temporary               // the temporaries that RemoveAbandoned has yet to remove
}

// Version identifies one version of an object. The zero value means that there is no object.
type Version struct {
	ETag string // in quotes
	Size int64  // in bytes
}

// Open creates the client and lists one key, so that a misconfiguration fails now instead of appearing
// as an empty directory. Its errors name a remedy, and may match [ErrBadBucket] or
// [ErrCredentialRefused].
func Open(ctx context.Context, c Config) (*Store, error) {
	detectRegion := c.Region == ""
	if detectRegion {
		c.Region = "us-east-1" // AWS responds with the correct region, and servers without regions accept it
	}
	s, err := newStore(c)
	if err != nil {
		return nil, err
	}
	page, err := s.listPage(ctx, "", "", 1, nil)
	region := regionOf(err)
	isInOtherRegion := region != "" && region != c.Region
	if detectRegion && isInOtherRegion {
		c.Region = region
		return Open(ctx, c)
	}
	if err != nil {
		return nil, c.startupError(err)
	}
	isEmpty := len(page.Contents) == 0 && !*page.IsTruncated
	if c.Prefix != "" && isEmpty {
		file := strings.TrimSuffix(c.Prefix, "/")
		// Ignore errors: credentials that are limited to the prefix may not read this key.
		if _, err := s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &c.Bucket, Key: &file}); err == nil {
			return nil, configErrorf(ErrBadBucket, "%.64q is a file: use its directory as the prefix", file)
		}
	}
	return s, nil
}

func newStore(c Config) (*Store, error) {
	httpClient, err := newTransport(c)
	if err != nil {
		return nil, err
	}
	s := &Store{
		Config:    c,
		transport: httpClient,
		throttle:  throttle{timeout: c.ThrottleTimeout},
		copying:   semaphore.NewWeighted(maxCopying),
		enforced:  map[operation]bool{},
		rejected:  map[operation]bool{},
		inDoubt:   map[inDoubtWrite]time.Time{},
		sources:   map[string]*Source{},
	}
	settings := s3.Options{
		Region:                     c.Region,
		UsePathStyle:               c.PathStyle,
		Credentials:                c.Credentials,
		Retryer:                    newRetryer(),
		HTTPClient:                 httpClient,
		APIOptions:                 []func(*middleware.Stack) error{s.addMiddleware},
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired,
		ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
	}
	if c.Credentials == nil {
		settings.Credentials = aws.AnonymousCredentials{}
	}
	if c.EndpointURL != "" {
		settings.BaseEndpoint = &c.EndpointURL
	}
	s.client = s3.New(settings)
	s.loadAbandoned()
	httpClient.list = func(ctx context.Context) error {
		_, err := s.listPage(ctx, "", "", 1, nil)
		return err
	}
	return s, nil
}

func (s *Store) addMiddleware(stack *middleware.Stack) error {
	headers := middleware.BuildMiddlewareFunc("BucketHeaders", s.addHeaders)
	if err := stack.Build.Add(headers, middleware.After); err != nil {
		return fmt.Errorf("add the middleware for headers: %w", err)
	}
	retries := middleware.FinalizeMiddlewareFunc("Throttle", s.throttle.retry)
	if err := stack.Finalize.Insert(retries, "Retry", middleware.Before); err != nil {
		return fmt.Errorf("add the middleware for throttling: %w", err)
	}
	return nil
}

// addHeaders adds the headers that Config asks for. It is middleware, so that no request can lack them.
func (s *Store) addHeaders(ctx context.Context, in middleware.BuildInput, next middleware.BuildHandler) (middleware.BuildOutput, middleware.Metadata, error) {
	header := in.Request.(*smithyhttp.Request).Header
	if s.RequesterPays {
		header.Set("X-Amz-Request-Payer", "requester")
	}
	switch middleware.GetOperationName(ctx) {
	case "PutObject", "CopyObject", "CreateMultipartUpload":
		if s.KMSKeyID != "" {
			header.Set("X-Amz-Server-Side-Encryption", "aws:kms")
			header.Set("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id", s.KMSKeyID)
		}
	}
	return next.HandleBuild(ctx, in)
}

func (s *Store) key(relPath string) *string { return aws.String(s.Prefix + relPath) }

// CheckHealth returns an error unless the bucket can be listed within [HealthTimeout]. A server that
// throttles counts as healthy for as long as requests wait for it.
func (s *Store) CheckHealth() error {
	err := s.transport.probe(HealthTimeout)
	if isThrottled(err) && !s.throttle.isLasting() {
		return nil
	}
	return err
}

func newVersion(etag *string, size int64) (Version, error) {
	if aws.ToString(etag) == "" {
		return Version{}, errNotS3
	}
	return Version{quoteETag(etag), size}, nil
}

// quoteETag returns an ETag in quotes, as HTTP requires. Some servers omit them in some responses.
func quoteETag(etag *string) string {
	text := aws.ToString(etag)
	if text == "" || strings.HasSuffix(text, `"`) {
		return text
	}
	return `"` + text + `"`
}
