package procs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Use is a reference that a process holds to a filesystem.
type Use struct {
	PID         int    // in the Pod's PID namespace; 0 under gVisor, which hides the process
	Description string // the type of reference, such as "open file"
	Dev         mnt.Dev
}

// RootDirectory is the Description of a process's Use only if it holds no other reference to that filesystem.
const RootDirectory = "root directory"

func (u Use) String() string {
	if u.PID == 0 {
		return "gVisor still uses it, " + u.Description
	}
	return fmt.Sprintf("process %d still uses it (%s)", u.PID, u.Description)
}

// FindUses finds the processes in ps that still use a detached mount, which stays alive as long as
// it is referenced. It checks the working directory, root directory, executable, open files and
// mapped files, and returns at most one Use per process and device.
//
// A mount counts if its device is in devs and its mountinfo ID is not in attached. Mounts of the
// node's own namespace do not count: the container runtime opens files there and passes them to the
// container.
//
// The call may block on storage, so apply a timeout. It stops when ctx is done. Errors:
// ErrIncomplete with a partial result, also if a descriptor waits in a socket.
func (f *Finder) FindUses(ctx context.Context, ps []Process, devs map[mnt.Dev]bool, attached map[int]bool) ([]Use, error) {
	search := &useSearch{devs: devs, attached: attached, nodeMounts: sync.OnceValue(f.nodeMounts), superblocks: map[mnt.Dev]mnt.Dev{}}
	var found []Use
	var readErrs readErrors
	for _, p := range ps {
		uses, err := f.firstUses(ctx, p, search, &readErrs)
		readErrs.add(p.PID, err)
		found = append(found, uses...)
	}
	return found, readErrs.err("users of a mount")
}

// mountSet has the IDs and devices of a mount table.
type mountSet struct {
	ids  map[int]bool
	devs map[mnt.Dev]bool
}

// nodeMounts returns the mounts in the mountinfo of pid 1. The set is empty if that file cannot be read.
func (f *Finder) nodeMounts() mountSet {
	table, _ := mnt.ReadMountinfo(filepath.Join(f.dir, "1/mountinfo"))
	set := mountSet{ids: map[int]bool{}, devs: map[mnt.Dev]bool{}}
	for _, m := range table {
		set.ids[m.ID], set.devs[m.Dev] = true, true
	}
	return set
}

// useSearch is the state of one call of FindUses.
type useSearch struct {
	devs       map[mnt.Dev]bool
	attached   map[int]bool
	nodeMounts func() mountSet // read only if there is a candidate
	// superblocks caches the results of superblockDevice, by st_dev.
	superblocks map[mnt.Dev]mnt.Dev
}

// match returns the device of a file's mount, and whether that mount counts.
func (s *useSearch) match(path string, stx *unix.Statx_t) (dev mnt.Dev, counts bool, err error) {
	dev, mount := mnt.Dev{Major: stx.Dev_major, Minor: stx.Dev_minor}, int(stx.Mnt_id)
	if s.attached[mount] {
		return dev, false, nil
	}
	deviceIsUncertain := !s.devs[dev] && mayHavePseudoDevice(stx) && !s.nodeMounts().devs[dev]
	if deviceIsUncertain {
		superblock, isKnown := s.superblocks[dev]
		if !isKnown {
			if superblock, err = superblockDevice(path); err != nil {
				return dev, false, err
			}
			s.superblocks[dev] = superblock
		}
		dev = superblock
	}
	return dev, s.devs[dev] && !s.nodeMounts().ids[mount], nil
}

// firstUses returns, for each device, the first reference that p holds to a detached mount of it.
// Errors for individual references are added to readErrs.
func (f *Finder) firstUses(ctx context.Context, p Process, search *useSearch, readErrs *readErrors) (uses []Use, err error) {
	d, err := f.reopen(p)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	for _, link := range d.references(p.PID, readErrs) {
		if err := ctx.Err(); err != nil {
			return uses, err
		}
		var stx unix.Statx_t
		err := unix.Statx(int(d.Fd()), link.path, unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, unix.STATX_MNT_ID|unix.STATX_TYPE|unix.STATX_INO, &stx)
		if err != nil {
			readErrs.add(p.PID, err)
			continue
		}
		if stx.Mode&unix.S_IFMT == unix.S_IFSOCK && d.queuesDescriptors(link) {
			readErrs.add(d.namespacePID(p.PID), errQueuedDescriptor)
		}
		dev, counts, err := search.match(d.path(link.path), &stx)
		readErrs.add(p.PID, err)
		alreadyFound := slices.ContainsFunc(uses, func(u Use) bool { return u.Dev == dev })
		if alreadyFound || !counts {
			continue
		}
		if d.isGVisor() {
			uses = append(uses, Use{Description: "for one of its processes, or in its cache until the path is accessed again", Dev: dev})
		} else {
			uses = append(uses, Use{PID: d.namespacePID(p.PID), Description: link.description, Dev: dev})
		}
	}
	return uses, nil
}

// errQueuedDescriptor makes a search incomplete, because the kernel does not reveal which file that is. Nor does it
// return EBUSY for it, if the file was opened in a container that has exited since, or through a mount that was detached.
var errQueuedDescriptor = errors.New("one of its sockets contains a file descriptor that it has not received")

// queuesDescriptors reports whether descriptors that were sent with SCM_RIGHTS wait in a socket; see unix(7).
func (d procDir) queuesDescriptors(socket reference) bool {
	info, _ := os.ReadFile(d.path("fdinfo/" + filepath.Base(socket.path))) // it may have been closed
	_, count, isUnixSocket := strings.Cut(string(info), "\nscm_fds: ")
	return isUnixSocket && !strings.HasPrefix(count, "0\n")
}

// reference is a link in /proc/PID to a file or directory that the process uses.
type reference struct {
	path        string // relative to /proc/PID
	description string // see Use.Description
}

// references lists the references of the process. It adds a failure to list some of them to readErrs.
func (d procDir) references(pid int, readErrs *readErrors) []reference {
	links := []reference{{"cwd", "working directory"}, {"exe", "running program"}}
	for dir, description := range map[string]string{"fd": "open file", "map_files": "mapped file"} {
		entries, err := os.ReadDir(d.path(dir))
		readErrs.add(pid, err)
		for _, e := range entries {
			links = append(links, reference{dir + "/" + e.Name(), description})
		}
	}
	return append(links, reference{"root", RootDirectory})
}

// Describe names a process to the Pod's user: by its pid in the Pod, and by its command, which the process has chosen.
func (f *Finder) Describe(p Process) string {
	d, err := f.reopen(p)
	if err != nil {
		return "a process that has exited since"
	}
	defer d.Close()
	command, _ := os.ReadFile(d.path("comm")) // the pid is enough
	return fmt.Sprintf("process %d (%q)", d.namespacePID(p.PID), strings.TrimSuffix(string(command), "\n"))
}

// namespacePID returns the pid of the process in its innermost PID namespace, falling back to pid.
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
