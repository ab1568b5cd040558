package procs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// procDir is an open /proc/PID directory. The kernel binds it to the process:
// it never comes to mean another one with the same pid.
type procDir struct {
	*os.File
	start uint64 // see Process
}

// open opens the directory of a process that has not ended, whoever it is. Where the
// first thread has exited before the others, it is the directory of one that runs: the
// process's own looks like a zombie's. Errors: ErrGone.
func (f *Finder) open(pid int) (procDir, error) {
	d, exited, err := openDir(filepath.Join(f.dir, strconv.Itoa(pid)))
	if err != nil || !exited {
		return d, err
	}
	defer d.Close()
	threads, err := os.ReadDir(d.path("task"))
	if err != nil {
		return procDir{}, mapExited(err)
	}
	for _, t := range threads {
		thread, exited, err := openDir(d.path("task/" + t.Name()))
		if err == nil && !exited {
			thread.start = d.start
			return thread, nil
		}
		thread.Close()
	}
	return procDir{}, ErrExited
}

// reopen opens the directory of p, and of no other process with its pid.
func (f *Finder) reopen(p Process) (procDir, error) {
	d, err := f.open(p.PID)
	if err == nil && d.start != p.Start {
		d.Close()
		return procDir{}, ErrExited
	}
	return d, err
}

// openDir opens the directory of a process or thread, and tells whether that has exited.
func openDir(path string) (d procDir, exited bool, err error) {
	if d.File, err = os.Open(path); err != nil {
		return procDir{}, false, mapExited(err)
	}
	stat, err := os.ReadFile(d.path("stat"))
	if err == nil {
		exited, d.start, err = parseStat(string(stat))
	}
	if err != nil {
		d.Close()
		return procDir{}, false, mapExited(err)
	}
	return d, exited, nil
}

// path is where a file of the process is found while the directory is open.
func (d procDir) path(name string) string {
	return fmt.Sprintf("/proc/thread-self/fd/%d/%s", d.Fd(), name)
}

// parseStat reads fields 3 and 22 of proc_pid_stat(5). Field 2 is a name the
// process chose, in parentheses: it may have blanks and parentheses itself, and
// no later field has a ")".
func parseStat(stat string) (exited bool, start uint64, err error) {
	i := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[i+1:]) // from the third on
	if i < 0 || len(fields) < 20 {
		return false, 0, errors.New("unknown format of /proc/PID/stat")
	}
	start, err = strconv.ParseUint(fields[19], 10, 64)
	// X is what is just being removed.
	return strings.Contains("ZXx", fields[0]), start, err
}

// mountNS reads the inode of the mount namespace.
func (d procDir) mountNS() (ns uint64, err error) {
	link, err := os.Readlink(d.path("ns/mnt"))
	if err != nil {
		return 0, mapExited(err)
	}
	if _, err := fmt.Sscanf(link, "mnt:[%d]", &ns); err != nil {
		return 0, fmt.Errorf("unknown format of /proc/PID/ns/mnt: %q", link)
	}
	return ns, nil
}

// mapExited is ErrGone for an error that only says that the process, or the part of it that
// was asked for, is no longer there.
func mapExited(err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) {
		return ErrExited
	}
	return err
}
