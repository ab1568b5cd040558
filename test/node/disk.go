package node

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/loop"
)

// DefaultDiskSize is the default of Options.DiskSize, in bytes: a typical boot disk of a cloud's node.
const DefaultDiskSize = 100 << 30

// mountDisk creates an ext4 filesystem in a sparse file and mounts it in the lab. kubelet and the
// agent then see the node's own free space and inodes, however full the host is.
func (n *Node) mountDisk() error {
	image := filepath.Join(n.o.Dir, "disk.img")
	if err := errors.Join(os.MkdirAll(n.disk(), 0o755), os.WriteFile(image, nil, 0o600), os.Truncate(image, n.o.DiskSize)); err != nil {
		return err
	}
	// Without these options, zeroing the journal and the inode tables would write gigabytes to the host.
	if out, err := exec.Command("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init,lazy_journal_init", image).CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.ext4: %w: %s", err, out)
	}
	device, err := loop.Attach(image)
	if err != nil {
		return err
	}
	defer device.Close()
	if err := unix.Mount(device.Name(), n.disk(), "ext4", 0, "noinit_itable"); err != nil {
		return fmt.Errorf("mount %s: %w", device.Name(), err)
	}
	return nil
}

// unmountDisk unmounts the disk if it is mounted. The kernel then detaches the loop device.
func (n *Node) unmountDisk() error {
	if err := unix.Unmount(n.disk(), unix.MNT_DETACH); err != nil && err != unix.EINVAL && err != unix.ENOENT {
		return fmt.Errorf("umount %s: %w", n.disk(), err)
	}
	return nil
}
