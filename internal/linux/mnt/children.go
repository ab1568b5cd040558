package mnt

import (
	"errors"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// Children implements Table. Since Linux 6.8 it costs one system call per mount at or below dir,
// regardless of how many other mounts the node has.
func (k *Kernel) Children(dir *beneath.Dir) ([]Mount, error) {
	info, err := statDir(dir.Fd())
	if err != nil {
		return nil, wrap("statx", dir, err)
	}
	if info.ID != 0 {
		if mounts, err := childrenOf(info.ID); err == nil {
			return mounts, nil
		}
		// The kernel or a seccomp filter rejects listmount or statmount, or the result has an
		// unknown format. Fall back to mountinfo.
	}
	return k.childrenFromMountinfo(dir)
}

func (k *Kernel) childrenFromMountinfo(dir *beneath.Dir) ([]Mount, error) {
	var stx unix.Statx_t
	if err := unix.Statx(dir.Fd(), "", statxFlags, unix.STATX_MNT_ID, &stx); err != nil {
		return nil, wrap("statx", dir, err)
	}
	mounts, err := k.List()
	if err != nil {
		return nil, err
	}
	var children []Mount
	for _, m := range mounts {
		isNamespaceRoot := m.ID == m.Parent
		if uint64(m.Parent) == stx.Mnt_id && !isNamespaceRoot {
			m.FSType, m.Source = "", ""
			children = append(children, m)
		}
	}
	return children, nil
}

func childrenOf(parent uint64) ([]Mount, error) {
	ids, err := listmount(parent)
	if err != nil {
		return nil, err
	}
	var children []Mount
	for _, id := range ids {
		st, err := statmount(id)
		if errors.Is(err, unix.ENOENT) {
			continue // unmounted since listmount
		}
		if err != nil {
			return nil, err
		}
		if st.parent == parent {
			children = append(children, st.Mount)
		}
	}
	return children, nil
}

// listmount calls listmount(2), for which x/sys has no wrapper. It returns the unique IDs of all
// descendants of a mount, in ascending order.
func listmount(beneath uint64) ([]uint64, error) {
	const batch = 512
	var all []uint64
	req := struct {
		size, spare uint32
		id, last    uint64
	}{size: mntIDReqSize, id: beneath}
	for {
		var ids [batch]uint64
		n, _, errno := unix.Syscall6(unix.SYS_LISTMOUNT, uintptr(unsafe.Pointer(&req)), uintptr(unsafe.Pointer(&ids[0])), batch, 0, 0, 0)
		if errno != 0 {
			return nil, errno
		}
		all = append(all, ids[:n]...)
		if n < batch {
			return all, nil
		}
		req.last = ids[n-1]
	}
}
