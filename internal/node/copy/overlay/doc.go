// Package overlay prepares, mounts, freezes, grows and removes the copies of a node. A copy is the private, writable
// filesystem behind a mount with the mode cow: the kernel's overlay of an ext4 image over a read-only base.
// docs/design/mounts.md#writable-copies gives the reasons for this design.
//
// The package knows only the node's disk. Package workspace moves the content of a copy to and from the
// store, through [Layers] and [Draft].
//
// The mounts in a Pod's tree are bind mounts of a copy. The copy outlives them, its grant, the agent and a reboot, until
// it is removed. Its directory contains:
//
//	copy.json   the record, with the format's version; written last and removed first: without it, the directory is garbage
//	granted     exists while the entry has been granted without a break since access to the base was checked
//	unsaved     exists while the copy of a workspace may have changes that are stored nowhere else
//	rewinding   replaces unsaved while that copy gets the content of a checkpoint
//	index/      lets the next save of a workspace find what has changed
//	disk.img    an ext4 image of the copy's size, allocated in full
//	disk/       that image, mounted through a loop device; it holds upper/, work/ and the file slack, which
//	            keeps space from the tenant for the next restore
//	base/       a read-only bind mount of the base, or an empty directory
//	init-layer/ what the base's source adds to it, if anything: see Hooks
//	merged/     the overlay of disk/upper, a fork's pinned checkpoint, an optional snapshot, init-layer/ and base/
//	idmapped-*/ for a Pod with a user namespace, the mounts of those layers that the overlay uses. All others, and the
//	            files, have the Pod's own IDs
//
// Settings.Root contains:
//
//	copies/POD-UID.HASH   one copy; HASH is a digest of its target, user, base, snapshot and workspace
//	reserved/POD-UID      what is left of the disk space that a Pod has reserved
//	saved/COPY-ID         the image of a released workspace, until it is evicted or used again
//	saved/packs/          the cache of the store's packs, which package store keeps
//	pinned/               the unpacked checkpoints beneath forks; package unpacked keeps this cache and the next two
//	snapshots/            the unpacked snapshots
//	bases/                the Git bases that were unpacked from the store
package overlay
