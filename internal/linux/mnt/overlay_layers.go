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
)

// CloneOverlay returns a new detached, read-only overlay with the files of another. Like a container runtime, it stacks
// that overlay's lower layers. It idmaps each of them unless m is zero: most kernels cannot idmap an overlay as a whole.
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
	var userns *os.File
	if !m.IsZero() {
		userns, err = m.newUserNamespace() // without the extra ID of ApplyToLayer, which only an overlay that writes needs
		if err != nil {
			return nil, err
		}
		defer userns.Close()
	}
	var mount Detached
	err = inCopyOfNamespace(namespacePath, func() (err error) {
		if err := layers.check(rootStat.Ctim); err != nil {
			return fmt.Errorf("%w: %w", ErrNotIDMappable, err)
		}
		mount, err = layers.mount(userns, flags)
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

// mount returns a detached overlay of the lower layers, which are idmapped unless userns is nil. It must be called inside
// inCopyOfNamespace.
func (o overlayLayers) mount(userns *os.File, flags Flags) (Detached, error) {
	layers := o.lower
	if len(layers) == 1 {
		// A read-only overlay needs two layers. A bind mount is no alternative: through the layer's own inodes, a
		// tenant could lock, lease and watch the files of every container with that layer. The upper directory is
		// empty, and on the same filesystem, which an overlay above this one needs to give all its files one st_dev.
		layers = []string{o.lower[0], o.upper}
	}
	if err := enterScratchDir(); err != nil {
		return nil, err
	}
	names := make([]string, len(layers))
	for i, layer := range layers {
		names[i] = strconv.Itoa(i)
		if err := bindLayer(layer, names[i], userns); err != nil {
			return nil, fmt.Errorf("mount the layer %s: %w", layer, err)
		}
	}
	return mountLayers(names, o.formatOptions, flags)
}

// bindLayer creates the directory point, and bind-mounts source there. It idmaps that mount unless userns is nil.
func bindLayer(source, point string, userns *os.File) error {
	fd, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(fd)
	if userns != nil {
		if err := setIDMap(fd, userns); err != nil {
			return err
		}
	}
	return attachLayer(fd, point)
}
