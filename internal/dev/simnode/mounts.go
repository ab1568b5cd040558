package simnode

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Mounts returns the host's mounts at and below Dir.
func (n *Node) Mounts() ([]mnt.Mount, error) {
	ms, err := mountsOf(n.HostPID())
	return below(ms, n.Dir), err
}

// mountsOf reads the mount table of a process. Paths are relative to that process's root.
func mountsOf(pid int) ([]mnt.Mount, error) {
	f, err := os.Open(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return mnt.ParseMountinfo(f)
}

func below(ms []mnt.Mount, dir string) []mnt.Mount {
	return slices.DeleteFunc(ms, func(m mnt.Mount) bool {
		return m.Point != dir && !strings.HasPrefix(m.Point, dir+"/")
	})
}

var errHasSubmounts = errors.New("it has submounts")

// unmountBelow unmounts everything at and below dir in our namespace, leaves first. It rereads the
// table in each round, because an unmount propagates to peer mounts and uncovers hidden ones.
func unmountBelow(dir string) error {
	end := time.Now().Add(5 * time.Second) // enough for a loaded machine
	for {
		ms, err := mountsOf(os.Getpid())
		if err != nil {
			return err
		}
		ms = below(ms, dir)
		if len(ms) == 0 {
			return nil
		}
		parents := map[int]bool{}
		for _, m := range ms {
			parents[m.Parent] = true
		}
		progress := false
		var stuck []string
		for _, m := range slices.Backward(ms) {
			err := errHasSubmounts
			if !parents[m.ID] {
				err = unmountExactly(m)
			}
			if err == nil {
				progress = true
				continue
			}
			stuck = append(stuck, fmt.Sprintf("%s (%s, root %s, %s): %v", m.Point, m.FSType, m.Root, m.Flags, err))
		}
		if progress {
			continue
		}
		releaseTables(dir)
		// A forked child holds our file descriptors until it execs, which keeps a mount busy.
		if time.Now().After(end) {
			return detach(dir, stuck)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// releaseTables does what the exit of an agent's process would: it frees the mapped files of package table beneath dir.
// It collects garbage only if there is such a file, because that also closes leaked files, which a test must notice.
func releaseTables(dir string) {
	mappings, _ := os.ReadFile("/proc/self/maps") // without them, the mount is reported as busy
	nameless := regexp.MustCompile(regexp.QuoteMeta(dir) + `/.*#\d+ \(deleted\)`)
	if nameless.Match(mappings) {
		runtime.GC()
	}
}

// unmountExactly unmounts m, after checking that its path does not resolve to another mount on top
// of it.
func unmountExactly(m mnt.Mount) error {
	var st unix.Statx_t
	// Do not query the filesystem, which may be dead.
	flags := unix.AT_SYMLINK_NOFOLLOW | unix.AT_NO_AUTOMOUNT | unix.AT_STATX_DONT_SYNC
	if err := unix.Statx(unix.AT_FDCWD, m.Point, flags, unix.STATX_MNT_ID, &st); err != nil {
		return err
	}
	if st.Mnt_id != uint64(m.ID) {
		return fmt.Errorf("hidden by another mount: %w", unix.EBUSY)
	}
	return unix.Unmount(m.Point, unix.UMOUNT_NOFOLLOW)
}

func detach(dir string, stuck []string) error {
	err := fmt.Errorf("mounts were still in use: %s", strings.Join(stuck, "; "))
	if e := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); e != nil {
		return fmt.Errorf("%w; detaching them: %w", err, e)
	}
	return err
}
