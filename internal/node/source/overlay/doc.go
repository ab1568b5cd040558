// Package overlay keeps the views of a node: the private, writable overlay filesystems behind mounts with
// the mode cow. docs/adr/0036 gives the reasons for this design.
//
// A view belongs to one target of one Pod, and outlives the mounts in the Pod's tree, which are bind mounts
// of it. It also outlives the agent and a reboot, until it is reset or discarded. Its directory contains:
//
//	view.json   the record, written last and removed first: without it, the directory is garbage
//	disk.img    an ext4 image of the view's size, allocated in full
//	disk/       that image, mounted through a loop device; it holds upper/ and work/
//	base/       a read-only bind mount of the base, or an empty directory
//	merged/     the overlay of disk/upper, an optional snapshot, and base/
//
// The layout of a store on disk is:
//
//	Root/views/POD-UID.HASH   one view; HASH is a digest of its target
//	Root/snapshots            the cache of unpacked snapshots, which views share as a lower layer
package overlay
