package sandbox

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// This file completes the root of a container of the root image, and starts commands in it. root_image.go has the
// image's layout, and ADR 71 the design. None of it changes the mount, where it would look like the user's work.

// defaultWorkdir replaces the WORKDIR "/", in which nothing can be created.
const defaultWorkdir = "/workspace"

// isRootContainer reports whether this process is in a container of the root image.
func isRootContainer() bool {
	_, err := os.Lstat(rootfs.PodDir)
	return err == nil
}

// checkRootContainer refuses a container in which a mount cannot be the root, or in which a write could be lost.
func checkRootContainer() error {
	if !isRootContainer() {
		return cmdline.Usage(errors.New("this container does not run the root image, so no mount can be its root"),
			"use a pool like examples/root/pool.yaml, or another target than "+rootfs.Target)
	}
	isReadOnly, err := isMountedReadOnly("/")
	if err != nil {
		return err
	}
	if !isReadOnly {
		return cmdline.Usage(errors.New("the container's own root is writable, and what is written there would be lost with the Pod"),
			"set securityContext.readOnlyRootFilesystem: true")
	}
	return nil
}

func isMountedReadOnly(dir string) (bool, error) {
	var mount unix.Statfs_t
	if err := unix.Statfs(dir, &mount); err != nil {
		return false, fmt.Errorf("inspect the mount of %s: %w", dir, err)
	}
	return mount.Flags&unix.ST_RDONLY != 0, nil
}

// root is a mount that has become the container's root.
type root struct{ config rootfs.Config }

// openRoot completes the root, which must be mounted, unless that has been done. Several processes may call it at once.
func openRoot() (root, error) {
	if err := checkRootContainer(); err != nil {
		return root{}, err
	}
	config, err := readImageConfig()
	if err != nil {
		return root{}, err
	}
	if current, _ := os.Readlink(filepath.Join(rootStateDir, switchName)); current != rootfs.Path {
		if err := switchToMount(); err != nil {
			return root{}, err
		}
	}
	return root{config}, nil
}

func readImageConfig() (config rootfs.Config, err error) {
	file := filepath.Join(rootfs.Path, rootfs.ConfigName)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return config, cmdline.WithHint(fmt.Errorf("the mount %s is not a writable copy of an image, or has lost its %s", rootfs.Target, rootfs.ConfigName),
			"mount a workspace or a copy of an image there. If a command has deleted that file, rewind, or continue in another Pod")
	}
	if err == nil {
		err = json.Unmarshal(text, &config)
	}
	if err != nil {
		return config, cmdline.WithHint(fmt.Errorf("read %s: %w", file, err), "if a command has changed it, rewind")
	}
	return config, nil
}

// switchToMount gives the container the /etc, /tmp and /var of the mount. That is its last step, so it is repeated until
// all have succeeded.
func switchToMount() error {
	isReadOnly, err := isMountedReadOnly(rootfs.Path)
	if err != nil {
		return err
	}
	if isReadOnly {
		return cmdline.WithHint(fmt.Errorf("the mount %s is read-only", rootfs.Target), "with gVisor, remove readOnly from the volumeMount of the gateway volume")
	}
	if err := fillRun(); err != nil {
		return cmdline.WithHint(fmt.Errorf("fill %s: %w", runDir, err), "mount an emptyDir there")
	}
	if err := replaceSymlink(rootStateDir, switchName, rootfs.Path); err != nil {
		return fmt.Errorf("switch to the root: %w", err)
	}
	return nil
}

