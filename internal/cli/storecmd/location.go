package storecmd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// Bucket is a store in a bucket.
type Bucket interface {
	storage.Storage
	// Probe writes to the bucket, to see that only one of two writers can create a file. Errors: storage.ErrCannotFence.
	Probe(ctx context.Context) error
	Close() error
}

// BucketOpener opens a store with the user's cloud credentials. It is a parameter so that only the released binary links
// the clouds' SDKs.
type BucketOpener func(context.Context, storeurl.URL) (Bucket, error)

const bucketHint = "check the URL, and that the cloud's own tools can list the bucket from here: this command uses their credentials"

// mistypedURL matches an argument such as s3:/bucket, which would otherwise be created as a directory.
var mistypedURL = regexp.MustCompile(`\A(?i:s3|gs|azblob):`)

func isURL(argument string) bool {
	return storeurl.IsURL(argument) || mistypedURL.MatchString(argument)
}

// location is an argument STORE or TARGET: a directory, or else a bucket.
type location struct {
	dir    string
	url    storeurl.URL
	bucket Bucket // nil for a directory
}

// locate makes no request. The caller closes the result.
func (open BucketOpener) locate(ctx context.Context, argument string) (location, error) {
	if !isURL(argument) {
		return location{dir: argument}, nil
	}
	url, err := storeurl.Parse(usertext.Value(argument))
	if err != nil {
		return location{}, cmdline.Usage(err, "pass the URL as in the Helm value store.url; this command takes the credentials from its environment")
	}
	if open == nil {
		return location{}, errors.New("this program was built without support for buckets")
	}
	bucket, err := open(ctx, url)
	if err != nil {
		return location{}, cmdline.WithHint(fmt.Errorf("open %s: %w", url.Location(), err), bucketHint)
	}
	return location{url: url, bucket: bucket}, nil
}

func (l location) close() {
	if l.isBucket() {
		_ = l.bucket.Close() // every write has been confirmed or has failed
	}
}

func (l location) isBucket() bool { return l.bucket != nil }

func (l location) String() string {
	if l.isBucket() {
		return l.url.Location()
	}
	return l.dir
}

// join returns the argument that names a subdirectory.
func (l location) join(name string) string {
	if !l.isBucket() {
		return filepath.Join(l.dir, name)
	}
	url := l.url
	url.Prefix = path.Join(url.Prefix, name)
	return url.String()
}

func (l location) storage() storage.Storage {
	if l.isBucket() {
		return l.bucket
	}
	return storage.Local(l.dir)
}

// read returns a read-only view of a store that exists. A storage would take a wrong location for an empty store.
func (l location) read(ctx context.Context) (storage.Storage, error) {
	if err := l.checkNotVolume(ctx); err != nil {
		return nil, err
	}
	if err := l.checkExists(ctx); err != nil {
		return nil, err
	}
	return backup.ReadOnly(meteredStorage{Storage: l.storage(), line: progress.From(ctx)}), nil
}

func (l location) checkExists(ctx context.Context) error {
	if !l.isBucket() {
		if _, err := os.ReadDir(l.dir); err != nil {
			return fmt.Errorf("open the store: %w", err)
		}
		return nil
	}
	// Every prefix exists, so only its content shows whether it is a store.
	hasRecord, err := backup.HasRecord(ctx, l.bucket)
	if err != nil {
		return l.explainUnreadable(err)
	}
	if !hasRecord {
		return cmdline.WithHint(fmt.Errorf("%s has no workspace or snapshot", l), "check the prefix: the keys of a store are PREFIX/NAMESPACE/ID/records/N.json, and the prefix of a backup ends in /YYYY-MM-DD")
	}
	return nil
}

// checkComplete returns an error if the store is a backup that may lack some of the selected directories.
func (l location) checkComplete(ctx context.Context, s selection) error {
	if s.name != "" { // the caller has found it
		return nil
	}
	isIncomplete, err := backup.IsIncomplete(ctx, l.storage(), ".")
	if err != nil || !isIncomplete {
		return err
	}
	return cmdline.CheckFailed(fmt.Errorf("the backup %s is incomplete, so it may lack workspaces and snapshots", l), "restore those from the backup of another day")
}

