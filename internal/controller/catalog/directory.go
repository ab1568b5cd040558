package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// State is what a directory's records show about it.
type State int

// The states of a directory.
const (
	Absent     State = iota // there is no record
	Unreadable              // the head is damaged or in a newer format, so the directory may contain anything
	Empty                   // no files are stored, and no node keeps any for it
	Filled                  // files are stored, or a node may still store some
	Purged                  // the head is a tombstone
)

// Directory is a directory of the store, as it was when it was read.
type Directory struct {
	Namespace, ID string
	State         State
	// Head is the newest record. In the state Unreadable, only its Object and Pins are set, from an older record.
	Head records.Record
	// Err is the cause of the state Unreadable.
	Err error
	// Bytes is what the directory counts against limits.stored, which is as much as its object did.
	Bytes int64
}

// BelongsTo reports whether the head names this very object.
func (d Directory) BelongsTo(o metav1.Object) bool { return d.Head.Object.UID == string(o.GetUID()) }

// Owner returns the user and the policy of the directory's object.
func (d Directory) Owner() v1alpha1.RetainedOwner {
	stored := d.Head.Object
	return v1alpha1.RetainedOwner{User: stored.Owner, Author: stored.OwnerIsAuthor, Policy: stored.Policy}
}

// IsDisposable reports whether the directory is to be purged as soon as its object and its forks are gone.
func (d Directory) IsDisposable(now time.Time) bool {
	expiresAt := d.Head.Object.ExpiresAt
	hasExpired := !expiresAt.IsZero() && !now.Before(expiresAt)
	return d.State == Empty || d.IsDiscarded() || hasExpired
}

// IsDiscarded reports whether the directory is that of a temporary workspace that was deleted. Nothing adopts it.
func (d Directory) IsDiscarded() bool { return d.Head.Object.Temporary && d.Head.IsDeleted() }

// HasForks reports whether forks need the directory, so that it must not be purged.
func (d Directory) HasForks() bool { return len(d.Head.Forks()) > 0 }

// ListAll returns the IDs in a namespace, or the namespaces in ".". Its cost grows with their number, so no user may wait
// for it.
func (c *Catalog) ListAll(ctx context.Context, dir string) ([]string, error) {
	entries, err := c.Store.StorageFor(dir).List(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("listing the directories of the store: %w", err)
	}
	return directoryNames(entries), nil
}

// ListByPrefix returns the IDs in a namespace that start with an [IDPrefix].
func (c *Catalog) ListByPrefix(ctx context.Context, namespace, prefix string) ([]string, error) {
	// The calls that concern one directory are limited, and this one must not queue behind a sweep of the namespace.
	entries, err := c.Store.StorageFor(storedir.Dir(namespace, prefix)).ListPrefix(ctx, namespace, prefix)
	if err != nil {
		return nil, fmt.Errorf("listing the directories of one name: %w", err)
	}
	return directoryNames(entries), nil
}

func directoryNames(entries []storage.Entry) (names []string) {
	for _, entry := range entries {
		if entry.IsDir {
			names = append(names, entry.Name)
		}
	}
	return names
}

// Read reads a directory, which need not exist. Only a failure of the storage is an error.
func (c *Catalog) Read(ctx context.Context, namespace, id string) (Directory, error) {
	dir := Directory{Namespace: namespace, ID: id}
	var err error
	if dir.Head, err = c.Series(namespace, id).Head(ctx); err == nil {
		err = c.describe(ctx, &dir)
	} else {
		err = c.describeWithoutHead(ctx, &dir, err)
	}
	if err != nil {
		return Directory{}, fmt.Errorf("reading the directory %s/%s: %w", namespace, id, err)
	}
	return dir, nil
}

// describe sets the state and the size of a directory from its head.
func (c *Catalog) describe(ctx context.Context, dir *Directory) error {
	head := dir.Head
	if head.Purged {
		dir.State = Purged
		return nil
	}
	isFilled := head.Newest().Exists()
	dir.Bytes = pack.TotalSize(head.AllPacks())
	if head.Object.Kind != records.KindSnapshot {
		recovered, err := ListRecovered(ctx, c.Series(dir.Namespace, dir.ID))
		if err != nil {
			return err
		}
		w := v1alpha1.Workspace{Status: v1alpha1.WorkspaceStatus{
			Size: resource.NewQuantity(head.Object.Size, resource.BinarySI), HistoryBytes: HistoryBytes(head), Recovered: recovered,
			BaseBytes: GitBaseBytes(head, c.GitCheckoutSize), Snapshot: v1alpha1.BaseSnapshot{Bytes: pack.TotalSize(head.Snapshot.Packs)},
		}}
		dir.Bytes = w.StoredBytes()
		storesBase := head.Snapshot.Exists() || head.Git.Exists()
		isFilled = isFilled || storesBase || len(recovered) > 0 || head.NodeMayHaveChanges()
	}
	dir.State = Empty
	if isFilled {
		dir.State = Filled
	}
	return nil
}

// describeWithoutHead sets the state of a directory whose head could not be read.
func (c *Catalog) describeWithoutHead(ctx context.Context, dir *Directory, headErr error) error {
	series := c.Series(dir.Namespace, dir.ID)
	switch {
	case errors.Is(headErr, fs.ErrNotExist):
		// A node that finds the records gone saves its changes as recovered ones.
		writers, err := series.RecoveredWriters(ctx)
		if len(writers) == 0 {
			return err
		}
	case IsUnreadable(headErr):
		older, err := series.NewestReadable(ctx)
		if err != nil && !IsUnreadable(err) {
			return err
		}
		dir.Head.Object, dir.Head.Pins = older.Object, older.Pins
	default:
		return headErr
	}
	dir.State, dir.Err = Unreadable, headErr
	return nil
}

// ListRecovered describes the changes that superseded writers have stored in a workspace's directory.
func ListRecovered(ctx context.Context, series records.Series) ([]v1alpha1.RecoveredChanges, error) {
	writers, err := series.RecoveredWriters(ctx)
	if err != nil {
		return nil, err
	}
	var all []v1alpha1.RecoveredChanges
	for _, writer := range writers {
		head, err := series.Recovered(writer).Head(ctx)
		switch {
		case IsUnreadable(err), head.Newest().Exists(): // a snapshot of damaged changes reports the damage
			all = append(all, v1alpha1.RecoveredChanges{Writer: writer, PodName: head.Writer.Pod, Bytes: pack.TotalSize(head.AllPacks())})
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return all, nil
}

// ReadHead returns the newest record of an existing Workspace. If that is lost, the error is a problem with the reason
// WorkspaceRefused. Other errors are those of [StoreProblem].
func ReadHead(ctx context.Context, series records.Series) (records.Record, error) {
	head, err := series.Head(ctx)
	if err == nil && head.Purged {
		err = records.ErrPurged
	}
	if IsLost(err) {
		return records.Record{}, access.Problemf(v1alpha1.ReasonWorkspaceRefused, "%v: restore the workspace's directory %s in the store from a backup; or get what is intact with `node-mounts store extract`, and then purge it with `node-mounts delete`", err, series.Dir)
	}
	return head, StoreProblem("reading the workspace", err)
}
