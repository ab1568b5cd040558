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

// procDir is an open /proc/PID directory. The kernel ties the descriptor to one process, so it is
// not affected by pid reuse.
type procDir struct {
	*os.File
	start uint64 // see Process.Start
}

// open opens the /proc directory of the live process with this pid. If the main thread has exited
// before the others, /proc/PID looks like a zombie's, so open returns the directory of a thread
// that is still running. Errors: ErrExited.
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

// reopen opens the /proc directory of p. It returns ErrExited if the pid has been reused.
func (f *Finder) reopen(p Process) (procDir, error) {
	d, err := f.open(p.PID)
	if err != nil {
		return procDir{}, err
	}
	if d.start != p.Start {
		d.Close()
		return procDir{}, ErrExited
	}
	return d, nil
}

// openDir opens the /proc directory of a process or thread and reports whether it has exited.
func openDir(path string) (d procDir, exited bool, err error) {
	d.File, err = os.Open(path)
	if err != nil {
		return procDir{}, false, mapExited(err)
	}
	exited, d.start, err = d.readStat()
	if err != nil {
		d.Close()
		return procDir{}, false, mapExited(err)
	}
	return d, exited, nil
}

func (d procDir) readStat() (exited bool, start uint64, err error) {
	stat, err := os.ReadFile(d.path("stat"))
	if err != nil {
		return false, 0, err
	}
	return parseStat(string(stat))
}

// path returns a path to the named file of the process that is valid while d is open.
func (d procDir) path(name string) string {
	return fmt.Sprintf("/proc/thread-self/fd/%d/%s", d.Fd(), name)
}

// parseStat parses fields 3 (state) and 22 (starttime) of proc_pid_stat(5). Field 2 is a name in
// parentheses that the process controls and that may itself contain spaces and parentheses; no
// later field contains ")".
func parseStat(stat string) (exited bool, start uint64, err error) {
	i := strings.LastIndexByte(stat, ')')
	fields := strings.Fields(stat[i+1:]) // starts at field 3
	if i < 0 || len(fields) < 20 {
		return false, 0, errors.New("unknown format of /proc/PID/stat")
	}
	start, err = strconv.ParseUint(fields[19], 10, 64)
	// Z is a zombie; X and x mean that the process is being removed.
	return strings.Contains("ZXx", fields[0]), start, err
}

// mountNS returns the inode number of the process's mount namespace.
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

// mapExited converts ENOENT and ESRCH, which mean that the process or the requested /proc entry no
// longer exists, to ErrExited.
func mapExited(err error) error {
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) {
		return ErrExited
	}
	return err
}