func (l location) explainUnreadable(err error) error {
	return cmdline.WithHint(fmt.Errorf("read %s: %w", l, err), bucketHint)
}

// checkNotVolume keeps the users' own directories on a shared volume, or on a copy of one, from being taken for
// namespaces.
func (l location) checkNotVolume(ctx context.Context) error {
	if !l.isBucket() {
		if _, err := os.Lstat(filepath.Join(l.dir, storedir.Reserved)); err == nil {
			return cmdline.Usage(fmt.Errorf("%s is a shared volume, not a store", l), "pass "+filepath.Join(l.dir, storedir.Root))
		}
		return nil
	}
	reserved, err := l.bucket.List(ctx, storedir.Reserved)
	if err != nil {
		return l.explainUnreadable(err)
	}
	if len(reserved) > 0 {
		return cmdline.Usage(fmt.Errorf("%s is a copy of a shared volume, not a store", l), "add /"+storedir.Root+" to the prefix")
	}
	return nil
}

// checkOutside returns an error if writing to the local path output would change the store.
func (l location) checkOutside(output string) error {
	if l.isBucket() {
		return nil
	}
	storeInfo, err := os.Stat(l.dir)
	if err != nil {
		return fmt.Errorf("open the store: %w", err)
	}
	name, err := filepath.Abs(output)
	if err != nil {
		return err
	}
	for {
		if resolved, err := filepath.EvalSymlinks(name); err == nil {
			name = resolved
		}
		if info, err := os.Stat(name); err == nil && os.SameFile(info, storeInfo) {
			return cmdline.Usage(fmt.Errorf("%s is inside the store %s", output, l), "")
		}
		if name == filepath.Dir(name) {
			return nil
		}
		name = filepath.Dir(name)
	}
}

// checkBucketsApart returns an error if one of two locations is a bucket that contains the other, or is equal to it.
func checkBucketsApart(ctx context.Context, source, target location) error {
	areBuckets := source.isBucket() && target.isBucket()
	if !areBuckets || !source.url.Overlaps(path.Join(target.url.Bucket, target.url.Prefix)) {
		return nil
	}
	isSame := serverOf(source.url) == serverOf(target.url)
	if !isSame {
		var err error
		if isSame, err = seesWrites(ctx, source, target); err != nil {
			return fmt.Errorf("find out whether %s and %s are in one bucket: %w", source, target, err)
		}
	}
	if isSame {
		return cmdline.Usage(fmt.Errorf("%s overlaps the store %s", target, source), "choose a prefix beside that of the store, or another bucket")
	}
	return nil
}

func serverOf(u storeurl.URL) storeurl.URL {
	return storeurl.URL{Scheme: u.Scheme, Endpoint: u.Endpoint, StorageAccount: u.StorageAccount}
}

// seesWrites reports whether two URLs with overlapping names lead to one bucket. Two servers can have buckets of one name,
// and one server can have two addresses. It creates an empty file through target, and looks for it through source.
func seesWrites(ctx context.Context, source, target location) (bool, error) {
	name := "copy-" + rand.Text()
	written := path.Join(pathFrom(target.url, source.url), name)
	if err := storage.WriteFile(ctx, target.bucket, written, nil); err != nil {
		return false, err
	}
	_, readErr := storage.ReadFile(ctx, source.bucket, path.Join(pathFrom(source.url, target.url), name), 1)
	if err := target.bucket.Delete(ctx, written); err != nil {
		return false, err
	}
	if errors.Is(readErr, fs.ErrNotExist) {
		return false, nil
	}
	return readErr == nil, readErr
}

// pathFrom returns what the prefix of inner adds to that of outer. It is "" if inner is not the longer one.
func pathFrom(outer, inner storeurl.URL) string {
	return strings.TrimPrefix(inner.Prefix[min(len(outer.Prefix), len(inner.Prefix)):], "/")
}
