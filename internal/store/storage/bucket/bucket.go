// Package bucket implements storage.Storage in Amazon S3, Google Cloud Storage and Azure Blob Storage. It is the only
// package of the store that links a cloud's SDK.
//
// It is built on gocloud.dev/blob, but trusts neither its error codes, which report a missing bucket or a denied
// request as a missing key, nor the SDKs' retries, which would report our own object as another writer's. Every request
// therefore goes through Bucket.do, and every error through explain. docs/design/store.md#requests-to-the-bucket gives
// the reasons.
package bucket

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"gocloud.dev/blob"
	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Options configure a Bucket. The zero value uses the cloud's default credentials.
type Options struct {
	// CredentialsDir is a mounted Secret. If it is set, no other credentials are used. Its keys are AWS_ACCESS_KEY_ID,
	// AWS_SECRET_ACCESS_KEY and optionally AWS_SESSION_TOKEN; or GOOGLE_APPLICATION_CREDENTIALS, which holds the JSON of a
	// service account or an external account; or one of AZURE_STORAGE_KEY and AZURE_STORAGE_SAS_TOKEN.
	CredentialsDir string
	// CAFile has certificates in PEM, which are trusted besides the system's.
	CAFile string
	// TempDir is where large files wait for their upload. The default is os.TempDir.
	TempDir string
	// Log gets a warning for each upload that cannot use TempDir. The default is slog.Default.
	Log *slog.Logger
	// Remedies appear in errors. The default names the chart's values.
	Remedies Remedies
	// StallTimeout ends a request that has neither sent nor received a byte for this long. The default is 15 s.
	StallTimeout time.Duration
	// Backoff is the longest wait before the first retry, and doubles with each. The default is 50 ms.
	Backoff time.Duration
}

const (
	// tempDir contains the probe's files. No namespace has such a name, and List leaves it out.
	tempDir = ".node-mounts-tmp"
	// pageSize is the most entries that S3 returns at once.
	pageSize = 1000
	// cleanupTimeout limits the deletion of temporary files.
	cleanupTimeout = 10 * time.Second
)

// Bucket implements storage.Storage. Its errors may be shown to tenants: they quote no credential, URL or account.
type Bucket struct {
	url          storeurl.URL
	options      Options
	largeUploads *semaphore.Weighted

	mu      sync.Mutex // guards current
	current *client    // nil before the first call
}

var (
	_ storage.Storage  = (*Bucket)(nil)
	_ storage.Streamer = (*Bucket)(nil)
)

// Open returns the storage at a URL. It sends no request. Each call reads the credentials and the CA again, so they may
// appear and change later.
func Open(_ context.Context, url storeurl.URL, options Options) (*Bucket, error) {
	if _, err := storeurl.Parse(url.String()); err != nil {
		return nil, err
	}
	options.Log = cmp.Or(options.Log, slog.Default())
	options.Remedies = cmp.Or(options.Remedies, chartRemedies())
	options.StallTimeout = cmp.Or(options.StallTimeout, 15*time.Second)
	options.Backoff = cmp.Or(options.Backoff, defaultBackoff)
	return &Bucket{url: url, options: options, largeUploads: semaphore.NewWeighted(maxLargeUploads)}, nil
}

// Close closes the idle connections.
func (b *Bucket) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.current != nil {
		b.current.transport.CloseIdleConnections()
	}
	return nil
}

// isValidName refuses what could leave the prefix, and what a driver of gocloud.dev/blob or a cloud would change.
func isValidName(name string) bool {
	isEscaped := strings.ContainsAny(name, `\"#%?`) || strings.ContainsFunc(name, unicode.IsControl) || strings.Contains(name, "__0x")
	hasFinalDot := strings.Contains(name+"/", "./")
	return fs.ValidPath(name) && !isEscaped && !hasFinalDot
}

// key returns the key of a file.
func (b *Bucket) key(name string) (string, error) {
	if !isValidName(name) {
		return "", &fs.PathError{Op: "naming the object", Path: name, Err: fs.ErrInvalid}
	}
	return path.Join(b.url.Prefix, name), nil
}

// keyPrefix returns what the keys in a directory start with.
func (b *Bucket) keyPrefix(dir string) (string, error) {
	if dir == "." {
		return strings.TrimPrefix(b.url.Prefix+"/", "/"), nil
	}
	key, err := b.key(dir)
	return key + "/", err
}

// describe adds what was being done to an error, if there is one.
func describe(doing, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: doing, Path: name, Err: err}
}

// ReadAt implements storage.Storage.
func (b *Bucket) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	return b.Stream(ctx, storage.Range{Name: name, Offset: offset, Length: len(p)}, func(content io.Reader, size int) error {
		_, err := io.ReadFull(content, p[:size])
		return err
	})
}

// Stream implements storage.Streamer. A retry starts from the beginning, so the result is never made of two objects.
func (b *Bucket) Stream(ctx context.Context, r storage.Range, consume storage.Consumer) (int, error) {
	key, err := b.key(r.Name)
	if err != nil {
		return 0, err
	}
	if r.Offset < 0 {
		return 0, describe("reading", r.Name, fs.ErrInvalid)
	}
	var n int
	err = b.do(ctx, func(c *client) (err error) {
		n, err = readRange(ctx, c.bucket, key, r, consume)
		return err
	})
	switch {
	case err != nil && kindOf(err) != pastEnd:
		return 0, describe("reading", r.Name, b.confirmMissing(ctx, key, err))
	case n < r.Length:
		return n, io.EOF
	}
	return n, nil
}

