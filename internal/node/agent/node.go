package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/hostinfo"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// nodeState tracks whether the node can mount, and caches its mount table.
type nodeState struct {
	cfg *Config

	mu sync.Mutex // guards the fields below
	// fault is the reason why the node can mount nothing, or "".
	fault string
	// mounterFault is the reason why one of the mounters can mount nothing, or "".
	mounterFault string
	table        []mnt.Mount
	checkedAt    time.Time
}

// Fault returns the reason why the node cannot mount some or all of the enabled kinds, or "".
func (a *Agent) Fault() string {
	a.node.mu.Lock()
	defer a.node.mu.Unlock()
	return cmp.Or(a.node.fault, a.node.mounterFault)
}

// Alive returns an error if resyncs have stopped. It accesses no storage.
func (a *Agent) Alive() error {
	a.node.mu.Lock()
	defer a.node.mu.Unlock()
	if age := a.cfg.Clock.Since(a.node.checkedAt); age > 4*ResyncInterval {
		return fmt.Errorf("no resync for %s", age.Round(time.Second))
	}
	return nil
}

// cannotMount returns the reason why the node can mount nothing, or "".
func (n *nodeState) cannotMount() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.fault
}

// cachedTable returns the mount table as of the last check.
func (n *nodeState) cachedTable() []mnt.Mount {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.table
}

// setFault assigns n.fault or n.mounterFault, and logs a change. It requires n.mu.
func (n *nodeState) setFault(field *string, fault string) {
	if fault != *field {
		n.cfg.Log.Warn("the node's ability to mount has changed", "fault", fault)
	}
	*field = fault
}

// checkNode reads the mount table and updates the node's faults.
func (a *Agent) checkNode(ctx context.Context) error {
	table, err := a.cfg.Table.List()
	if err != nil {
		return fmt.Errorf("reading the mount table: %w", err)
	}
	fault := a.findFault(ctx, table)
	mounterFault := ""
	if fault == "" {
		mounterFault = a.findMounterFault(ctx, table)
	}
	n := a.node
	n.mu.Lock()
	defer n.mu.Unlock()
	n.setFault(&n.fault, fault)
	n.setFault(&n.mounterFault, mounterFault)
	n.table = table
	n.checkedAt = a.cfg.Clock.Now()
	return nil
}

// findFault returns the reason why nothing can be mounted correctly on this node, or "".
func (a *Agent) findFault(ctx context.Context, table []mnt.Mount) string {
	if err := a.cfg.Table.Probe(a.trees.Dir); err != nil {
		return "this node cannot mount: " + hostinfo.ProbeFailedMessage(err)
	}
	host := a.hostMounts()
	for _, dir := range []string{a.cfg.Kubelet, a.cfg.Root} {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			return fmt.Sprintf("%s does not exist on this node: check the agent's volumes and flags", dir)
		}
		if p := hostinfo.Propagation(table, host, dir); p != nodeview.Shared {
			return hostinfo.NotSharedMessage(dir, p) + ", then delete this agent's Pod, which has to mount it Bidirectional"
		}
	}
	if err := a.checkJournal(); err != nil {
		return err.Error()
	}
	// A timeout does not prove that the directory is missing.
	if found, err := hostinfo.HasPodsDir(ctx, a.cfg.Budget, a.cfg.Kubelet); err == nil && !found {
		return hostinfo.NoPodsDirMessage(a.cfg.Kubelet)
	}
	return ""
}

// findMounterFault checks every mounter and returns the first problem, or "".
func (a *Agent) findMounterFault(ctx context.Context, table []mnt.Mount) (fault string) {
	for _, checker := range a.cfg.Mounters.NodeCheckers() {
		err := checker.CheckNode(ctx, table)
		if err != nil && fault == "" {
			_, fault = delivery.Explain(err)
		}
	}
	return fault
}

// hostMounts returns the node's mount table, or nil if it is the agent's own or cannot be read.
func (a *Agent) hostMounts() []mnt.Mount {
	if a.cfg.HostMounts == nil {
		return nil
	}
	mounts, err := a.cfg.HostMounts()
	if err != nil {
		a.cfg.Log.Error("reading the node's mount table", "error", err)
		return nil
	}
	return mounts
}
