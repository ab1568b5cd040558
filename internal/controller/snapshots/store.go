package snapshots

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
)

const (
	// claimTimeout limits the creation or removal of one directory.
	claimTimeout = 20 * time.Second
	// maxClaimCalls is the number of threads that a hung claim can block.
	maxClaimCalls = 8

	// dirMode keeps the snapshots from other Pods that mount the claim.
	dirMode = 0o700
	// indexDir has a file "CRD-UID_NAMESPACE_UID" for each snapshot's directory, with the object for the audit log.
	indexDir = ".index"
)

// store creates and removes the directories of snapshots on the shared claim.
type store struct {
	root    string
	timeout time.Duration
	budget  deadline.Budget
}

// create creates a snapshot's entry in the index, and then its directory, both durably.
func (st *store) create(ctx context.Context, crd types.UID, s *v1alpha1.MountSnapshot) error {
	dir, entry := snapshotdir.Dir(s.Namespace, string(s.UID)), fmt.Sprintf("%s/%s_%s_%s", indexDir, crd, s.Namespace, s.UID)
	record, _ := json.Marshal(v1alpha1.MountSnapshot{ObjectMeta: metav1.ObjectMeta{Name: s.Name}, Spec: s.Spec, Status: s.Status}) // cannot fail
	return st.do(ctx, dir, func(root *os.Root) error {
		// kubelet creates a subPath with the mode of the volume. Some SMB mounts have no modes.
		if err := root.Chmod(".", dirMode); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
		if err := cmp.Or(root.MkdirAll(indexDir, dirMode), root.WriteFile(entry, record, 0o600), syncDir(root, indexDir)); err != nil {
			return err
		}
		return cmp.Or(root.MkdirAll(dir, dirMode), syncDir(root, path.Dir(dir)), syncDir(root, "."))
	})
}

// do calls change with a timeout. While a call for dir runs or is blocked, no other starts: a late mkdir would
// otherwise undo a removal.
func (st *store) do(ctx context.Context, dir string, change func(*os.Root) error) error {
	_, err := deadline.Do(ctx, &st.budget, st.timeout, func() (struct{}, error) {
		root, err := os.OpenRoot(st.root)
		if err != nil {
			return struct{}{}, err
		}
		defer root.Close()
		return struct{}{}, change(root)
	}, nil, deadline.Key{Name: dir, Limit: 1, Shared: true}, deadline.Key{Name: "claim", Limit: maxClaimCalls, Shared: true})
	return err
}

// removeDir removes a snapshot's directory durably, if it exists.
func removeDir(root *os.Root, dir string) error {
	if err := root.RemoveAll(dir); err != nil {
		return err
	}
	if err := syncDir(root, path.Dir(dir)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func syncDir(root *os.Root, name string) error {
	dir, err := root.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	// fsync(2) returns EINVAL on filesystems that cannot sync a directory.
	if err := dir.Sync(); !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}

func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
