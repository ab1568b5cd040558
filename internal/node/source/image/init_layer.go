package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

// WriteInitLayer creates what a root contains in addition to the image at imageDir, in the empty directory dir: the mount
// points that every container needs, and the image's configuration. It becomes a lower layer of the overlay, as in
// Docker, so it is in no checkpoint, snapshot or diff, and it replaces what the image has put at those paths.
//
// An image whose /etc is no directory gets a *grant.Refusal.
func WriteInitLayer(dir, imageDir string, config rootfs.Config) error {
	if etc, err := os.Lstat(imageDir + "/etc"); err == nil && !etc.IsDir() {
		return &grant.Refusal{Code: grant.CodeInvalidSource, Message: "the image cannot be a root, because its /etc is no directory: use another image, or another target"}
	}
	// These are top-level names, so no symlink of the image is followed.
	for _, name := range []string{"/etc", rootfs.GatewayParent, "/run"} {
		if err := extend(dir+name, imageDir+name); err != nil {
			return fmt.Errorf("writing the init layer: %w", err)
		}
	}
	var errs []error
	for _, name := range []string{"/dev", "/proc", "/sys", rootfs.LauncherDir, grant.DefaultMountPath} {
		errs = append(errs, mkdir(dir+name, 0o755, grant.Owner{}))
	}
	settings, _ := json.Marshal(config) // cannot fail
	for name, content := range map[string][]byte{"/etc/hostname": nil, "/etc/hosts": nil, "/etc/resolv.conf": nil, rootfs.ConfigFile: settings} {
		errs = append(errs, os.WriteFile(dir+name, content, 0o600), os.Chmod(dir+name, 0o644)) // regardless of the umask
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("writing the init layer: %w", err)
	}
	return nil
}

// extend creates a directory with the attributes of the image's, if there is one, because an overlay shows those of the
// topmost layer.
func extend(dir, inImage string) error {
	info, err := os.Lstat(inImage)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err != nil || !info.IsDir() {
		return mkdir(dir, 0o755, grant.Owner{})
	}
	stat := info.Sys().(*syscall.Stat_t)
	return mkdir(dir, info.Mode(), grant.Owner{UID: int(stat.Uid), GID: int(stat.Gid)})
}

func mkdir(dir string, mode fs.FileMode, owner grant.Owner) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if err := os.Chown(dir, owner.UID, owner.GID); err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}
