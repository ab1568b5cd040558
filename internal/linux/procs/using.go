package procs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// A Use is something that a process has on a filesystem.
type Use struct {
	PID         int    // as the Pod's own programs see it; 0 for gVisor, which does not say for whom it is
	Description string // such as "open file"
	Dev         mnt.Dev
}

func (u Use) String() string {
	if u.PID == 0 {
		return "gVisor still has it, " + u.Description
	}
	return fmt.Sprintf("process %d still has it (%s)", u.PID, u.Description)
}

// FindUses finds what the processes have open, run, map or stand in on the filesystems devs,
// on mounts that are not among shown, the mountinfo ids of those that stand: a mount that
// was taken away lives on for who uses it. Of each process the first use is enough.
//
// What the container runtime opened on the node and handed on is left out. It may ask
// storage: put a deadline on the call. When ctx ends, so does the look. Errors:
// ErrCannotTell beside what was found.
func (f *Finder) FindUses(ctx context.Context, ps []Process, devs map[mnt.Dev]bool, attached map[int]bool) ([]Use, error) {
	nodeMountIDs := sync.OnceValue(f.nodeMountIDs) // read where there is something to compare
	isDetached := func(dev mnt.Dev, mount int) bool { return devs[dev] && !attached[mount] && !nodeMountIDs()[mount] }
	var found []Use
	var readErrs readErrors
	for _, p := range ps {
		u, err := f.firstUse(ctx, p, isDetached, &readErrs)
		readErrs.add(p.PID, err)
		if u.Description != "" {
			found = append(found, u)
		}
	}
	return found, readErrs.err("users of a mount")
}

// nodeMountIDs are the ids in the table of the node's first process, none where it cannot be
// read.
func (f *Finder) nodeMountIDs() map[int]bool {
	table, _ := os.ReadFile(filepath.Join(f.dir, "1/mountinfo"))
	ids := map[int]bool{}
	for line := range strings.Lines(string(table)) {
		first, _, _ := strings.Cut(line, " ")
		id, _ := strconv.Atoi(first)
		ids[id] = true
	}
	return ids
}

// firstUse finds one thing that a process has on a mount that is gone, the zero Use where there
// is none. unread is told what could not be looked at.
func (f *Finder) firstUse(ctx context.Context, p Process, isDetached func(dev mnt.Dev, mount int) bool, readErrs *readErrors) (Use, error) {
	d, err := f.reopen(p)
	if err != nil {
		return Use{}, err
	}
	defer d.Close()
	links := []struct{ path, what string }{{"cwd", "working directory"}, {"root", "root directory"}, {"exe", "running program"}}
	for dir, what := range map[string]string{"fd": "open file", "map_files": "mapped file"} {
		entries, err := os.ReadDir(d.path(dir))
		readErrs.add(p.PID, err)
		for _, e := range entries {
			links = append(links, struct{ path, what string }{dir + "/" + e.Name(), what})
		}
	}
	for _, link := range links {
		if err := ctx.Err(); err != nil {
			return Use{}, err
		}
		var stx unix.Statx_t
		err := unix.Statx(int(d.Fd()), link.path, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, unix.STATX_MNT_ID, &stx)
		readErrs.add(p.PID, err)
		if dev := (mnt.Dev{Major: stx.Dev_major, Minor: stx.Dev_minor}); err == nil && isDetached(dev, int(stx.Mnt_id)) {
			if d.goferContainer() != "" {
				return Use{Description: "for one of its programs, or in its cache until one looks there", Dev: dev}, nil
			}
			return Use{PID: d.namespacePID(p.PID), Description: link.what, Dev: dev}, nil
		}
	}
	return Use{}, nil
}

// namespacePID is the process's number in its own pid namespace, where it is known, and else pid.
func (d procDir) namespacePID(pid int) int {
	status, _ := os.ReadFile(d.path("status"))
	_, after, _ := strings.Cut(string(status), "\nNSpid:")
	line, _, _ := strings.Cut(after, "\n")
	if all := strings.Fields(line); len(all) > 0 {
		if inner, err := strconv.Atoi(all[len(all)-1]); err == nil {
			return inner
		}
	}
	return pid
}
