package bucket

import (
	"context"
	"crypto/x509"
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"gocloud.dev/blob"

	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/usertext"
)

const (
	// A request is sent at most maxAttempts times, and not again later than retryPeriod after its first failure. The
	// caller then gets the reason, and can report it while it keeps trying.
	maxAttempts = 8
	retryPeriod = 10 * time.Second
	// defaultBackoff spreads the attempts over at least three seconds. Google admits only one write a second to a key.
	defaultBackoff = 50 * time.Millisecond
)

// cloud has the operations that gocloud.dev/blob lacks, or does in a way that the store cannot use: its writers for S3
// and Azure allocate buffers of their own, about 40 MiB each. A method makes one attempt, and returns the SDK's error.
type cloud interface {
	// put creates an object with one request, unless its key is taken.
	put(ctx context.Context, o object) error
	copy(ctx context.Context, from, to string) error
	delete(ctx context.Context, key string) error
}

// client reaches the bucket with one version of the credentials and the CA.
type client struct {
	files     files
	transport *http.Transport
	bucket    *blob.Bucket
	cloud     cloud
}

// files is the content of the files that Options name.
type files struct {
	secret map[string]string // nil without a Secret
	ca     string
}

func (f files) equal(other files) bool { return f.ca == other.ca && maps.Equal(f.secret, other.secret) }

// do calls request until it succeeds or fails for good. Errors: *failure, errQuota, and the cause of ctx.
func (b *Bucket) do(ctx context.Context, request func(*client) error) error {
	return b.options.Remedies.addTo(b.retry(ctx, request))
}

func (b *Bucket) retry(ctx context.Context, request func(*client) error) error {
	var firstFailure time.Time
	for attempt := 1; ; attempt++ {
		c, err := b.client(ctx)
		if err != nil {
			return err
		}
		err = request(c)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		err = explain(err)
		if attempt == 1 {
			firstFailure = time.Now()
		}
		isExhausted := attempt == maxAttempts || time.Since(firstFailure) > retryPeriod
		if isExhausted || !b.isWorthRetrying(err, c) {
			return err
		}
		backoff := b.options.Backoff << (attempt - 1)
		if err := wait(ctx, backoff-rand.N(backoff)/2); err != nil {
			return err
		}
	}
}

// isWorthRetrying also covers credentials that were replaced during the request, or while they were being read.
func (b *Bucket) isWorthRetrying(err error, used *client) bool {
	if kindOf(err) != denied {
		return kindOf(err) == transient
	}
	current, err := b.readFiles()
	return err == nil && !current.equal(used.files)
}

func wait(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(duration):
		return nil
	}
}

// client returns a client with the present credentials. Reading them costs microseconds, and a request milliseconds.
func (b *Bucket) client(ctx context.Context) (*client, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	current, err := b.readFiles()
	if err != nil {
		return nil, err
	}
	if b.current != nil && b.current.files.equal(current) {
		return b.current, nil
	}
	// The SDKs keep this context, to renew tokens with it.
	c, err := b.newClient(context.WithoutCancel(ctx), current)
	if err != nil {
		return nil, err
	}
	if b.current != nil {
		b.current.transport.CloseIdleConnections()
	}
	b.current = c
	return c, nil
}

func (b *Bucket) newClient(ctx context.Context, f files) (*client, error) {
	roots, err := trustedRoots(f.ca)
	if err != nil {
		return nil, err
	}
	c := &client{files: f, transport: newTransport(roots)}
	access := access{
		url:    b.url,
		secret: f.secret,
		bucketHTTP: &http.Client{
			Transport:     guard{next: c.transport, stallTimeout: b.options.StallTimeout},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		tokenHTTP: &http.Client{Transport: c.transport, Timeout: tokenTimeout},
		roots:     roots,
	}
	switch b.url.Scheme {
	case storeurl.S3:
		c.bucket, c.cloud, err = openS3(ctx, access)
	case storeurl.GCS:
		c.bucket, c.cloud, err = openGCS(ctx, access)
	case storeurl.Azure:
		c.bucket, c.cloud, err = openAzure(ctx, access)
	}
	if _, isExplained := errors.AsType[*failure](err); err != nil && !isExplained {
		return nil, permanentf("the client for the store's bucket cannot be set up: check store.url and store.extraEnv")
	}
	return c, err
}

// tokenTimeout limits a request for a token of the workload's identity.
const tokenTimeout = 15 * time.Second

// access is what a cloud's client is made from.
type access struct {
	url                   storeurl.URL
	secret                map[string]string // nil selects the cloud's default credentials
	bucketHTTP, tokenHTTP *http.Client
	roots                 *x509.CertPool // those of both clients
}

// secretKeys returns the keys of the Secret that a cloud uses.
func secretKeys(scheme storeurl.Scheme) []string {
	switch scheme {
	case storeurl.GCS:
		return []string{googleKey}
	case storeurl.Azure:
		return []string{azureKey, azureSAS}
	default:
		return []string{awsKeyID, awsSecretKey, awsSessionToken}
	}
}

// readFiles does not wrap the errors of package os: a missing Secret must not look like a missing file of the store.
func (b *Bucket) readFiles() (files, error) {
	var f files
	if b.options.CAFile != "" {
		ca, err := usertext.ReadFile(b.options.CAFile)
		if err != nil || len(ca) == 0 {
			return f, permanentf("the CA of the store's bucket is missing or unreadable: check the ConfigMap of store.caConfigMap and its key")
		}
		f.ca = string(ca)
	}
	if b.options.CredentialsDir == "" {
		return f, nil
	}
	f.secret = map[string]string{}
	for _, key := range secretKeys(b.url.Scheme) {
		value, err := os.ReadFile(filepath.Join(b.options.CredentialsDir, key))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return f, permanentf("%s in the Secret of store.secretName is unreadable: check the mode of its file", key)
		}
		f.secret[key] = usertext.Value(value)
	}
	return f, nil
}

// trustedRoots returns nil, which selects the system's roots, if there is no CA.
func trustedRoots(ca string) (*x509.CertPool, error) {
	if ca == "" {
		return nil, nil
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM([]byte(ca)) {
		return nil, permanentf("the CA of the store's bucket has no certificate in PEM: check the ConfigMap of store.caConfigMap")
	}
	return roots, nil
}
