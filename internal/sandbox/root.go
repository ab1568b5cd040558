package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
)

// This file starts commands in a root as the image's own container would. docs/design/mounts.md#root-filesystems has
// the design.

// isRootContainer reports whether this process is in a container of the root image, before or after its pivot.
func isRootContainer() bool {
	_, err := os.Lstat(rootfs.BindDir)
	return err == nil
}

func checkRootContainer() error {
	if !isRootContainer() {
		return cmdline.Usage(errors.New("this container does not run the root image, so no mount can be its root"),
			"use a pool with root: true in the chart's values, or another target than "+rootfs.Target)
	}
	return nil
}

var errNotInRoot = errors.New("the container is not in its root")

// isInRoot reports whether the container has been moved into a mount.
func isInRoot() bool { return pivot.IsSameFile("/", rootfs.BindDir) }

// awaitRoot returns once the container is in a root, and /run is filled, or when ctx ends.
func awaitRoot(ctx context.Context, volume string) error {
	for range watchStatus(ctx, volume, waitInterval) {
		if isInRoot() {
			return fillRunOnce()
		}
	}
	return nil
}

// root is a mount that has become the container's root.
type root struct{ config rootfs.Config }

// openRoot requires that the container is in a root. Several processes may call it at once.
func openRoot() (r root, _ error) {
	text, err := os.ReadFile(rootfs.BindDir + rootfs.ConfigFile)
	if err == nil {
		err = json.Unmarshal(text, &r.config)
	}
	if err != nil {
		return r, cmdline.WithHint(fmt.Errorf("read the image's configuration: %w", err), "if a command has changed that file, rewind")
	}
	return r, fillRunOnce()
}

// fillRunOnce fills /run unless that has succeeded for this root. A Pod can get one root after another, and each comes
// with a newly written init layer.
func fillRunOnce() error {
	config, err := os.Stat(rootfs.BindDir + rootfs.ConfigFile)
	if err != nil {
		return fmt.Errorf("identify the root: %w", err)
	}
	marker := fmt.Sprintf("%s/run-filled-%d", rootfs.StateDir, config.ModTime().UnixNano())
	if _, err := os.Lstat(marker); err == nil {
		return nil
	}
	if err := fillRun(); err != nil {
		return cmdline.WithHint(fmt.Errorf("fill %s: %w", runDir, err), "mount an emptyDir there")
	}
	return os.WriteFile(marker, nil, 0o644)
}

// fillRun gives the container's /run the directories of the image's, such as /run/postgresql, and a symlink to each of
// its other entries. It replaces nothing.
func fillRun() error {
	from := rootfs.BindDir + runDir
	return filepath.WalkDir(from, func(source string, entry fs.DirEntry, walkErr error) error {
		if errors.Is(walkErr, fs.ErrNotExist) {
			return nil // the image has no /run
		}
		err := walkErr
		path := strings.TrimPrefix(source, rootfs.BindDir)
		switch {
		case err != nil, source == from:
		case entry.IsDir():
			err = copyDirectory(entry, path)
		default:
			err = os.Symlink(source, path)
		}
		// A user other than root can neither read all of them, nor give them their owners. A volume may be in the way, too.
		if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
			return nil
		}
		return err
	})
}

// copyDirectory creates a directory with the mode and the owner of another.
func copyDirectory(original fs.DirEntry, path string) error {
	info, err := original.Info()
	if err != nil {
		return err
	}
	// Another process may have created it just now, and this one must not continue before it has its attributes.
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	if err := os.Chmod(path, info.Mode()); err != nil {
		return err
	}
	stat := info.Sys().(*syscall.Stat_t)
	return os.Chown(path, int(stat.Uid), int(stat.Gid))
}

// user returns the image's USER, or "" for the Pod's. As in the image's own container, a runAsUser takes precedence, unless
// it is root's: the Pod needs that one to become any other.
func (r root) user() string {
	if os.Getuid() != 0 {
		return ""
	}
	return r.config.User
}

// prepareCommand looks up a command's user, and gives this process the image's variables for that user.
func (r root) prepareCommand(user string, keep []string) (account, error) {
	as, err := findAccount(user)
	if err != nil {
		return as, err
	}
	return as, setEnv(r.variables(as, keep))
}

// variables returns those of the image that a command lacks. As in the image's own container, those of the Pod's spec
// take precedence, and so do those in keep.
func (r root) variables(as account, keep []string) map[string]string {
	variables := map[string]string{"HOME": as.Home}
	for _, item := range r.config.Env {
		if name, value, _ := strings.Cut(item, "="); name != "" {
			variables[name] = value
		}
	}
	for name := range variables {
		value, isSet := os.LookupEnv(name)
		isFromRootImage := slices.Contains(RootImageEnv(), name+"="+value)
		isFromPod := isSet && !isFromRootImage
		if isFromPod || slices.Contains(keep, name) {
			delete(variables, name)
		}
	}
	return variables
}

// workingDir returns the image's WORKDIR, as an absolute path.
func (r root) workingDir() string { return filepath.Join("/", r.config.WorkingDir) }

// startDir returns the workingDir. Like a container runtime, it creates a missing one. If that fails, commands start in "/"
// with a warning, so that one of them can repair it.
func (r root) startDir(log io.Writer) string {
	dir := r.workingDir()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		warn(log, cmdline.WithHint(fmt.Errorf("starting in /, because the image's WORKDIR is unusable: %w", err), "make "+dir+" a directory again"))
		return "/"
	}
	return dir
}
