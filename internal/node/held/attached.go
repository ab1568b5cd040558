package held

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// Attached is a mount that is still in a Pod's tree, and that is the Pod's only mount of its filesystem.
type Attached struct {
	// Dev is the device of the mount's filesystem, and Tree that of the tree.
	Dev, Tree mnt.Dev
	// IsRoot is true if containers will leave the mount first (package pivot). Root directories and copies of the mount
	// are then ignored.
	IsRoot bool
}

// FindUser says which process would keep its access to a mount if that were unmounted now, or returns "" if none would.
// It changes nothing, and ignores the mounts that s lists.
func (s *Search) FindUser(ctx context.Context, mount Attached) (reason string) {
	searchCtx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	search := func() (string, error) { return s.findUser(searchCtx, mount) }
	reason, err := deadline.Do(ctx, s.Budget, blockedTimeout, search, nil, s.budgetKey())
	if err != nil {
		return s.inconclusive(err)
	}
	return reason
}

// findUser implements FindUser. It may block indefinitely.
func (s *Search) findUser(ctx context.Context, mount Attached) (reason string, _ error) {
	ps, err := s.Processes.List(s.PodUID)
	errs := []error{err}
	seenNamespaces := map[uint64]bool{}
	for _, p := range ps {
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		uses, err := s.Processes.FindUses(ctx, []procs.Process{p}, map[mnt.Dev]bool{mount.Dev: true}, nil)
		endsWithPivot := func(u procs.Use) bool { return mount.IsRoot && u.Description == procs.RootDirectory }
		if uses = slices.DeleteFunc(uses, endsWithPivot); len(uses) > 0 {
			return fmt.Sprintf("%s uses it (%s)", s.Processes.Describe(p), uses[0].Description), nil
		}
		errs = append(errs, err)
		if mount.IsRoot || seenNamespaces[p.MountNS] {
			continue
		}
		table, err := s.Processes.Mounts(p)
		if errors.Is(err, procs.ErrExited) {
			continue
		}
		seenNamespaces[p.MountNS] = true
		if point := mount.lastingCopy(table); point != "" {
			return fmt.Sprintf("%s has a copy of the mount at %.100q", s.Processes.Describe(p), point), nil
		}
		errs = append(errs, err)
	}
	return "", errors.Join(errs...)
}

// lastingCopy returns the mount point of a copy that an unmount does not propagate to, or "" if the table has none. It
// propagates to those whose parent is a slave of the tree.
func (a Attached) lastingCopy(table []mnt.Mount) string {
	followsTree := map[int]bool{}
	for _, m := range table {
		followsTree[m.ID] = m.Dev == a.Tree && m.Master != 0
	}
	for _, m := range table {
		if m.Dev == a.Dev && !followsTree[m.Parent] {
			return m.Point
		}
	}
	return ""
}
