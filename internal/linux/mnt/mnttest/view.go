package mnttest

import (
	"path"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// MountPath is the mount point of the Pod's volume in a View.
const MountPath = "/mnt/datalayer"

// View simulates a container: a separate mount namespace with the Pod's volume at MountPath.
type View struct {
	t  *Table
	ns *namespace
}

// Container starts a container with a recursive bind mount of volume. Later mounts in the volume
// propagate into it (mountPropagation: HostToContainer).
func (t *Table) Container(volume string) *View {
	return t.container(volume, t.makeSlave)
}

// IsolatedContainer starts a container into which later mounts in volume do not propagate (mountPropagation: None).
func (t *Table) IsolatedContainer(volume string) *View {
	return t.container(volume, t.makePrivate)
}

func (t *Table) container(volume string, propagation func(*mount)) *View {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, root := t.node.resolve(volume)
	return t.newView(m, root, propagation)
}

// newView creates a namespace with a recursive copy of the directory root of m at MountPath.
func (t *Table) newView(m *mount, root string, propagation func(*mount)) *View {
	rootfs := t.newMount(t.newFilesystem(memoryMajor, "overlay", "overlay", "/"), "/")
	ns := &namespace{root: rootfs}
	rootfs.ns = ns
	c := t.cloneTree(m, root)
	propagation(c)
	link(c, rootfs, MountPath)
	return &View{t: t, ns: ns}
}

// UnsharePrivate simulates a process in the container that creates a private copy of its mount
// namespace, as any user can in a user namespace. Unmounts on the node do not propagate into the
// copy.
func (v *View) UnsharePrivate() *View {
	v.t.mu.Lock()
	defer v.t.mu.Unlock()
	volume := v.ns.root.childAt(MountPath)
	return v.t.newView(volume, volume.root, v.t.makePrivate)
}

// Mounts returns the container's mount table: its root, the volume at MountPath, and the mounts
// below the volume.
func (v *View) Mounts() []mnt.Mount {
	v.t.mu.Lock()
	defer v.t.mu.Unlock()
	return v.ns.list()
}

// Hold simulates a process in the container with an open file in the topmost mount at target, a
// path relative to the volume ("" for the volume itself).
func (v *View) Hold(target string) (release func()) {
	v.t.mu.Lock()
	defer v.t.mu.Unlock()
	return v.t.hold(v.t.mountAt(v.ns, path.Join(MountPath, target)))
}

// Stop stops the container, which removes its mounts and closes its open files.
func (v *View) Stop() {
	v.t.mu.Lock()
	defer v.t.mu.Unlock()
	for _, m := range v.ns.root.tree() {
		v.t.leavePeerGroup(m)
		m.ns, m.master, m.holds = nil, nil, 0
		v.t.forget(m)
	}
	v.ns.root.children = nil
}