// readRange returns less than the range's length only if the object ends there.
func readRange(ctx context.Context, bucket *blob.Bucket, key string, r storage.Range, consume storage.Consumer) (int, error) {
	// HTTP has no empty range, but the caller still learns whether the file exists.
	reader, err := bucket.NewRangeReader(ctx, key, r.Offset, int64(max(r.Length, 1)), nil)
	if err != nil {
		return 0, err
	}
	defer func() { _ = reader.Close() }()
	remaining := max(reader.Size()-r.Offset, 0)
	size := int(min(remaining, int64(r.Length)))
	return size, consume(reader, size)
}

// confirmMissing returns fs.ErrNotExist if err means that the key does not exist, and another error otherwise. A 404
// that does not say what is missing can be about the bucket, or come from a proxy, so a listing decides.
func (b *Bucket) confirmMissing(ctx context.Context, key string, err error) error {
	if kindOf(err) == missingKey {
		return fs.ErrNotExist
	}
	if kindOf(err) != notFound {
		return err
	}
	objects, _, listErr := b.listPage(ctx, blob.ListOptions{Prefix: key, Delimiter: "/"}, blob.FirstPageToken)
	if listErr != nil {
		return listErr
	}
	if slices.ContainsFunc(objects, func(o *blob.ListObject) bool { return o.Key == key }) {
		return errors.New("the store's bucket lists this object, but did not find it: try again")
	}
	return fs.ErrNotExist
}

func (b *Bucket) listPage(ctx context.Context, query blob.ListOptions, token []byte) (objects []*blob.ListObject, next []byte, _ error) {
	err := b.do(ctx, func(c *client) (err error) {
		objects, next, err = c.bucket.ListPage(ctx, token, pageSize, &query)
		return err
	})
	return objects, next, err
}

// List implements storage.Storage.
func (b *Bucket) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	return b.list(ctx, dir, blob.ListOptions{Delimiter: "/"})
}

// ListPrefix implements storage.Storage.
func (b *Bucket) ListPrefix(ctx context.Context, dir, prefix string) ([]storage.Entry, error) {
	canStartName := isValidName(prefix+"a") && !strings.Contains(prefix, "/")
	if !canStartName {
		return nil, nil
	}
	return b.list(ctx, dir, blob.ListOptions{Prefix: prefix, Delimiter: "/"})
}

// ListAll implements storage.Storage.
func (b *Bucket) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	return b.list(ctx, dir, blob.ListOptions{})
}

// list leaves out directory markers, keys that no file can have, and tempDir unless that is dir. The prefix of query is
// relative to dir.
func (b *Bucket) list(ctx context.Context, dir string, query blob.ListOptions) (entries []storage.Entry, err error) {
	dirPrefix, err := b.keyPrefix(dir)
	if err != nil {
		return nil, err
	}
	query.Prefix = dirPrefix + query.Prefix
	for token := blob.FirstPageToken; len(token) > 0; {
		var objects []*blob.ListObject
		objects, token, err = b.listPage(ctx, query, token)
		if err != nil {
			return nil, describe("listing", dir, err)
		}
		for _, object := range objects {
			name := strings.TrimPrefix(object.Key, dirPrefix)
			if object.IsDir {
				name = strings.TrimSuffix(name, "/")
			}
			isTemporary := dir == "." && strings.HasPrefix(name+"/", tempDir+"/")
			if isValidName(name) && !isTemporary {
				entries = append(entries, storage.Entry{Name: name, IsDir: object.IsDir, Size: object.Size, ModTime: object.ModTime})
			}
		}
	}
	return sortEntries(entries), nil
}

// sortEntries sorts by name, since a bucket sorts a directory with its slash. It drops repeated entries, and the empty
// objects with which Azure's hierarchical namespace and some programs mark a directory under its own name.
func sortEntries(entries []storage.Entry) []storage.Entry {
	dirs := map[string]bool{}
	for _, entry := range entries {
		dirs[path.Dir(entry.Name)] = true
		if entry.IsDir {
			dirs[entry.Name] = true
		}
	}
	entries = slices.DeleteFunc(entries, func(e storage.Entry) bool { return !e.IsDir && e.Size == 0 && dirs[e.Name] })
	slices.SortStableFunc(entries, func(a, b storage.Entry) int { return strings.Compare(a.Name, b.Name) })
	return slices.CompactFunc(entries, func(a, b storage.Entry) bool { return a.Name == b.Name && a.IsDir == b.IsDir })
}

// Copy implements storage.Storage. The server copies the bytes, and replaces the target if that exists.
func (b *Bucket) Copy(ctx context.Context, from, to string) error {
	fromKey, err := b.key(from)
	if err != nil {
		return err
	}
	toKey, err := b.key(to)
	if err != nil {
		return err
	}
	err = b.do(ctx, func(c *client) error { return c.cloud.copy(withLongWait(ctx), fromKey, toKey) })
	return describe("copying", from, b.confirmMissing(ctx, fromKey, err))
}

// Delete implements storage.Storage.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	if name == "." {
		return nil
	}
	key, err := b.key(name)
	if err != nil {
		return err
	}
	err = b.do(ctx, func(c *client) error { return c.cloud.delete(ctx, key) })
	err = b.confirmMissing(ctx, key, err)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return describe("deleting", name, err)
}

// deleteTemporary deletes the files of a spool or a probe, also after ctx has ended. It ignores errors, because a
// remaining file does no harm.
func (b *Bucket) deleteTemporary(ctx context.Context, names ...string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = storage.ForEach(names, func(name string) error { return b.Delete(ctx, name) })
}
