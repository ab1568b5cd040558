// Package rootfs defines the contract between the three parts that make a mount a container's root filesystem.
// docs/adr/0071 gives the reasons for this design.
//
//   - The container runs the *root image*, whose top-level directories are symlinks into the mount at [Target].
//   - The node agent adds an *init layer* to a copy of an image at that target (internal/node/source/image).
//   - The *launcher*, node-mounts-sandbox, completes the root once it is mounted (internal/sandbox).
//
// The node agent and the root image may be of different versions, so names and fields can only be added.
package rootfs

import "github.com/datalayer/node-mounts/grant"

const (
	// Target is the target of the mount that is the root.
	Target = "rootfs"
	// Path is where the container has that mount. The root image's symlinks fix it.
	Path = grant.DefaultMountPath + "/" + Target

	// LauncherDir is the directory of the root image that has its own files.
	LauncherDir = "/.node-mounts"
	// PodDir replaces the root until that is mounted, so the container runtime mounts the PodFiles beneath it.
	PodDir = LauncherDir + "/pod"

	// ConfigName is the file in the top directory of the init layer that has the Config as JSON.
	ConfigName = ".node-mounts-image.json"
)

// Config is the part of an image's configuration that applies to a root. Its fields are those of the OCI image
// specification.
type Config struct {
	// Env has items of the form NAME=VALUE.
	Env        []string `json:"Env,omitempty"`
	WorkingDir string   `json:"WorkingDir,omitempty"`
}

// Directories returns the top-level directories that the released root image links into the mount. The init layer has
// most of those that an image lacks, because mkdir(2) cannot create a directory through a dangling symlink.
func Directories() []string {
	return []string{
		// Those of the Filesystem Hierarchy Standard, apart from /mnt and the container's own /dev, /proc, /run and /sys.
		"bin", "boot", "etc", "home", "lib", "lib32", "lib64", "libx32", "media", "opt", "root", "sbin", "srv", "tmp", "usr", "var",
		// Those that images and coding agents commonly add.
		"app", "code", "data", "go", "src", "testbed", "workspace",
	}
}

// PodFiles returns the names in /etc that the container runtime provides for each Pod.
func PodFiles() []string { return []string{"hostname", "hosts", "resolv.conf"} }
