package mnt

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// CloneOverlay returns a detached, read-only, idmapped mount with the files of an overlay, which most kernels cannot
// idmap as a whole. Like a container runtime, it stacks idmapped mounts of the overlay's lower layers instead.
//
// root is the root of an overlay that is attached in this process's mount namespace. A trusted program must have
// mounted it, because the paths of the layers come from its mount options. Those paths are resolved in the mount
// namespace that namespacePath names, such as /proc/1/ns/mnt. The call blocks for as long as a layer's filesystem does.
//
// Errors: ErrNotIDMappable if root is not an overlay, or if its lower layers are not found, cannot be idmapped, or may
// lack some of its files.
func (m IDMap) CloneOverlay(root *beneath.Dir, namespacePath string, flags Flags) (Detached, error) {
	var rootStat unix.Stat_t
	if err := unix.Fstat(root.Fd(), &rootStat); err != nil {
		return nil, wrap("fstat", root, err)
	}
	options, err := readOverlayOptions(Dev{Major: unix.Major(rootStat.Dev), Minor: unix.Minor(rootStat.Dev)})
	if err != nil {
		return nil, err
	}
	layers, err := parseOverlayOptions(options)
	if err != nil {
		return nil, err
	}
	userns, err := m.newUserNamespace() // without the extra ID of ApplyToLayer, which only an overlay that writes needs
	if err != nil {
		return nil, err
	}
	defer userns.Close()
	var mount Detached
	err = inCopyOfNamespace(namespacePath, func() (err error) {
		if err := layers.check(rootStat.Ctim); err != nil {
			return fmt.Errorf("%w: %w", ErrNotIDMappable, err)
		}
		mount, err = layers.mountIDMapped(userns, flags|ReadOnly)
		return err
	})
	return mount, err
}

// readOverlayOptions returns the superblock options of the overlay with this device number, as mountinfo has them.
func readOverlayOptions(dev Dev) (string, error) {
	file, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return "", err
	}
	defer file.Close()
	lines := bufio.NewReader(file)
	for {
		line, err := readLine(lines)
		if errors.Is(err, io.EOF) {
			return "", fmt.Errorf("%w: the device %s is not an overlay", ErrNotIDMappable, dev)
		}
		if err != nil {
			return "", fmt.Errorf("reading mountinfo: %w", err)
		}
		if m, err := parseMount(line); err == nil && m.Dev == dev && m.FSType == "overlay" {
			return line[strings.LastIndexByte(line, ' ')+1:], nil
		}
	}
}

// overlayLayers describes a mounted overlay.
type overlayLayers struct {
	upper string   // "" if it has none
	lower []string // absolute paths, from the top layer down
	// formatOptions are the mount options that determine how the layers are interpreted.
	formatOptions []string
}

var errDataOnlyLayers = fmt.Errorf("%w: the overlay has data-only layers", ErrNotIDMappable)

func parseOverlayOptions(options string) (overlayLayers, error) {
	var o overlayLayers
	for option := range strings.SplitSeq(options, ",") {
		switch key, value, _ := strings.Cut(option, "="); key {
		case "upperdir":
			o.upper = unescape(value)
		case "lowerdir":
			o.lower = strings.Split(unescape(value), ":")
		case "lowerdir+":
			o.lower = append(o.lower, unescape(value))
		case "datadir+":
			return o, errDataOnlyLayers
		case "userxattr", "metacopy", "redirect_dir":
			o.formatOptions = append(o.formatOptions, option)
		}
	}
	if slices.Contains(o.lower, "") { // in lowerdir, "::" precedes a data-only layer
		return o, errDataOnlyLayers
	}
	if len(o.lower) == 0 {
		return o, fmt.Errorf("%w: the overlay's options name no lower layer", ErrNotIDMappable)
	}
	for i, layer := range o.lower {
		if filepath.IsAbs(layer) {
			continue
		}
		if !filepath.IsAbs(o.upper) {
			return o, fmt.Errorf("%w: the path of the layer %s is relative to an unknown directory", ErrNotIDMappable, layer)
		}
		// For an image with many layers, containerd shortens SNAPSHOTS/ID/fs to ID/fs, except in upperdir.
		o.lower[i] = filepath.Join(o.upper, "../..", layer)
	}
	return o, nil
}

