// Package rootfs defines the contract between the parts that make a mount the root filesystem of a running container.
// docs/design/mounts.md#root-filesystems gives the reasons for this design.
//
//   - The container starts in the *root image*, which contains only mount points and the *launcher*, node-mounts-sandbox
//     (internal/sandbox).
//   - The node agent adds an *init layer* to a copy of an image at [Target] (internal/node/source/image).
//   - pivot_root(2) moves the container into that copy (internal/linux/mnt/pivot). Under runc a helper of the node agent
//     calls it, and under gVisor the launcher does.
//
// The node agent and the root image may be of different versions, so names and fields can only be added.
package rootfs

import "github.com/datalayer/node-mounts/grant"

const (
	// Target is the target of the mount that is the root.
	Target = "rootfs"
	// Path is where that mount arrives in the container.
	Path = grant.DefaultMountPath + "/" + Target
	// GatewayParent is the directory that contains the gateway volume.
	GatewayParent = "/mnt"
	// ConfigFile is the file of the init layer that contains the Config as JSON. In the container, it is visible only
	// beneath BindDir.
	ConfigFile = LauncherDir + "/image.json"
)

// The directories of the root image.
const (
	// LauncherDir is the only part of the root image that remains visible in the root. It is read-only.
	LauncherDir = "/.node-mounts"
	// StateDir is the mountPath of an emptyDir. That volumeMount marks the container that takes the root.
	StateDir = LauncherDir + "/volumes/state"
	// BindDir shows the root without the mounts on it, so no path beneath it leads to a Secret or another volume.
	BindDir = LauncherDir + "/root"
	// EmptyDir is mounted on the directories that a program which walks the root must not enter.
	EmptyDir = LauncherDir + "/empty"
	// HiddenDir is one of those. It contains OldRoot, where the root image waits for the container's return.
	HiddenDir = LauncherDir + "/hidden"
	OldRoot   = HiddenDir + "/old"
	// StagingDir is where a root is put together, and taken apart.
	StagingDir = "/.node-mounts-staging"
)

// MountPoints returns the directories of the root image that a pivot needs.
func MountPoints() []string { return []string{BindDir, EmptyDir, OldRoot, StagingDir} }

// Config is the part of an image's configuration that applies to a root. Its fields are those of the OCI image
// specification.
type Config struct {
	// Env has items of the form NAME=VALUE.
	Env        []string `json:"Env,omitempty"`
	WorkingDir string   `json:"WorkingDir,omitempty"`
	// User is USER or USER:GROUP, each a name or a number.
	User string `json:"User,omitempty"`
	// Entrypoint is for clients, such as the environment for Harbor. The launcher does not run it.
	Entrypoint []string `json:"Entrypoint,omitempty"`
}
