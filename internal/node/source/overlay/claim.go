package overlay

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"regexp"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

const (
	// claimTimeout limits one call on the claim. A sync is the longest.
	claimTimeout = 2 * time.Minute
	// chunkSize is the size of reads and writes on the claim.
	chunkSize = 1 << 20
	// maxHungCalls limits the threads that snapshots can leave blocked on the claim.
	maxHungCalls = 8
)

// storedName matches the file of a complete snapshot, and captures its SHA-256 digest.
var storedName = regexp.MustCompile(`\Asha256-([0-9a-f]{64})\.tar\z`)

// errNotStored means that a snapshot's directory has no complete file.
var errNotStored = errors.New("the snapshot is not stored")

// onClaim runs a call that accesses the claim, and abandons it if that does not respond.
func onClaim[T any](ctx context.Context, s *Store, call func() (T, error)) (T, error) {
	return deadline.Do(ctx, s.cfg.Threads, claimTimeout, call, nil, deadline.Key{Name: "snapshots", Limit: maxHungCalls})
}

// inSnapshotDir is onClaim for a call in the directory of a snapshot. It returns fs.ErrNotExist if there is none.
func inSnapshotDir[T any](ctx context.Context, s *Store, namespace string, ref grant.SnapshotRef, call func(dir *beneath.Dir) (T, error)) (T, error) {
	return onClaim(ctx, s, func() (none T, err error) {
		claim, err := s.cfg.OpenClaim()
		if err != nil {
			return none, err
		}
		defer claim.Close()
		dir, err := claim.Open(snapshotdir.Root + "/" + snapshotdir.Dir(namespace, ref.UID))
		if err != nil {
			return none, err
		}
		defer dir.Close()
		return call(dir)
	})
}

// claimFile is a file on the claim whose calls have a timeout. An abandoned call keeps using its buffer, so
// that must not be reused after an error.
type claimFile struct {
	ctx   context.Context //nolint:containedctx // io.Reader and io.Writer pass none
	store *Store
	file  *os.File
}

func (f claimFile) Read(p []byte) (int, error) {
	return onClaim(f.ctx, f.store, func() (int, error) { return f.file.Read(p) })
}

func (f claimFile) sync() error {
	_, err := onClaim(f.ctx, f.store, func() (struct{}, error) { return struct{}{}, f.file.Sync() })
	return err
}

// close does not wait, because close(2) can block too.
func (f claimFile) close() { go f.file.Close() }

func openFile(dir *beneath.Dir, name string, flags int) (*os.File, error) {
	return os.OpenFile(fdPath(dir)+"/"+name, flags|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
}

// stored describes the file of a complete snapshot.
type stored struct {
	name, digest string // digest is in hex
	size         int64
	base         grant.Base
}

// findStored reads the header of a snapshot's file. Errors: fs.ErrNotExist, errNotStored, layer.ErrDamaged.
func findStored(dir *beneath.Dir) (stored, error) {
	const maxNames = 100
	names, err := dir.ReadDirNames(maxNames)
	if err != nil && !errors.Is(err, io.EOF) {
		return stored{}, err
	}
	for _, name := range names {
		if match := storedName.FindStringSubmatch(name); match != nil {
			return readStored(dir, stored{name: name, digest: match[1]})
		}
	}
	return stored{}, errNotStored
}

func readStored(dir *beneath.Dir, s stored) (stored, error) {
	f, err := openFile(dir, s.name, os.O_RDONLY)
	if err != nil {
		return s, err
	}
	defer f.Close()
	var info fs.FileInfo
	if info, err = f.Stat(); err != nil {
		return s, err
	}
	s.size = info.Size()
	s.base, err = layer.ReadBase(f)
	return s, err
}
