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
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// collectInterval limits how long a deletion goes unnoticed that causes no event, as in an unserved namespace.
const collectInterval = 10 * time.Minute

// collectGarbage removes the directories whose object was deleted, in all namespaces. It touches only those
// that were created under the current CRDs: the others belong to another cluster, or to objects in a backup.
//
// The order of the reads is the proof. An object precedes its entry in the index, so the list lacks it only if it was
// deleted. If the CRD is still intact after that, the object was not deleted together with it.
func (r *shared) collectGarbage(ctx context.Context, _ ctrl.Request) (ctrl.Result, error) {
	var entries []fs.DirEntry
	err := r.store.do(ctx, indexDir, func(root *os.Root) (err error) {
		if entries, err = fs.ReadDir(root.FS(), indexDir); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("reading the index on the shared volume: %w", err)
	}
	exists := map[string]bool{}
	for _, kind := range []string{"MountSnapshotList", "WorkspaceList"} {
		for next, more := "", true; more; more = next != "" {
			page := metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: kind}}
			if err := r.reader.List(ctx, &page, client.Limit(informers.PageSize), client.Continue(next)); err != nil {
				return ctrl.Result{}, fmt.Errorf("reading the %s: %w", kind, err)
			}
			for _, o := range page.Items {
				exists[string(o.UID)] = true
			}
			next = page.Continue
		}
	}
	crds, err := r.getCRDs(ctx)
	if err != nil {
		return ctrl.Result{}, err
	}
	for _, entry := range entries {
		if id := strings.Split(entry.Name(), "_"); len(id) == 4 && crds.has(id[0]) && !exists[id[2]] {
			err = errors.Join(err, r.collect(ctx, path.Join(indexDir, entry.Name()), id[1], id[2], id[0] == crds.workspaces))
		}
	}
	return resultOf(ctrl.Result{RequeueAfter: collectInterval}, err)
}

// collect removes a directory, and then its entry in the index.
func (r *shared) collect(ctx context.Context, entry, namespace, uid string, isWorkspace bool) error {
	dir := snapshotdir.Dir(namespace, uid)
	return r.store.do(ctx, dir, func(root *os.Root) error {
		record := audit.Record{Namespace: namespace}
		text, _ := root.ReadFile(entry) // without it, the audit log has only the namespace
		_ = json.Unmarshal(text, &record)
		record.Action = audit.DeleteSnapshot
		if isWorkspace {
			record.Action = audit.DeleteWorkspace
			head, err := generations.Store{Files: generations.Dir{OpenRoot: func() (*os.Root, error) { return root.OpenRoot(dir) }}}.Head()
			if err != nil || head.IsOpen() || len(head.Takeovers) > 0 { // a node may still have changes
				if err := cmp.Or(root.MkdirAll(namespace, dirMode), root.WriteFile(snapshotdir.Tombstone(namespace, uid), nil, 0o600), syncDir(root, namespace)); err != nil {
					return err
				}
			}
		}
		audit.Log(r.auditLog, record)
		if err := removeDir(root, dir); err != nil {
			return err
		}
		return root.RemoveAll(entry)
	})
}

// crdUIDs identify this cluster's directories.
type crdUIDs struct{ snapshots, workspaces string }

func (c crdUIDs) has(uid string) bool { return uid == c.snapshots || uid == c.workspaces }

// getCRDs fails if one of them is being deleted.
func (c cluster) getCRDs(ctx context.Context) (uids crdUIDs, err error) {
	for resource, uid := range map[string]*string{"mountsnapshots": &uids.snapshots, "workspaces": &uids.workspaces} {
		crd := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "apiextensions.k8s.io/v1", Kind: "CustomResourceDefinition"}}
		if err := c.reader.Get(ctx, client.ObjectKey{Name: resource + "." + v1alpha1.GroupVersion.Group}, crd); err != nil {
			return uids, fmt.Errorf("getting the CRD: %w", err)
		}
		if crd.DeletionTimestamp != nil {
			return uids, fmt.Errorf("the CRD %s is being deleted", crd.Name)
		}
		*uid = string(crd.UID)
	}
	return uids, nil
}
