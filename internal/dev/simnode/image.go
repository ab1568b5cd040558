package simnode

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// MountImage mounts an overlay as containerd does for an image volume, and returns its mount point. Everything is
// created in dir. Layer N has the file data/N with the content "layer N", which only its owner 1000:100 may access.
func MountImage(dir string, layers int) (point string, _ error) {
	var lower []string
	var errs []error
	for i := range layers {
		layer := filepath.Join(dir, fmt.Sprint(i))
		file := filepath.Join(layer, "data", fmt.Sprint(i))
		errs = append(errs, os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, fmt.Append(nil, "layer ", i), 0o600), os.Chown(file, 1000, 100))
		lower = slices.Insert(lower, 0, layer)
	}
	point, upper, work := dir+"/merged", dir+"/upper", dir+"/work"
	errs = append(errs, os.Mkdir(point, 0o755), os.Mkdir(upper, 0o755), os.Mkdir(work, 0o755))
	errs = append(errs, unix.Mount("overlay", point, "overlay", 0, "lowerdir="+strings.Join(lower, ":")+",upperdir="+upper+",workdir="+work))
	if err := errors.Join(errs...); err != nil {
		return "", fmt.Errorf("mounting an image: %w", err)
	}
	return point, nil
}
