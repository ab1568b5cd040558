// Package agent reconciles the mounts of this node's Pods with their grant annotations, and reports
// the result in their ready annotations (the status).
//
// One Reconcile takes these steps, in this order:
//
//  1. Release a finished or deleted Pod. A terminating Pod keeps its mounts until its processes have
//     exited (release.go), and its workspaces are saved (workspaces.go).
//  2. Unmount what is no longer desired, before any limit or error can end the reconcile (revoke.go),
//     and delete the copies that a writer has discarded (copies.go, retain.go).
//  3. Check the Pod's spec and the limits (apply.go).
//  4. Create and publish the Pod's tree (tree.go, and package tree).
//  5. Have a delivery.Mounter create each missing mount (jobs.go), and attach it (attach.go).
//  6. Verify that the containers see the mounts (verify.go).
//  7. Write the status (status.go), unless a mount is still pending (pending.go).
//  8. Start the requested saves and report on them (saves.go).
//  9. Release the holders that the Pod no longer uses (retain.go).
//
// The status file in the tree, which containers wait on, is updated along the way (status_file.go).
//
// mount_state.go defines the phases of a mount and all transitions between them. Resync finds the
// changes that cause no event (resync.go).
//
// The package reaches Kubernetes only through API, and storage only through delivery.Mounter and
// workspace.Manager.
package agent

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"sync/atomic"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/tree"
)

// Agent manages the mounts of one node. Create it with New, call Start, and then call Run once and
// Reconcile for every Pod that changes.
//
// Lock order: podState.mu first, then either podRegistry.mu or nodeState.mu.
type Agent struct {
	cfg   *Config
	trees *tree.Node
	node  *nodeState
	pods  *podRegistry
	jobs  *jobRunner
	stop  context.CancelFunc // cancels jobs.lifetime
	// workspaceManager is set by Start. It stays nil in a process that does not manage the node's copies.
	workspaceManager *workspace.Manager
	// reconciles counts the completed reconciles of all Pods.
	reconciles atomic.Int64
}

// New opens the agent's directories. ctx is the agent's lifetime. New returns journal.ErrLocked if
// another agent runs on the node. A node that cannot mount is not an error: Start detects that, and
// the agent reports it in the status of each Pod.
func New(ctx context.Context, cfg Config) (*Agent, error) {
	cfg.AuditLog = cmp.Or(cfg.AuditLog, cfg.Log)
	cfg.StorageTimeout = cmp.Or(cfg.StorageTimeout, DefaultStorageTimeout)
	if cfg.Events == nil {
		cfg.Events = NoEvents{}
	}
	if cfg.Journal == nil {
		store, err := journal.Open(cfg.journalDir())
		if err != nil {
			return nil, err
		}
		cfg.Journal = store
	}
	dir, err := tree.OpenDir(filepath.Join(cfg.Root, "pods"))
	if err != nil {
		cfg.Journal.Close()
		return nil, fmt.Errorf("opening the directory of the Pods' trees: %w", err)
	}
	trees := &tree.Node{
		Dir: dir, Kubelet: cfg.Kubelet, VolumeName: cfg.Policy.VolumeName,
		Table: cfg.Table, Budget: cfg.Budget, StorageTimeout: cfg.StorageTimeout, Log: cfg.Log,
	}
	lifetime, stop := context.WithCancel(ctx)
	return &Agent{
		cfg:   &cfg,
		trees: trees,
		node:  &nodeState{cfg: &cfg},
		pods:  &podRegistry{bootID: cfg.BootID, trees: trees, metrics: cfg.Metrics, byUID: map[string]*podState{}},
		jobs:  &jobRunner{cfg: &cfg, lifetime: lifetime},
		stop:  stop,
	}, nil
}

// Close cancels all jobs and closes the agent's directories. It leaves every mount in place.
func (a *Agent) Close() {
	a.stop()
	a.jobs.running.Wait()
	for _, s := range a.pods.all() {
		if s.mu.TryLock() {
			s.tree.StopKeepingBusy()
			s.mu.Unlock()
		}
	}
	a.cfg.Mounters.Close()
	a.trees.Dir.Close()
	a.cfg.Journal.Close()
}
