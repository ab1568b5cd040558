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
// root is the root of an overlay that is attached in this process's mount namespace. Its mounter must be trusted,
// because the paths of the layers come from its mount options. They are resolved in the mount namespace at the path
// namespace, such as /proc/1/ns/mnt. The call blocks for as long as a layer's filesystem does.
//
// Errors: ErrNotIDMappable if root is no overlay, or if its lower layers are not found, cannot be idmapped, or may
// lack some of its files.
func (m IDMap) CloneOverlay(root *beneath.Dir, namespace string, flags Flags) (Detached, error) {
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
	userns, err := m.newUserNamespace()
	if err != nil {
		return nil, err
	}
	defer userns.Close()
	var mount Detached
	err = inCopyOfNamespace(namespace, func() (err error) {
		if err := layers.check(rootStat); err != nil {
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
			return "", fmt.Errorf("%w: the device %s is no overlay", ErrNotIDMappable, dev)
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
			o.lower = append(o.lower, "") // as "::" leaves it in lowerdir
		case "userxattr", "metacopy", "redirect_dir":
			o.formatOptions = append(o.formatOptions, option)
		}
	}
	if len(o.lower) == 0 || slices.Contains(o.lower, "") {
		return o, fmt.Errorf("%w: the overlay has data-only layers, or names no lower layer", ErrNotIDMappable)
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

// check returns an error unless the lower layers' paths lead to all files of the overlay whose root has these attributes.
func (o overlayLayers) check(root unix.Stat_t) error {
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
	if stat.Ctim != root.Ctim {
		return fmt.Errorf("%s is not the overlay's top layer", top)
	}
	return nil
}

// mountIDMapped returns a detached mount of the lower layers. It must be called by inCopyOfNamespace, because it leaves
// mounts behind: before Linux 6.15, overlayfs accepts only layers that are attached.
func (o overlayLayers) mountIDMapped(userns *os.File, flags Flags) (Detached, error) {
	// The mount points need a directory that always exists and contains no layer.
	const scratch, merged = "/proc", "merged"
	if err := unix.Mount("scratch", scratch, "tmpfs", 0, ""); err != nil {
		return nil, fmt.Errorf("mount a tmpfs for the layers: %w", err)
	}
	// Relative names fit 500 layers into the options of mount(2), and keep the node's paths out of a tenant's mountinfo.
	if err := unix.Chdir(scratch); err != nil {
		return nil, os.NewSyscallError("chdir", err)
	}
	names := make([]string, len(o.lower))
	for i, layer := range o.lower {
		names[i] = strconv.Itoa(i)
		if err := attachIDMapped(layer, names[i], userns); err != nil {
			return nil, fmt.Errorf("idmap the layer %s: %w", layer, err)
		}
	}
	result := names[0] // overlayfs refuses a single layer
	if len(names) > 1 {
		result = merged
		if err := os.Mkdir(merged, 0o700); err != nil {
			return nil, err
		}
		// fsconfig(2) would limit the list to 255 bytes.
		options := append([]string{"lowerdir=" + strings.Join(names, ":")}, o.formatOptions...)
		if err := unix.Mount("image", merged, "overlay", unix.MS_RDONLY, strings.Join(options, ",")); err != nil {
			return nil, fmt.Errorf("mount an overlay of the idmapped layers: %w", err)
		}
	}
	root, err := beneath.OpenRoot(filepath.Join(scratch, result))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return new(Kernel).CloneOwn(root, flags)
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
		// Private mounts would keep alive the filesystems that are unmounted in the original meanwhile.
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("make the new namespace a slave: %w", err)
		}
		return call()
	})
}
