package agent

import (
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// places are where a Pod's mounts stand on this node.
type places struct {
	tree, volume string
}

// sameRoot tells whether the mount at target still has the directory that the
// record names, although its name has changed. It is asked only then.
type sameRoot func(target string, rec mnt.Record) (root string, ok bool)

// reconciled compares a Pod's record with the mount table and returns the record
// as the table proves it. What matches what the journal recorded when it was
// mounted is adopted; anything else that stands becomes an entry to revoke, and
// what does not stand is dropped. It decides only; nothing is mounted or
// unmounted here.
func reconciled(j journal.Pod, mounts []mnt.Mount, at places, bootID string, renamed sameRoot) journal.Pod {
	if j.BootID != bootID {
		// Mounts do not survive a reboot. Whatever stands is not from this record.
		j = journal.Pod{UID: j.UID, Namespace: j.Namespace, Name: j.Name, Node: j.Node}
	}
	j.BootID = bootID
	j.Mounts, j.Held = slices.Clone(j.Mounts), slices.Clone(j.Held)
	tree, stands := treeMount(mounts, at.tree)
	if !stands {
		j.Tree, j.Publication, j.Mounts = nil, nil, nil
		j.StaleDevices = ours(mounts, at.volume)
		return j
	}
	published := publication(j.Publication, mounts, tree, at.volume)
	if j.Tree == nil || j.Tree.Record == nil || !j.Tree.Record.Matches(tree) || tree.Peer == 0 {
		// A tree that the journal does not know, or not completely, or that
		// nothing propagates from. It is known well enough to be taken down: by
		// its place. One that is published was made completely, and stays: while
		// a program has the volume open, as gVisor has, no other can take its place.
		j.Tree = &journal.TreeMount{Record: &mnt.Record{Dev: tree.Dev, Root: tree.Root, Flags: tree.Flags}, Invalid: published == nil || tree.Peer == 0}
		revokeAllOf(j.Mounts)
	}
	j.Mounts = entries(j.Mounts, mounts, tree, renamed)
	j.Publication, j.StaleDevices = published, nil
	if j.Publication == nil {
		j.StaleDevices = ours(mounts, at.volume)
	}
	if slices.Contains(j.StaleDevices, tree.Dev) {
		// Whatever was made of this tree has the grants in it, and can be taken
		// away once they have gone.
		revokeAllOf(j.Mounts)
	}
	return j
}

func revokeAllOf(entries []journal.Entry) {
	for i := range entries {
		entries[i].State = journal.Revoking
	}
}

// treeMount finds the tree at its place. The topmost one counts.
func treeMount(mounts []mnt.Mount, point string) (mnt.Mount, bool) {
	m, ok := mnt.FindMount(mounts, point)
	return m, ok && m.Point == path.Clean(point)
}

// publication recognises the tree's publication by device, root, flags and the
// peer group it is a slave of. The topmost mount of the volume counts: what is
// beneath it nobody sees.
func publication(known *journal.TreeMount, mounts []mnt.Mount, tree mnt.Mount, volume string) *journal.TreeMount {
	m, ok := mnt.FindMount(mounts, volume)
	if !ok || m.Point != volume || m.Dev != tree.Dev || m.Root != tree.Root || m.Master != tree.Peer ||
		m.Flags&mnt.PublicationFlags != mnt.PublicationFlags {
		return nil
	}
	if known != nil && known.Record != nil && known.Record.Matches(m) {
		return known
	}
	return &journal.TreeMount{Record: &mnt.Record{Dev: m.Dev, Root: m.Root, Flags: m.Flags}}
}

// ours are the filesystems on the volume that some agent made for a tree.
func ours(mounts []mnt.Mount, volume string) []mnt.Dev {
	var devs []mnt.Dev
	for _, m := range mounts {
		if m.Point == volume && m.Source == mnt.TreeSource && !slices.Contains(devs, m.Dev) {
			devs = append(devs, m.Dev)
		}
	}
	return devs
}

// entries are the grants that stand in the tree or may have left something in it, with
// what is to become of them. What the journal does not know comes last.
func entries(known []journal.Entry, mounts []mnt.Mount, tree mnt.Mount, renamed sameRoot) []journal.Entry {
	out := slices.Clone(known)
	for _, m := range mounts {
		target := m.RelativeTo(tree.Point)
		if m.Parent == tree.ID && target != "" && !slices.ContainsFunc(out, func(e journal.Entry) bool { return e.Target == target }) {
			out = append(out, journal.Entry{Target: target})
		}
	}
	for i, e := range out {
		point := path.Join(tree.Point, e.Target)
		at := slices.IndexFunc(mounts, func(m mnt.Mount) bool { return m.Parent == tree.ID && m.Point == point })
		if at < 0 { // it does not stand, but its empty folder may
			out[i].State = journal.Revoking
			continue
		}
		out[i] = proven(e, mounts[at], renamed)
		if slices.ContainsFunc(mounts, func(on mnt.Mount) bool { return on.Parent == mounts[at].ID && on.Point == point }) {
			out[i].State = journal.Revoking // something else stands on it
		}
	}
	return out
}

// proven adopts the entry, or turns it into one that is to be revoked.
func proven(e journal.Entry, m mnt.Mount, renamed sameRoot) journal.Entry {
	if e.State == journal.Mounted && e.Record != nil {
		if e.Record.Matches(m) {
			return e
		}
		if root, ok := renamed(e.Target, *e.Record); ok {
			rec := *e.Record
			rec.Root = root
			e.Record = &rec
			if rec.Matches(m) {
				return e
			}
		}
	}
	e.State = journal.Revoking
	e.Record = &mnt.Record{Dev: m.Dev, Root: m.Root, Flags: m.Flags}
	return e
}
