package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/held"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// Errors that an API returns.
var (
	// ErrConflict means that the Pod's resource version has changed. The agent retries.
	ErrConflict = errors.New("the Pod has changed since it was read")
	// ErrPodNotFound means that no Pod with this UID exists.
	ErrPodNotFound = errors.New("the Pod no longer exists")
	// ErrForbidden means that the agent may not read Pods in the Pod's namespace.
	ErrForbidden = errors.New("the agent has no Role in the Pod's namespace")
)

// API is all that the agent needs from Kubernetes.
type API interface {
	// Pod returns a Pod of this node from the watch cache.
	Pod(uid string) (plan.Pod, bool)
	// LivePod gets the Pod from the API server. The agent calls it before it releases a Pod that is
	// missing from the cache, because a stale cache must not cost a running Pod its mounts.
	LivePod(ctx context.Context, ref plan.Ref) (plan.Pod, bool, error)
	// WriteStatus sets the ready annotation, or removes it if ready is nil. It returns ErrConflict
	// if pod is outdated, and ErrPodNotFound if it has been deleted.
	WriteStatus(ctx context.Context, pod plan.Pod, ready *string) error
	// WriteWorkspaceReports sets the annotation with the reports on workspaces, or removes it if value is nil. It returns
	// ErrPodNotFound if the Pod has been deleted.
	WriteWorkspaceReports(ctx context.Context, pod plan.Pod, value *string) error
	// Enqueue requests a reconcile of the Pod.
	Enqueue(uid string)
}

// Processes finds and inspects the processes of Pods. *procs.Finder implements it.
type Processes interface {
	held.Processes
	HasProcesses(uid string) (bool, error)
	ListCached(uid string) []procs.Process
	HasContainerLabel(p procs.Process) (bool, error)
	RestartSplices(uid string, dev mnt.Dev)
	WithPodNamespaces(p procs.Process, call func(user, mount *os.File) error) error
	WaitPodExit(ctx context.Context, uid string) error
}

// Metrics records the agent's metrics. *telemetry.Recorder implements it.
type Metrics interface {
	Granted(kind grant.Kind, took time.Duration)
	Failed(code grant.Code)
	Revoked()
	Released()
	Leaked()
	Ready(took time.Duration)
	ObserveWorkspace(timing.Result)
	SetPods(n int)
	SetMounts(byKind map[grant.Kind]int)
	SetLeaked(n int)
	SetHeld(n int)
}

// Journal stores a record for each Pod. *journal.Store implements it.
type Journal interface {
	Load() ([]journal.Pod, error)
	Read() ([]journal.Pod, error)
	Save(p *journal.Pod) error
	CheckWritable() error
	Remove(uid string) error
	SetPIDNamespace(namespace string) error
	PIDNamespace() (string, error)
	Close()
}

// Config holds the agent's settings and dependencies.
type Config struct {
	Policy plan.Policy
	// Root is the agent's directory for trees and the journal. Kubelet is kubelet's root directory.
	Root, Kubelet string
	// SharedVolume is the mount point of the first shared volume, or "" if there is none. ExtraVolumes are the names
	// of the others. Only Describe and SharedVolumes use them.
	SharedVolume string
	ExtraVolumes []string
	// BootID identifies the current boot of the node. Mounts recorded under another one are gone.
	BootID string
	// StorageTimeout is how long a mount may take to respond to a probe; 0 selects the default.
	StorageTimeout time.Duration

	// Mounters create the mounts. The agent starts and closes them.
	Mounters delivery.Mounters
	Table    mnt.Table
	// HostMounts reads the node's mount table. It is nil if that is the agent's own table, or is
	// not accessible.
	HostMounts func() ([]mnt.Mount, error)
	Processes  Processes
	// Budget limits the threads that are blocked in system calls.
	Budget *deadline.Budget
	// Journal defaults to a journal.Store in Root.
	Journal Journal

	API API
	// Secrets is required if Policy.Credentials is set.
	Secrets secret.Getter
	// Events defaults to NoEvents.
	Events Events

	Metrics Metrics
	Clock   clock.Clock
	Log     *slog.Logger
	// AuditLog receives the audit trail. It defaults to Log.
	AuditLog *slog.Logger
}

func (c *Config) journalDir() string { return filepath.Join(c.Root, "journal") }

// DefaultStorageTimeout is the default of Config.StorageTimeout.
const DefaultStorageTimeout = 5 * time.Second