// check returns an error unless the lower layers are certain to have exactly the overlay's files: they exist, the
// upper directory adds nothing to them, and the paths lead to this overlay's layers. rootCtime is that of its root.
func (o overlayLayers) check(rootCtime unix.Timespec) error {
	for _, layer := range o.lower {
		if _, err := os.Stat(layer); err != nil {
			return err
		}
	}
	top := o.lower[0]
	if o.upper != "" {
		top = o.upper
		entries, err := os.ReadDir(o.upper)
		if err != nil {
			return err
		}
		if len(entries) > 0 {
			return fmt.Errorf("the upper directory %s is not empty", o.upper)
		}
	}
	// If the overlay was mounted in another namespace, the same paths could lead to another image here. An overlay's
	// root has the attributes of its top layer, and no program can choose a ctime.
	var stat unix.Stat_t
	if err := unix.Stat(top, &stat); err != nil {
		return &os.PathError{Op: "stat", Path: top, Err: err}
	}
	if stat.Ctim != rootCtime {
		return fmt.Errorf("%s is not the overlay's top layer", top)
	}
	return nil
}

// mountIDMapped returns a detached overlay of the lower layers. It must be called inside inCopyOfNamespace, because it
// leaves mounts behind: before Linux 6.15, overlayfs accepts only layers that are attached.
func (o overlayLayers) mountIDMapped(userns *os.File, flags Flags) (Detached, error) {
	layers := o.lower
	if len(layers) == 1 {
		// A read-only overlay needs two layers. A bind mount is no alternative: through the layer's own inodes, a
		// tenant could lock, lease and watch the files of every container with that layer. The upper directory is
		// empty, and on the same filesystem, which an overlay above this one needs to give all its files one st_dev.
		layers = []string{o.lower[0], o.upper}
	}
	// The mount points need a directory that always exists and contains no layer. From here on, this thread has no /proc.
	const scratch, merged = "/proc", "merged"
	if err := unix.Mount("scratch", scratch, "tmpfs", 0, ""); err != nil {
		return nil, fmt.Errorf("mount a tmpfs for the layers: %w", err)
	}
	// Relative names fit 500 layers into the options of mount(2), and keep the node's paths out of a tenant's mountinfo.
	if err := unix.Chdir(scratch); err != nil {
		return nil, os.NewSyscallError("chdir", err)
	}
	names := make([]string, len(layers))
	for i, layer := range layers {
		names[i] = strconv.Itoa(i)
		if err := attachIDMapped(layer, names[i], userns); err != nil {
			return nil, fmt.Errorf("idmap the layer %s: %w", layer, err)
		}
	}
	if err := os.Mkdir(merged, 0o700); err != nil {
		return nil, err
	}
	// This uses mount(2), because fsconfig(2) limits a value to 255 bytes.
	options := append([]string{"lowerdir=" + strings.Join(names, ":"), "index=off"}, o.formatOptions...)
	if err := unix.Mount("image", merged, "overlay", unix.MS_RDONLY, strings.Join(options, ",")); err != nil {
		return nil, fmt.Errorf("mount an overlay of the idmapped layers: %w", err)
	}
	root, err := beneath.OpenRoot(filepath.Join(scratch, merged))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return new(Kernel).Clone(root, flags)
}

// attachIDMapped creates the directory point, and attaches an idmapped mount of the directory source there.
func attachIDMapped(source, point string, userns *os.File) error {
	fd, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(fd)
	if err := setIDMap(fd, userns); err != nil {
		return err
	}
	if err := os.Mkdir(point, 0o700); err != nil {
		return err
	}
	return os.NewSyscallError("move_mount", unix.MoveMount(fd, "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// inCopyOfNamespace runs call on a thread in a new copy of the mount namespace at path. What call attaches is visible
// nowhere else, and disappears with the thread, even if this process is killed.
func inCopyOfNamespace(path string, call func() error) error {
	return thread.RunDisposable(func() error {
		// setns(2) refuses a thread that shares its root directory with others.
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := thread.Enter(path, unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		// Without this, the mounts of call would propagate to the original, and could cover the node's /proc.
		// MS_PRIVATE would prevent that too, but would keep alive the filesystems that the original unmounts meanwhile.
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("make the new namespace a slave: %w", err)
		}
		return call()
	})
}
