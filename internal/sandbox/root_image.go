package sandbox

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// The root image contains this program, and otherwise only empty directories. Without a shell, no command can start
// before the container is in its root.
const (
	rootBinDir = rootfs.LauncherDir + "/bin"
	// runDir is an emptyDir, because PID files and sockets must not outlive their processes.
	runDir = "/run"
)

// RootImageEnv returns the ENV of the root image. It serves `kubectl exec`, and the Dockerfile must set the same.
func RootImageEnv() []string {
	return []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:" + rootBinDir, "HOME=/root"}
}

// layOutRootImage creates the directories of the root image in dir.
func layOutRootImage(dir string) error {
	unix.Umask(0o022)
	directories := append(rootfs.MountPoints(),
		"/dev", "/etc", "/proc", "/sys", runDir, grant.DefaultMountPath, rootBinDir, rootfs.StateDir,
		"/tmp/not-empty", // otherwise gVisor mounts a tmpfs there, which would then cover the root's /tmp
	)
	for _, path := range directories {
		if err := os.MkdirAll(filepath.Join(dir, path), 0o755); err != nil {
			return err
		}
	}
	return nil
}
