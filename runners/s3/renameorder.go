package main

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"
)

// orderedFiles is how many of the newest files of a tree, and of each directory in it, are copied one by one.
const orderedFiles = 3

// commitFilePattern matches the names with which Spark, PyTorch, Orbax and others declare a directory complete.
var commitFilePattern = regexp.MustCompile(`(?i)/[._]*(success|commit|complete|done|ready|metadata|manifest)[^/0-9]*$`)

// copyOrder divides the objects of a directory into batches, which are copied one after the other. A job
// that resumes trusts the file that it wrote last, so that must appear last. Copying all files one by one
// would take minutes, so only the newest ones and commit files wait for the older ones.
//
// stored has the exact times of this mount's uploads, by path.
func copyOrder(objects []*renamedObject, stored map[string]time.Time) (batches [][]*renamedObject) {
	sortByAge(objects, stored)
	markersByDepth := map[int][]*renamedObject{}
	var unordered, ordered []*renamedObject // newest first
	orderedIn := map[string]int{}           // how many files of each directory are in ordered
	for _, o := range slices.Backward(objects) {
		dir := path.Dir(o.Path)
		switch {
		case o.isMarker():
			depth := depthOf(o.Path)
			markersByDepth[depth] = append(markersByDepth[depth], o)
		case orderedIn[dir] < orderedFiles || commitFilePattern.MatchString(o.Path):
			orderedIn[dir]++
			ordered = append(ordered, o)
		default:
			unordered = append(unordered, o)
		}
	}
	// Parents come first, for servers that store real directories.
	for _, depth := range slices.Sorted(maps.Keys(markersByDepth)) {
		batches = append(batches, markersByDepth[depth])
	}
	if len(unordered) > 0 {
		batches = append(batches, unordered)
	}
	steps := groupPeers(ordered)
	slices.Reverse(steps)
	return append(batches, steps...)
}

// groupPeers divides files, which are sorted newest first, into batches in the same order. Each of the newest files
// has a batch of its own. An older file shares a batch with the peers that are next to it.
func groupPeers(files []*renamedObject) (batches [][]*renamedObject) {
	for i, file := range files {
		last := len(batches) - 1
		if i > orderedFiles && arePeers(file.Path, batches[last][0].Path) {
			batches[last] = append(batches[last], file)
		} else {
			batches = append(batches, []*renamedObject{file})
		}
	}
	return batches
}

func depthOf(relPath string) int { return strings.Count(relPath, "/") }

// arePeers reports whether two files have the same name and depth, as those of a table's partitions have. Their order
// does not matter, because neither declares the other complete.
func arePeers(a, b string) bool {
	return path.Base(a) == path.Base(b) && depthOf(a) == depthOf(b)
}

// sortByAge sorts the oldest object first. S3's times are whole seconds. Unless this mount has uploaded all
// files of one second, it takes for the newest what looks most like a commit file.
func sortByAge(objects []*renamedObject, stored map[string]time.Time) {
	isInexact := map[int64]bool{}           // the times at which another client has uploaded a file
	commitScore := map[*renamedObject]int{} // 1 for a commit file
	for _, o := range objects {
		if stored[o.Path].IsZero() && !o.isMarker() {
			isInexact[o.Modified.UnixNano()] = true
		}
		if commitFilePattern.MatchString(o.Path) {
			commitScore[o] = 1
		}
	}
	slices.SortFunc(objects, func(a, b *renamedObject) int {
		order := a.Modified.Compare(b.Modified)
		if order == 0 && !isInexact[a.Modified.UnixNano()] {
			return stored[a.Path].Compare(stored[b.Path])
		}
		return cmp.Or(
			order,
			cmp.Compare(commitScore[a], commitScore[b]),   // commit files last
			cmp.Compare(depthOf(b.Path), depthOf(a.Path)), // then those near the top
			cmp.Compare(b.Size, a.Size),                   // then small ones
			cmp.Compare(a.Path, b.Path),
		)
	})
}
