package tree

import (
	"cmp"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// comparison holds the arguments of Correct.
type comparison struct {
	table       []mnt.Mount
	volumePath  string
	currentRoot func(e journal.Entry) string
}

// Correct returns the Pod's record as the mount table confirms it. A mount that matches its entry is
// kept. Any other mount in the tree, and any entry without a mount, is marked as revoking. If the
// tree itself is gone, all entries are dropped. currentRoot returns the current path of an entry's source directory,
// which differs from Record.Root after a rename; it is called only for an entry that does not match the table.
func (t *Tree) Correct(j journal.Pod, table []mnt.Mount, bootID string, currentRoot func(e journal.Entry) string) journal.Pod {
	c := comparison{table: table, volumePath: t.VolumePath(), currentRoot: currentRoot}
	if j.BootID != bootID {
		// Mounts do not survive a reboot, so no current mount is from this record.
		j = journal.Pod{UID: j.UID, Namespace: j.Namespace, Name: j.Name, Node: j.Node}
	}
	j.BootID = bootID
	j.Mounts = slices.Clone(j.Mounts)
	j.Held = slices.Clone(j.Held)
	tree, ok := mnt.FindMount(table, t.Path())
	if !ok || tree.Point != t.Path() {
		j.Tree, j.Publication, j.Mounts = nil, nil, nil
		j.StaleDevices = c.treeDevicesOnVolume()
		return j
	}
	publication := c.findPublication(j.Publication, tree)
	propagates := tree.Peer != 0
	if !describes(j.Tree, tree) || !propagates {
		// None of the mounts can be trusted. The tree itself stays if it is published: that shows that it
		// is complete, and it could not be replaced while a process such as gVisor has the volume open.
		j.Tree = &journal.TreeMount{Record: recordOf(tree), Invalid: publication == nil || !propagates}
		markRevoking(j.Mounts)
	}
	j.Mounts = c.correctEntries(j.Mounts, tree)
	j.Publication, j.StaleDevices = publication, nil
	if j.Publication == nil {
		j.StaleDevices = c.treeDevicesOnVolume()
	}
	if slices.Contains(j.StaleDevices, tree.Dev) {
		// A stale publication of this tree contains copies of its mounts, and cannot be unmounted before them.
		markRevoking(j.Mounts)
	}
	return j
}

// describes reports whether recorded, which may be nil, is the record of m.
func describes(recorded *journal.TreeMount, m mnt.Mount) bool {
	return recorded != nil && recorded.Record != nil && recorded.Record.Matches(m)
}

func recordOf(m mnt.Mount) *mnt.Record { return &mnt.Record{Dev: m.Dev, Root: m.Root, Flags: m.Flags} }

func markRevoking(entries []journal.Entry) {
	for i := range entries {
		entries[i].State = journal.Revoking
	}
}

// findPublication returns the tree's publication, or nil. It must be the topmost mount on the
// volume, have the tree's device and root and the right flags, and be a slave of the tree's peer group.
func (c comparison) findPublication(recorded *journal.TreeMount, tree mnt.Mount) *journal.TreeMount {
	m, ok := mnt.FindMount(c.table, c.volumePath)
	if !ok || m.Point != c.volumePath {
		return nil
	}
	showsTree := m.Dev == tree.Dev && m.Root == tree.Root
	receivesMounts := m.Master == tree.Peer
	hasFlags := m.Flags&mnt.PublicationFlags == mnt.PublicationFlags
	if !showsTree || !receivesMounts || !hasFlags {
		return nil
	}
	if describes(recorded, m) {
		return recorded
	}
	return &journal.TreeMount{Record: recordOf(m)}
}

// treeDevicesOnVolume returns the devices of all trees, of any agent, that are mounted on the volume.
func (c comparison) treeDevicesOnVolume() []mnt.Dev {
	var devs []mnt.Dev
	for _, m := range c.table {
		isTreeOnVolume := m.Point == c.volumePath && m.Source == mnt.TreeSource
		if isTreeOnVolume && !slices.Contains(devs, m.Dev) {
			devs = append(devs, m.Dev)
		}
	}
	return devs
}

// correctEntries corrects the recorded entries, and appends one for each other mount in the tree.
func (c comparison) correctEntries(recorded []journal.Entry, tree mnt.Mount) []journal.Entry {
	out := slices.Clone(recorded)
	for _, m := range c.table {
		target := m.RelativeTo(tree.Point)
		if m.Parent != tree.ID || target == "" {
			continue
		}
		hasEntry := slices.ContainsFunc(out, func(e journal.Entry) bool { return e.Target == target })
		if !hasEntry {
			out = append(out, journal.Entry{Target: target})
		}
	}
	for i, e := range out {
		point := path.Join(tree.Point, e.Target)
		at := slices.IndexFunc(c.table, func(m mnt.Mount) bool { return m.Parent == tree.ID && m.Point == point })
		if at < 0 { // not mounted, but its mount point may remain
			out[i].State = journal.Revoking
			continue
		}
		out[i] = c.correctEntry(e, c.table[at])
		if slices.ContainsFunc(c.table, func(top mnt.Mount) bool { return top.Parent == c.table[at].ID && top.Point == point }) {
			out[i].State = journal.Revoking // something else is mounted on top of it
		}
	}
	return out
}

// correctEntry returns e if it describes m, and otherwise an entry that revokes m.
func (c comparison) correctEntry(e journal.Entry, m mnt.Mount) journal.Entry {
	next := e.NextHolder // if the last agent was killed during a swap, m may be the replacement
	e.NextHolder = holder.Ref{}
	if e.State == journal.Mounted && e.Record != nil {
		rec := *e.Record
		if !rec.Matches(m) {
			rec.Root = c.currentRoot(e)
		}
		if rec.Matches(m) {
			e.Record = &rec
			return e
		}
	}
	e.State = journal.Revoking
	e.Record = recordOf(m)
	e.Holder = cmp.Or(next, e.Holder)
	return e
}
