package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// InitLayer is what a root has in addition to its image. It is a lower layer of the overlay, as in Docker, so it is in
// no checkpoint, snapshot or diff.
type InitLayer struct {
	Config rootfs.Config
	// Owner owns the top-level directories that the image lacks.
	Owner grant.Owner
}

// Write creates the layer in the empty directory dir, for the image at imageDir. An image whose /etc is no directory
// gets a *grant.Refusal.
func (l InitLayer) Write(dir, imageDir string) error {
	image, err := os.OpenRoot(imageDir)
	if err != nil {
		return fmt.Errorf("opening the image: %w", err)
	}
	defer image.Close()
	layer, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("opening the init layer: %w", err)
	}
	defer layer.Close()

	w := layerWriter{InitLayer: l, image: image, layer: layer}
	for _, step := range []func() error{w.addConfig, w.addDirectories, w.linkPodFiles, w.linkKernelFilesystems, w.linkRun, w.configureAPT} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

type layerWriter struct {
	InitLayer
	image, layer *os.Root
}

func (w layerWriter) addConfig() error {
	config, _ := json.MarshalIndent(w.Config, "", "  ") // cannot fail
	return w.writeFile(rootfs.ConfigName, config)
}

// hasMergedUsr reports whether the image's /bin is a symlink into /usr, as in most distributions since about 2020.
func (w layerWriter) hasMergedUsr() bool {
	_, err := w.image.Readlink("bin")
	return err == nil
}

// addDirectories gives a target to each symlink of the root image.
func (w layerWriter) addDirectories() error {
	for _, name := range rootfs.Directories() {
		if strings.HasPrefix(name, "lib") && w.hasMergedUsr() {
			continue // /lib32 and its like must be symlinks there, which their packages create
		}
		_, err := w.image.Lstat(name)
		if errors.Is(err, fs.ErrNotExist) {
			mode := fs.FileMode(0o755)
			if name == "tmp" {
				mode = 0o777 | fs.ModeSticky
			}
			err = w.mkdir(name, mode, w.Owner)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// linkPodFiles makes /etc/hosts and its like those of whichever Pod has the root.
func (w layerWriter) linkPodFiles() error {
	isDir, err := w.extend("etc")
	if err != nil {
		return err
	}
	if !isDir {
		return &grant.Refusal{Code: grant.CodeInvalidSource, Message: "the image cannot be a root, because its /etc is no directory: use another image, or another target"}
	}
	for _, name := range rootfs.PodFiles() {
		if err := w.layer.Symlink(path.Join(rootfs.PodDir, "etc", name), path.Join("etc", name)); err != nil {
			return err
		}
	}
	return nil
}

// linkKernelFilesystems leads relative symlinks, such as /etc/mtab -> ../proc/mounts, out of the mount.
func (w layerWriter) linkKernelFilesystems() error {
	for _, name := range []string{"dev", "proc", "sys"} {
		if err := w.layer.Symlink("/"+name, name); err != nil {
			return err
		}
	}
	return nil
}

// linkRun does the same for /var/run -> ../run, as in Alpine and Fedora. The image's own /run must stay visible in the
// mount, because the launcher fills the container's from it.
func (w layerWriter) linkRun() error {
	isDir, err := w.extend("var")
	if err != nil || !isDir {
		return err
	}
	for name, absolute := range map[string]string{"var/run": "/run", "var/lock": "/run/lock"} {
		target, _ := w.image.Readlink(name) // "" if it is missing, or no symlink
		if path.Join("/var", target) != absolute {
			continue
		}
		if err := w.layer.Symlink(absolute, name); err != nil {
			return err
		}
	}
	return nil
}

// aptSettings make dpkg work on the mount's own path. Debian's base-files and systemd refuse to be installed or upgraded
// unless /bin leads to usr/bin, and check that beneath this directory. Every dpkg with a merged /usr has both options.
const aptSettings = `// Added by Node Mounts, because the directories of "/" are symlinks into this one.
DPkg::Options { "--instdir=` + rootfs.Path + `"; "--force-script-chrootless"; };
`

func (w layerWriter) configureAPT() error {
	if !w.hasMergedUsr() {
		return nil
	}
	for _, dir := range []string{"etc/apt", "etc/apt/apt.conf.d"} {
		if isDir, err := w.extend(dir); err != nil || !isDir {
			return err
		}
	}
	return w.writeFile("etc/apt/apt.conf.d/node-mounts", []byte(aptSettings))
}

// extend gives the layer a directory that the image has, and reports whether the layer has one of that name now. It
// gets the attributes of the image's, because an overlay shows those of the topmost layer.
func (w layerWriter) extend(name string) (isDir bool, err error) {
	if _, err := w.layer.Lstat(name); err == nil {
		return true, nil // addDirectories has created it
	}
	info, err := w.image.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil || !info.IsDir() {
		return false, err
	}
	stat := info.Sys().(*syscall.Stat_t)
	return true, w.mkdir(name, info.Mode(), grant.Owner{UID: int(stat.Uid), GID: int(stat.Gid)})
}

func (w layerWriter) mkdir(name string, mode fs.FileMode, owner grant.Owner) error {
	if err := w.layer.Mkdir(name, 0o700); err != nil {
		return err
	}
	if err := w.layer.Chown(name, owner.UID, owner.GID); err != nil {
		return err
	}
	return w.layer.Chmod(name, mode)
}

func (w layerWriter) writeFile(name string, content []byte) error {
	if err := w.layer.WriteFile(name, content, 0o644); err != nil {
		return err
	}
	return w.layer.Chmod(name, 0o644) // regardless of the umask
}
