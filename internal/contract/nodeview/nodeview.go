// Package nodeview defines the JSON document that an agent serves at /gateway and that the CLI
// collects from every node. It contains paths and Secret names, but no credentials.
package nodeview

import (
	"time"

	"github.com/datalayer/node-mounts/grant"
)

// Node is the state of one node, as reported by its agent.
type Node struct {
	Node       string   `json:"node"`
	Namespaces []string `json:"namespaces,omitempty"` // served namespaces; empty means all
	Version    string   `json:"version"`
	Ready      bool     `json:"ready"`
	Reason     string   `json:"reason,omitempty"` // set if not Ready

	MountPath   string       `json:"mount_path"`
	VolumeName  string       `json:"volume_name"`
	Root        string       `json:"root"`
	KubeletDir  string       `json:"kubelet_dir"`
	Serves      []grant.Kind `json:"serves"`
	Credentials bool         `json:"credentials"` // the agent may read the Secrets that grants name

	Facts Facts `json:"facts"`
	// Supervisor is nil if no enabled kind needs a supervisor.
	Supervisor *Supervisor `json:"supervisor,omitempty"`
	// CopyOnWrite is nil if that mode is not enabled.
	CopyOnWrite *CopyOnWrite `json:"copy_on_write,omitempty"`
	// LostThreads is the number of threads blocked in calls to unresponsive storage.
	LostThreads int `json:"lost_threads"`
	// Leaked is the number of mounts that currently cannot be unmounted. It excludes held mounts.
	Leaked int   `json:"leaked"`
	Pods   []Pod `json:"pods"`
}

// Supervisor is the state of the node's supervisor, which runs the FUSE processes.
type Supervisor struct {
	Reachable bool   `json:"reachable"`
	Reason    string `json:"reason,omitempty"` // set if not Reachable
	Version   string `json:"version,omitempty"`
	Instance  string `json:"instance,omitempty"` // changes at each start
	Children  int    `json:"children"`           // running processes
}

// Propagation is the mount propagation type of a path; see mount_namespaces(7).
type Propagation string

// The propagation types.
const (
	Shared  Propagation = "shared"  // new mounts propagate to the node and its Pods
	Slave   Propagation = "slave"   // receives the node's mounts, but propagates none back
	Private Propagation = "private" // no propagation
	Unknown Propagation = "unknown"
)

// Facts are the node's properties at the time of the request.
type Facts struct {
	Kernel       string `json:"kernel"`        // release, such as 6.8.0-1057-aws
	MountSetattr bool   `json:"mount_setattr"` // probed, not inferred from the release
	// KubeletPropagation and RootPropagation describe the agent's two host paths.
	KubeletPropagation Propagation `json:"kubelet_propagation"`
	RootPropagation    Propagation `json:"root_propagation"`
	// KubeletFound reports whether the configured kubelet directory contains "pods".
	KubeletFound bool `json:"kubelet_found"`
	// RootOnBootDisk reports whether the agent's root is on the node's root filesystem, although kubelet's directory is not.
	RootOnBootDisk bool `json:"root_on_boot_disk,omitempty"`
	// SELinux reports whether SELinux is enabled. Relabels reports whether a container has its own
	// label, which means that the runtime relabels volumes.
	SELinux  bool `json:"selinux"`
	Relabels bool `json:"selinux_relabels,omitempty"`
	// GVisorCaches reports whether a gVisor container keeps unused directories open.
	GVisorCaches bool `json:"gvisor_caches,omitempty"`
	// SharedVolume is the first shared volume. Its Path is "" if there is none.
	SharedVolume SharedVolume   `json:"shared_volume"`
	ExtraVolumes []SharedVolume `json:"extra_volumes,omitempty"`
}

// Backing identifies what serves a filesystem.
type Backing string

// The backings.
const (
	// BackedByKernel filesystems keep working when the Pod that mounted them is replaced.
	BackedByKernel Backing = "kernel"
	// BackedByProcess filesystems depend on a process (FUSE, or a tunnel on loopback) and may break
	// when the Pod that runs it is replaced.
	BackedByProcess Backing = "process"
	BackingUnknown  Backing = "unknown"
)

// Pod is a Pod for which the agent has state on the node.
type Pod struct {
	UID       string `json:"uid"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
	Published bool   `json:"published"`
	// Tree is the filesystem type of the Pod's tree, or "" if it has no tree.
	Tree   string        `json:"tree,omitempty"`
	Mounts []Mount       `json:"mounts"`
	Held   []Held        `json:"held,omitempty"`
	Copies []grant.Copy  `json:"copies,omitempty"` // mounted or not
	Status *grant.Status `json:"status,omitempty"`
	Phase  string        `json:"phase,omitempty"`
	// Leaked is the number of mounts that cannot be unmounted and keep the Pod in Terminating.
	Leaked int `json:"leaked"`
}

// Mount is the state of one grant.
type Mount struct {
	Target    string     `json:"target"`
	Kind      grant.Kind `json:"kind"`
	Source    string     `json:"source"`
	Mode      grant.Mode `json:"mode"`
	AllowExec bool       `json:"allow_exec"`
	Revision  string     `json:"revision,omitempty"`
	Secret    string     `json:"secret,omitempty"`
	Size      int64      `json:"size,omitempty"` // of a copy, in bytes
	Snapshot  string     `json:"snapshot,omitempty"`
	Holder    string     `json:"holder,omitempty"` // the name of the holder Pod of a volume or an image
	Digest    string     `json:"digest,omitempty"` // "sha256:HEX" of an image, if the node reveals it
	State     string     `json:"state"`            // granting, mounted, revoking, or StateFetching
	Flags     string     `json:"flags,omitempty"`
	Progress  *Progress  `json:"progress,omitempty"`
}

// StateFetching is the state of a grant whose content is still being fetched.
const StateFetching = "fetching"

// Progress is the progress of a fetch.
type Progress struct {
	Phase string    `json:"phase"` // waiting, resolving, verifying, fetching, measuring, writing or publishing
	Bytes int64     `json:"bytes"` // written to the node's disk so far
	Since time.Time `json:"since"`
}

// Held is a revoked mount that a process still uses.
type Held struct {
	Target string `json:"target"`
	Reason string `json:"reason"`
}

// ReasonPending is the reason of the Event that explains why a Pod has no status yet. Its message
// contains the hash of the grant.
const ReasonPending = "NodeMountsPending"
