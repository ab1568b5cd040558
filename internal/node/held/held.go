// Package held detects mounts that a process can still access after they were unmounted. That happens in two ways:
// the process has a file open in it, which makes the unmount fail with EBUSY, or it has a copy of the mount in its own
// mount namespace. See docs/design/mounts.md#held-mounts.
package held

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

const (
	// searchTimeout ends a slow search with a partial result, and blockedTimeout abandons one that is blocked.
	searchTimeout  = 4 * time.Second
	blockedTimeout = 5 * time.Second
)

// Processes inspects the processes of Pods. *procs.Finder implements it.
type Processes interface {
	List(uid string) ([]procs.Process, error)
	Mounts(p procs.Process) ([]mnt.Mount, error)
	Describe(p procs.Process) string
	FindUses(ctx context.Context, ps []procs.Process, devs map[mnt.Dev]bool, visible map[int]bool) ([]procs.Use, error)
}

// Search searches a Pod's processes for unmounted mounts.
type Search struct {
	Processes Processes
	Budget    *deadline.Budget
	Root      string // the agent's directory, which no Reason reveals
	PodUID    string

	Candidates, AlreadyHeld []journal.Held
	Granted                 []mnt.Record // mounts that the Pod is entitled to
	OtherVolumes            []string     // mount paths of its other volumes
}

// Run returns the candidates with Reason set, or with Reason "" if they are not held. If the search
// is incomplete, all of them count as held.
func (s *Search) Run(ctx context.Context) []journal.Held {
	// A blocked search outlives this call, so it gets its own slices.
	own := *s
	own.Candidates = slices.Clone(s.Candidates)
	own.AlreadyHeld = slices.Clone(s.AlreadyHeld)
	searchCtx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	search := func() ([]journal.Held, error) { return own.run(searchCtx), nil }
	found, err := deadline.Do(ctx, s.Budget, blockedTimeout, search, nil, s.budgetKey())
	if err != nil {
		found = slices.Clone(s.Candidates)
		for i := range found {
			found[i].Reason = s.inconclusive(err)
		}
	}
	return found
}

// budgetKey limits the Pod's searches that are blocked.
func (s *Search) budgetKey() deadline.Key { return deadline.Key{Name: "uses:" + s.PodUID, Limit: 2} }

// run implements Run. It may block indefinitely, and modifies s.Candidates.
func (s *Search) run(ctx context.Context) []journal.Held {
	ps, err := s.Processes.List(s.PodUID)
	for i := range s.Candidates {
		s.Candidates[i].Reason = ""
	}
	if len(ps) == 0 && err == nil {
		return s.Candidates
	}
	visible, copiesErr := s.findCopies(ctx, ps)
	devices := map[mnt.Dev]bool{}
	for _, h := range s.Candidates {
		devices[h.Record.Dev] = true
		for _, nested := range h.Nested {
			devices[nested.Dev] = true
		}
	}
	uses, usesErr := s.Processes.FindUses(ctx, ps, devices, visible)
	err = errors.Join(err, copiesErr, usesErr)
	for i := range s.Candidates {
		h := &s.Candidates[i]
		use := slices.IndexFunc(uses, func(u procs.Use) bool { return s.attributes(u, *h) })
		switch {
		case h.Reason != "": // findCopies has found it
		case use >= 0:
			h.BusyExplained = true
			h.Reason = uses[use].String()
		case err != nil:
			h.Reason = s.inconclusive(err)
		case h.Busy && !h.BusyExplained:
			h.Reason = "the kernel reported it busy, although no process of the Pod was found using it"
		}
	}
	return s.Candidates
}

// attributes reports whether u is a use of h. A use identifies only the filesystem, so it is
// attributed to the busy mounts of that filesystem, or to all of them if none was busy.
func (s *Search) attributes(u procs.Use, h journal.Held) bool {
	if !h.OnDevice(u.Dev) {
		return false
	}
	busyOnDevice := func(other journal.Held) bool { return other.Busy && other.OnDevice(u.Dev) }
	anyWasBusy := slices.ContainsFunc(slices.Concat(s.Candidates, s.AlreadyHeld), busyOnDevice)
	return h.Busy || !anyWasBusy
}

// findCopies sets the Reason of each candidate that has a copy in a mount namespace of the
// processes. It returns the IDs of all mounts in those namespaces.
func (s *Search) findCopies(ctx context.Context, ps []procs.Process) (visible map[int]bool, err error) {
	visible = map[int]bool{}
	seenNamespaces, seenContainers := map[uint64]bool{}, map[string]bool{}
	for _, p := range ps { // sorted by start time
		if ctx.Err() != nil {
			return visible, errors.Join(err, ctx.Err())
		}
		isContainerInit := !seenContainers[p.Container]
		seenContainers[p.Container] = true
		if seenNamespaces[p.MountNS] {
			continue
		}
		mounts, readErr := s.Processes.Mounts(p)
		if errors.Is(readErr, procs.ErrExited) {
			continue
		}
		seenNamespaces[p.MountNS] = true
		err = errors.Join(err, readErr)
		for _, m := range mounts {
			visible[m.ID] = true
			// Trust a volume's path only in the container's own namespace. In another one, the tenant may
			// have mounted anything over it.
			isOtherVolume := isContainerInit && slices.Contains(s.OtherVolumes, m.Point)
			isGranted := slices.ContainsFunc(s.Granted, func(rec mnt.Record) bool { return rec.Matches(m) })
			if isOtherVolume || isGranted {
				continue
			}
			for i := range s.Candidates {
				if s.Candidates[i].HasCopy(m) {
					s.Candidates[i].Reason = fmt.Sprintf("process %d has a copy of the mount at %q", p.PID, m.Point)
				}
			}
		}
	}
	return visible, err
}

// inconclusive returns the Reason for a search that failed with err.
func (s *Search) inconclusive(err error) string {
	cause := strings.NewReplacer(s.Root, "", "\n", "; ").Replace(err.Error())
	switch {
	case errors.Is(err, procs.ErrTooLarge):
		cause = procs.ErrTooLarge.Error()
	case errors.Is(err, context.DeadlineExceeded):
		cause = "searching the Pod's processes took longer than " + searchTimeout.String()
	}
	return "it is unknown whether a process still uses it: " + cause
}
