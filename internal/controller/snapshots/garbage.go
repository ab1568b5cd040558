package snapshots

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// collectInterval limits how long a deletion goes unnoticed that causes no event, as in an unserved namespace.
const collectInterval = 10 * time.Minute

// collectGarbage removes from the store what no object needs any more.
func (r *shared) collectGarbage(ctx context.Context, _ ctrl.Request) (ctrl.Result, error) {
	directoriesErr := r.collectDirectories(ctx)
	inquiriesErr := r.collectInquiries(ctx)
	return resultOf(ctrl.Result{RequeueAfter: collectInterval}, errors.Join(directoriesErr, inquiriesErr))
}

// collectDirectories removes the directories whose object was deleted, in all namespaces. It touches only those
// that were created under the current CRDs: the others belong to another cluster, or to objects in a backup.
//
// The order of the reads proves a deletion. An object precedes its entry in the index, so a later list lacks it only if
// it was deleted. If the CRD is still intact after that, the object was not deleted together with it.
func (r *shared) collectDirectories(ctx context.Context) error {
	var entries []indexEntry
	err := r.store.do(ctx, indexDir, func(root *os.Root) (err error) {
		entries, err = readIndex(root)
		return err
	})
	if err != nil {
		return fmt.Errorf("reading the index on the shared volume: %w", err)
	}
	cached := r.cachedUIDs(ctx)
	entries = slices.DeleteFunc(entries, func(e indexEntry) bool { return cached[e.uid] })
	if len(entries) == 0 {
		return nil // so an idle cluster gets no request
	}
	exists, err := r.listUIDs(ctx)
	if err != nil {
		return err
	}
	crds, err := r.getCRDs(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, entry := range entries {
		if crds.has(entry.crd) && !exists[entry.uid] {
			errs = append(errs, r.collect(ctx, entry, crds))
		}
	}
	return errors.Join(errs...)
}

// cachedUIDs returns the UIDs of the snapshots and workspaces in the cache. A deletion that it does not show yet will
// cause another collection.
func (c cluster) cachedUIDs(ctx context.Context) map[string]bool {
	var snapshots v1alpha1.MountSnapshotList
	var workspaces v1alpha1.WorkspaceList
	// What is missing after an error is looked up in the API server.
	_ = c.cache.List(ctx, &snapshots, client.UnsafeDisableDeepCopy)
	_ = c.cache.List(ctx, &workspaces, client.UnsafeDisableDeepCopy)
	uids := map[string]bool{}
	for i := range snapshots.Items {
		uids[string(snapshots.Items[i].UID)] = true
	}
	for i := range workspaces.Items {
		uids[string(workspaces.Items[i].UID)] = true
	}
	return uids
}

// listUIDs returns the UIDs of the snapshots and workspaces of all namespaces, from the API server.
func (c cluster) listUIDs(ctx context.Context) (map[string]bool, error) {
	uids := map[string]bool{}
	for _, kind := range []string{"MountSnapshotList", "WorkspaceList"} {
		next := ""
		for {
			page := metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: kind}}
			if err := c.reader.List(ctx, &page, client.Limit(informers.PageSize), client.Continue(next)); err != nil {
				return nil, fmt.Errorf("reading the %s: %w", kind, err)
			}
			for _, o := range page.Items {
				uids[string(o.UID)] = true
			}
			next = page.Continue
			if next == "" {
				break
			}
		}
	}
	return uids, nil
}

// collect removes a directory, and then its entry in the index.
func (r *shared) collect(ctx context.Context, entry indexEntry, crds crdUIDs) error {
	err := r.store.do(ctx, entry.dir(), func(root *os.Root) error {
		record := audit.Record{Namespace: entry.namespace}
		text, _ := root.ReadFile(entry.path()) // without it, the audit log has only the namespace
		_ = json.Unmarshal(text, &record)
		record.Action = audit.DeleteSnapshot
		if entry.crd == crds.workspaces {
			record.Action = audit.DeleteWorkspace
			if err := leaveTombstone(root, entry); err != nil {
				return fmt.Errorf("writing the tombstone: %w", err)
			}
		}
		audit.Log(r.auditLog, record)
		if err := removeDir(root, entry.dir()); err != nil {
			return err
		}
		return root.RemoveAll(entry.path())
	})
	if err != nil {
		return fmt.Errorf("removing the directory %s: %w", entry.dir(), err)
	}
	return nil
}

// leaveTombstone proves the deletion of a workspace, if a node may still have changes to it. Without that proof, the
// node would keep them for ever.
func leaveTombstone(root *os.Root, entry indexEntry) error {
	files := generations.Dir{OpenRoot: func() (*os.Root, error) { return root.OpenRoot(entry.dir()) }}
	head, err := generations.Store{Files: files}.Head()
	nodeMayHaveChanges := err != nil || head.IsOpen() || len(head.Takeovers) > 0
	if !nodeMayHaveChanges {
		return nil
	}
	return writeFile(root, storedir.Tombstone(entry.namespace, entry.uid), nil)
}

// crdUIDs identify this cluster's directories.
type crdUIDs struct{ snapshots, workspaces string }

func (c crdUIDs) has(uid string) bool { return uid == c.snapshots || uid == c.workspaces }

// getCRDs fails if one of them is being deleted.
func (c cluster) getCRDs(ctx context.Context) (crdUIDs, error) {
	snapshots, err := c.getCRD(ctx, "mountsnapshots")
	if err != nil {
		return crdUIDs{}, err
	}
	workspaces, err := c.getCRD(ctx, "workspaces")
	if err != nil {
		return crdUIDs{}, err
	}
	return crdUIDs{snapshots: snapshots, workspaces: workspaces}, nil
}

func (c cluster) getCRD(ctx context.Context, resource string) (uid string, err error) {
	crd := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "apiextensions.k8s.io/v1", Kind: "CustomResourceDefinition"}}
	if err := c.reader.Get(ctx, client.ObjectKey{Name: resource + "." + v1alpha1.GroupVersion.Group}, crd); err != nil {
		return "", fmt.Errorf("getting the CRD: %w", err)
	}
	if crd.DeletionTimestamp != nil {
		return "", fmt.Errorf("the CRD %s is being deleted", crd.Name)
	}
	return string(crd.UID), nil
}
