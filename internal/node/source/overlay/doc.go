// Package overlay keeps the views of a node: the private, writable overlay filesystems behind mounts with
// the mode cow. docs/adr/0036 gives the reasons for this design.
//
// A view holds one writable copy (grant.Copy), and outlives the mounts in the Pod's tree, which are bind mounts
// of it. It also outlives its grant, the agent and a reboot, until it is discarded. Its directory contains:
//
//	view.json   the record, written last and removed first: without it, the directory is garbage
//	granted     exists while the entry has been granted without a break since access to the base was checked
//	unsaved     exists while a workspace may have changes that are not on the claim (docs/adr/0046)
//	index/      describes the upper directory of a workspace at its last save
//	disk.img    an ext4 image of the view's size, allocated in full
//	disk/       that image, mounted through a loop device; it holds upper/ and work/
//	base/       a read-only bind mount of the base, or an empty directory
//	merged/     the overlay of disk/upper, an optional snapshot, and base/
//	idmapped-*/ for a Pod with a user namespace, the mounts of those layers that the overlay uses. All others, and the
//	            files, have the Pod's own IDs
//
// The layout of a store on disk is:
//
//	Root/views/POD-UID.HASH   one view; HASH is a digest of its target, user, base and snapshot
//	Root/reserved/POD-UID     what is left of the disk space that a Pod has reserved
//	Root/saved/COPY-ID        the image of a released workspace, until it is evicted or opened again
//	Root/snapshots            the cache of unpacked snapshots, which views share as a lower layer
package overlay
