package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// This file finds and ends the processes that use a mount. That must happen in the container, because the node cannot see
// gVisor's processes. Code in the sandbox can hide from this search, but that harms only its own rewind.

const (
	// killTimeout is how long processes may take to disappear after SIGKILL.
	killTimeout    = 20 * time.Second
	searchInterval = 20 * time.Millisecond
	// maxListings limits how often one search lists /proc while new processes keep appearing.
	maxListings = 10
)

// process is one that has not exited. Its exported fields are for the client.
type process struct {
	PID     int    `json:"pid"`
	Command string `json:"command"`

	parent, session int
	threads         []string // the directories in /proc of those that have not exited
}

// readProcess reports false if the process has exited. Its main thread can be a zombie while other threads run.
func readProcess(pid int) (p process, isAlive bool) {
	p.PID = pid
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid)) // it fails only for a malformed pattern
	for _, dir := range threads {
		stat := readProcFile(dir + "/stat")
		afterName := stat[strings.LastIndex(stat, ")")+1:] // see proc_pid_stat(5)
		var state string
		var group int
		_, err := fmt.Sscan(afterName, &state, &p.parent, &group, &p.session)
		if err == nil && state != "Z" && state != "X" {
			p.threads = append(p.threads, dir)
		}
	}
	if len(p.threads) == 0 {
		return p, false
	}
	words := strings.Fields(strings.ReplaceAll(readProcFile(p.threads[0]+"/cmdline"), "\x00", " "))
	p.Command = cmdline.Sanitize(fmt.Sprintf("%.200s", strings.Join(words, " ")))
	return p, true
}

// readProcFile returns "" if the file's process has exited.
func readProcFile(path string) string {
	content, _ := os.ReadFile(path)
	return string(content)
}

// isWorkload is false for the launcher, sandboxd and our helpers, and with shareProcessNamespace for other containers.
// The caller is a child of sandboxd.
func (p process) isWorkload() bool {
	sandboxd := os.Getppid()
	// A child of sandboxd is `runtime run`, or about to become that. Only a command with a terminal replaces it.
	isPrefix := p.parent == sandboxd && p.session != p.PID
	if p.PID == 1 || p.PID == sandboxd || isPrefix || strings.HasPrefix(p.Command, helperName) {
		return false
	}
	return p.isInContainer()
}

func (p process) isInContainer() bool {
	return readProcFile(p.threads[0]+"/cgroup") == readProcFile("/proc/self/cgroup")
}

// uses reports whether the process refers to a file beneath dir. One that forbids the inspection is assumed to do so.
func (p process) uses(dir string) bool {
	return slices.ContainsFunc(p.threads, func(task string) bool {
		paths, err := pathsInUse(task)
		if errors.Is(err, fs.ErrPermission) {
			paths, err = pathsInUseAsOwner(task)
		}
		if errors.Is(err, fs.ErrPermission) {
			isExiting := readProcFile(task+"/cmdline") == "" // the kernel then denies the access too
			return !isExiting
		}
		return slices.ContainsFunc(paths, func(path string) bool { return filepath.IsAbs(path) && mnt.Within(dir, path) })
	})
}

// pathsInUse returns a thread's directories, executable, open files and mappings. It accesses none of them, so a
// filesystem that hangs does not block it.
func pathsInUse(task string) (paths []string, _ error) {
	descriptors, err := os.ReadDir(task + "/fd")
	if err != nil {
		return nil, err
	}
	links := []string{"cwd", "root", "exe"}
	for _, fd := range descriptors {
		links = append(links, "fd/"+fd.Name())
	}
	for _, link := range links {
		path, err := os.Readlink(task + "/" + link)
		if errors.Is(err, fs.ErrPermission) {
			return nil, err
		}
		paths = append(paths, path) // it is empty for a file that was closed just now
	}
	for mapping := range strings.SplitSeq(readProcFile(task+"/maps"), "\n") {
		if _, path, isFile := strings.Cut(mapping, " /"); isFile {
			paths = append(paths, "/"+path)
		}
	}
	return paths, nil
}

// pathsInUseAsOwner is for another user's thread. A container's root lacks CAP_SYS_PTRACE, but can take that user's IDs.
func pathsInUseAsOwner(task string) (paths []string, _ error) {
	var owner unix.Stat_t
	if err := unix.Stat(task, &owner); err != nil {
		return nil, err
	}
	err := thread.RunDisposable(func() (err error) {
		// Go's own functions would change all threads, and gVisor ignores the filesystem IDs.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETGID, uintptr(owner.Gid), 0, 0); errno != 0 {
			return errno
		}
		if _, _, errno := unix.RawSyscall(unix.SYS_SETUID, uintptr(owner.Uid), 0, 0); errno != 0 {
			return errno
		}
		paths, err = pathsInUse(task)
		return err
	})
	return paths, err
}

// processSet contains processes by their IDs.
type processSet map[int]process

// sorted usually returns a parent before its children.
func (set processSet) sorted() []process {
	return slices.SortedFunc(maps.Values(set), func(a, b process) int { return a.PID - b.PID })
}

func (set processSet) signal(signal syscall.Signal) {
	for _, p := range set.sorted() {
		_ = unix.Kill(p.PID, signal) // the next search finds a process that has survived
	}
}

// listProcesses lists /proc until it finds nothing new, because a daemon can fork and exit between a listing and its turn.
func listProcesses(matches func(process) bool) (processSet, error) {
	found := processSet{}
	seen := map[int]bool{}
	for range maxListings {
		entries, err := os.ReadDir("/proc")
		if err != nil {
			return nil, fmt.Errorf("list the processes: %w", err)
		}
		seenBefore := len(seen)
		for _, entry := range entries {
			pid, err := strconv.Atoi(entry.Name())
			if err != nil || seen[pid] {
				continue
			}
			seen[pid] = true
			if p, isAlive := readProcess(pid); isAlive && matches(p) {
				found[pid] = p
			}
		}
		if len(seen) == seenBefore {
			break
		}
	}
	return found, nil
}

// findUsers returns the processes that use dir or are known to have used it, and their ancestors, which could restart them.
func findUsers(dir string, known processSet) (processSet, error) {
	workload, err := listProcesses(process.isWorkload)
	if err != nil {
		return nil, err
	}
	users := processSet{}
	for pid, p := range workload {
		if _, isKnown := known[pid]; !isKnown && !p.uses(dir) {
			continue
		}
		for exists := true; exists; p, exists = workload[p.parent] {
			users[p.PID] = p
			delete(workload, p.PID)
		}
	}
	return users, nil
}

// stopUsers ends the users of dir, and returns those that have survived. The processes that they start during the grace
// period get only the SIGKILL, because they may be cleaning up.
func stopUsers(dir string, users processSet, grace time.Duration) (_ processSet, err error) {
	users.signal(unix.SIGTERM)
	users.signal(unix.SIGCONT) // a stopped process handles no other signal
	start := time.Now()
	for len(users) > 0 && time.Since(start) < grace+killTimeout {
		if time.Since(start) >= grace {
			users.signal(unix.SIGKILL)
		}
		time.Sleep(searchInterval)
		if users, err = findUsers(dir, users); err != nil {
			return nil, err
		}
	}
	return users, nil
}
