package snapshots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	crdName = "mountsnapshots.mounts.datalayer.io"
	// collectInterval limits how long a deletion goes unnoticed that causes no event, as in an unserved namespace.
	collectInterval = 10 * time.Minute
)

// collectGarbage removes the directories whose MountSnapshot was deleted, in all namespaces. It touches only those
// that were created under the current CRD: the others belong to another cluster, or to objects in a backup.
//
// The order of the reads is the proof. An object precedes its entry in the index, so the list lacks it only if it was
// deleted. If the CRD is still intact after that, the object was not deleted together with it.
func (r *snapshotReconciler) collectGarbage(ctx context.Context, _ ctrl.Request) (ctrl.Result, error) {
	var entries []fs.DirEntry
	err := r.store.do(ctx, indexDir, func(root *os.Root) (err error) {
		if entries, err = fs.ReadDir(root.FS(), indexDir); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("reading the index on the shared claim: %w", err)
	}
	objects := metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "MountSnapshotList"}}
	if err := r.reader.List(ctx, &objects); err != nil {
		return ctrl.Result{}, fmt.Errorf("listing the MountSnapshots: %w", err)
	}
	crd, err := r.getCRD(ctx)
	if err != nil || crd.DeletionTimestamp != nil {
		return ctrl.Result{}, err
	}
	exists := map[string]bool{}
	for _, o := range objects.Items {
		exists[string(o.UID)] = true
	}
	for _, entry := range entries {
		if id := strings.Split(entry.Name(), "_"); len(id) == 3 && id[0] == string(crd.UID) && !exists[id[2]] {
			err = errors.Join(err, r.collect(ctx, path.Join(indexDir, entry.Name()), id[1], id[2]))
		}
	}
	return resultOf(ctrl.Result{RequeueAfter: collectInterval}, err)
}

// collect removes a snapshot's directory, and then its entry in the index.
func (r *snapshotReconciler) collect(ctx context.Context, entry, namespace, uid string) error {
	dir := snapshotdir.Dir(namespace, uid)
	return r.store.do(ctx, dir, func(root *os.Root) error {
		var s v1alpha1.MountSnapshot
		record, _ := root.ReadFile(entry) // without it, the audit log has only the namespace and the UID
		_ = json.Unmarshal(record, &s)
		s.Namespace, s.UID = namespace, types.UID(uid)
		r.audit(audit.DeleteSnapshot, &s, "", "")
		if err := removeDir(root, dir); err != nil {
			return err
		}
		return root.RemoveAll(entry)
	})
}

func (c cluster) getCRD(ctx context.Context) (*metav1.PartialObjectMetadata, error) {
	crd := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "apiextensions.k8s.io/v1", Kind: "CustomResourceDefinition"}}
	if err := c.reader.Get(ctx, client.ObjectKey{Name: crdName}, crd); err != nil {
		return nil, fmt.Errorf("getting the CRD: %w", err)
	}
	return crd, nil
}