// fillRun gives the container's /run the directories of the image's, such as /run/postgresql, and a symlink to each of
// its other entries. It replaces nothing.
func fillRun() error {
	from := filepath.Join(rootfs.Path, runDir)
	return filepath.WalkDir(from, func(source string, entry fs.DirEntry, walkErr error) error {
		if errors.Is(walkErr, fs.ErrNotExist) {
			return nil // the image has no /run
		}
		err := walkErr
		path := strings.TrimPrefix(source, rootfs.Path)
		switch {
		case err != nil, source == from:
		case entry.IsDir():
			err = copyDirectory(entry, path)
		default:
			err = os.Symlink(source, path)
		}
		// A user other than root can neither read all of them, nor give them their owners.
		if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrPermission) {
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

// enterRoot is openRoot, and gives this process the image's variables.
func enterRoot(keep []string) (root, error) {
	r, err := openRoot()
	if err != nil {
		return root{}, err
	}
	return r, setEnv(r.variables(keep))
}

// variables returns those of the image that a command lacks. As in the image's own container, those of the Pod's spec
// take precedence, and so do those in keep.
func (r root) variables(keep []string) map[string]string {
	variables := map[string]string{"HOME": homeOfUser()}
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

// homeOfUser returns the $HOME that a container runtime would take from the image's /etc/passwd.
func homeOfUser() string {
	// Package os/user would fall back on the environment, which has the root image's HOME.
	passwd, _ := os.ReadFile("/etc/passwd") // an image need not have it
	for line := range strings.Lines(string(passwd)) {
		const uid, home = 2, 5 // see passwd(5)
		fields := strings.Split(line, ":")
		if len(fields) > home && fields[uid] == strconv.Itoa(os.Getuid()) {
			return fields[home]
		}
	}
	return "/"
}

// workingDir returns the image's WORKDIR, as an absolute path of the image.
func (r root) workingDir() string {
	dir := filepath.Join("/", r.config.WorkingDir)
	if dir == "/" {
		return defaultWorkdir
	}
	return dir
}

// startDir returns the path by which commands enter the workingDir. Like a container runtime, it creates a missing one.
// If that fails, they start in "/" with a warning, so that one of them can repair it.
func (r root) startDir(log io.Writer) string {
	dir := r.workingDir()
	inMount := filepath.Join(rootfs.Path, dir)
	if err := os.MkdirAll(inMount, 0o755); err != nil {
		warn(log, cmdline.WithHint(fmt.Errorf("starting in /, because the image's WORKDIR is unusable: %w", err), "make "+dir+" a directory again"))
		return "/"
	}
	if !isLinked(topOf(dir)) { // findUnlinked reports that
		return inMount
	}
	return dir
}

// topOf returns the first name of an absolute path.
func topOf(path string) string {
	name, _, _ := strings.Cut(path[1:], "/")
	return name
}

// isLinked reports whether a top-level name of the container leads into the mount.
func isLinked(name string) bool {
	_, err := os.Readlink("/" + name)
	return err == nil
}

// filesView tells the SDK's client how to turn the image's paths into those of sandboxd, whose "/" is the mount.
type filesView struct {
	// WorkingDir is where relative paths start.
	WorkingDir string `json:"workingDir"`
	// Reachable are the directories and files that are the same for sandboxd and for commands.
	Reachable []string `json:"reachable"`
}

func (r root) filesView() (filesView, error) {
	entries, err := os.ReadDir("/")
	if err != nil {
		return filesView{}, fmt.Errorf("list the root image: %w", err)
	}
	view := filesView{WorkingDir: r.workingDir(), Reachable: []string{rootfs.Path}}
	for _, entry := range entries {
		if entry.Type() == fs.ModeSymlink {
			view.Reachable = append(view.Reachable, "/"+entry.Name())
		}
	}
	return view, nil
}

// findUnlinked returns an error that names what the mount has at its top level, and the container does not have in "/".
// It returns nil if nothing of that matters.
func findUnlinked() error {
	entries, err := os.ReadDir(rootfs.Path)
	if err != nil {
		return fmt.Errorf("list the root: %w", err)
	}
	var addable, paths []string
	for _, entry := range entries {
		name := entry.Name()
		if isLinked(name) || !needsLink(name) {
			continue
		}
		paths = append(paths, "/"+name)
		if _, err := os.Lstat("/" + name); errors.Is(err, fs.ErrNotExist) {
			addable = append(addable, name)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	hint := "use that path"
	if len(addable) > 0 {
		hint = "add this line to a Dockerfile that starts FROM the pool's image: " + dockerfileLine(addable)
	}
	return cmdline.WithHint(fmt.Errorf("the pool's image lacks %s, which can be reached only beneath %s", strings.Join(paths, ", "), rootfs.Path), hint)
}

// needsLink reports whether a program could miss a top-level entry of the mount. That includes an empty directory, which
// an image has so that something can be written there.
func needsLink(name string) bool {
	switch name {
	case "dev", "proc", "run", "sys": // the container has its own
		return false
	case rootfs.ConfigName, ".dockerenv", "lost+found":
		return false
	case "mnt": // the container's has only the gateway volume
		content, _ := os.ReadDir(filepath.Join(rootfs.Path, name)) // it may be no directory
		return len(content) > 0
	}
	return !strings.HasSuffix(name, ".usr-is-merged") // Ubuntu has these for dpkg's bookkeeping
}
