package mnt

import (
	"path"
	"strings"
)

// IsShared reports whether the mount that contains p is in a peer group, so that mounts below it
// propagate to the node and its Pods.
func IsShared(mounts []Mount, p string) bool {
	m, ok := FindMount(mounts, p)
	return ok && m.Peer != 0
}

// FindMount returns the mount that contains the absolute path p, by walking the mount tree as the
// kernel's path lookup does. Taking the longest mount point or the last line would be wrong: a
// mount can be hidden by one that is attached higher up, and a propagated mount is inserted beneath
// an existing one.
func FindMount(mounts []Mount, p string) (Mount, bool) {
	listed := make(map[int]bool, len(mounts))
	for _, m := range mounts {
		listed[m.ID] = true
	}
	isRoot := func(m Mount) bool { return m.Parent == m.ID || !listed[m.Parent] }
	cur, found := firstCrossed(mounts, p, isRoot)
	for range mounts { // ends the walk even if the table has a cycle
		next, ok := firstCrossed(mounts, p, func(m Mount) bool { return m.Parent == cur.ID && m.ID != cur.ID })
		if !ok {
			break
		}
		cur = next
	}
	return cur, found
}

// Subtree returns the mount that contains p, and its descendants whose mount points are at or below
// p. For paths below p, FindMount gives the same result on the subtree as on the whole table.
func Subtree(mounts []Mount, p string) []Mount {
	on, ok := FindMount(mounts, p)
	if !ok {
		return nil
	}
	children := make(map[int][]Mount, len(mounts))
	for _, m := range mounts {
		if m.ID != m.Parent && Within(p, m.Point) {
			children[m.Parent] = append(children[m.Parent], m)
		}
	}
	part := []Mount{on}
	for i := 0; i < len(part); i++ {
		part = append(part, children[part[i].ID]...)
		delete(children, part[i].ID)
	}
	return part
}

// firstCrossed returns the first mount that a lookup of p crosses among those that satisfy
// hasParent: the one with the shortest mount point.
func firstCrossed(mounts []Mount, p string, hasParent func(Mount) bool) (first Mount, found bool) {
	for _, m := range mounts {
		if !hasParent(m) || !Within(m.Point, p) {
			continue
		}
		if !found || len(m.Point) < len(first.Point) {
			first, found = m, true
		}
	}
	return first, found
}

// Within reports whether the absolute path p is dir or is below it. The check is lexical.
func Within(dir, p string) bool {
	dir = path.Clean(dir)
	p = path.Clean(p)
	if p == dir || dir == "/" {
		return true
	}
	rest, hasPrefix := strings.CutPrefix(p, dir)
	return hasPrefix && strings.HasPrefix(rest, "/")
}
