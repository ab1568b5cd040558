package overlay

import (
	"context"
	"errors"
	"os"
	"path"
	"regexp"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
)

const (
	// claimTimeout limits one call on the claim. A sync is the longest.
	claimTimeout = 2 * time.Minute
	// maxHungCalls limits the threads that can be left blocked on the claim. A canceled call counts until it returns,
	// so one Pod gets only a share.
	maxHungCalls, maxCallsPerPod = 128, 8
)

// storedName matches the file of a complete snapshot, and captures its SHA-256 digest.
var storedName = regexp.MustCompile(`\Asha256-([0-9a-f]{64})\.layer\z`)

// errNotStored means that a snapshot's directory has no complete file.
var errNotStored = errors.New("the snapshot is not stored")

// claimDir returns the directory of a snapshot or workspace of the Pod's namespace. Its calls are abandoned if the
// claim does not respond, or when ctx is canceled.
func (s *Store) claimDir(ctx context.Context, pod plan.Ref, uid string) generations.Dir {
	return generations.Dir{
		OpenRoot: func() (*os.Root, error) {
			claim, err := s.cfg.OpenClaim()
			if err != nil {
				return nil, err
			}
			defer claim.Close()
			dir, err := claim.Open(path.Join(snapshotdir.Root, snapshotdir.Dir(pod.Namespace, uid)))
			if err != nil {
				return nil, err
			}
			defer dir.Close()
			return os.OpenRoot(fdPath(dir))
		},
		Do: func(call func() error) error {
			_, err := deadline.Do(ctx, s.cfg.Threads, claimTimeout, func() (any, error) { return nil, call() }, nil,
				deadline.Key{Name: "snapshots", Limit: maxHungCalls}, deadline.Key{Name: "snapshots/" + pod.UID, Limit: maxCallsPerPod, Shared: true})
			return err
		},
	}
}

// stored describes the file of a complete snapshot.
type stored struct {
	name, digest string // digest is "sha256:HEX"
	size         int64
	base         grant.Base
}

// findStored reads the header of a snapshot's file, and prefers that with the digest: an earlier attempt may have left
// another. Errors: fs.ErrNotExist, errNotStored, layer.ErrDamaged.
func findStored(dir generations.Dir, digest string) (stored, error) {
	names, err := dir.List()
	if err != nil {
		return stored{}, err
	}
	for _, name := range names[max(0, slices.Index(names, snapshotdir.File(digest))):] {
		if match := storedName.FindStringSubmatch(name); match != nil {
			f, closeFile, err := dir.Open(name)
			if err != nil {
				return stored{}, err
			}
			header, err := layer.ReadHeader(f)
			closeFile()
			return stored{name: name, digest: "sha256:" + match[1], size: f.Size, base: header.Base}, err
		}
	}
	return stored{}, errNotStored
}
