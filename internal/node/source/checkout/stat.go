package checkout

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// normalizeTimes gives all files the commit's time, and records that in the index. Every node's
// checkout of a commit then matches every other's index, so the first `git status` in a writable
// copy reads no files, even if its index comes from a snapshot.
func (j *job) normalizeTimes(ctx context.Context) error {
	var out tailBuffer
	// Without output, fileTime uses the current time.
	_ = j.git(ctx, &out, "-C", "tree", "rev-list", "--max-count=1", "--timestamp", j.revision, "--")
	// This is not Config.Now, because git compares the result with the kernel's timestamps.
	if err := j.setTimes(fileTime(string(out.buf), time.Now())); err != nil {
		return storageError("set the times of the checkout's files", err)
	}
	// git compresses a file above bigFileThreshold even if it only needs the hash. It maps smaller
	// ones read-only, which does not count against Limits.Memory.
	err := j.git(ctx, nil, "-C", "tree", "-c", "core.bigFileThreshold=1024g", "update-index", "-q", "--refresh")
	if err != nil && ctx.Err() == nil {
		// The checkout is correct without it.
		j.store.config.Log.Warn("failed to refresh the index of a checkout: git status will be slow", "revision", j.revision, "error", err)
	}
	return context.Cause(ctx)
}

// fileTime returns the mtime for the files of a commit, given untrusted text that starts with the
// commit's time in seconds. It is the current time if that is in the future, which confuses make, or
// before 1980, which zip cannot store.
//
// git compares whole seconds, so the result is always in an earlier second than the kernel's coarse
// clock. Otherwise git would have to read all files to detect an immediate edit ("racy git").
func fileTime(text string, now time.Time) time.Time {
	earliest, latest := time.Date(1980, 1, 1, 0, 0, 0, 0, time.UTC).Unix(), now.Unix()-2
	var seconds int64
	if _, err := fmt.Sscanf(text, "%d", &seconds); err != nil || seconds < earliest || seconds > latest {
		seconds = latest
	}
	return time.Unix(seconds, 0)
}

// setTimes sets the times of the working tree. It skips .git, because git trusts only the entries
// of an index that are older than the index file.
func (j *job) setTimes(t time.Time) error {
	tree, err := openTree(j.dir("work"))
	if err != nil {
		return err
	}
	defer tree.Close()
	err = walk(tree, func(dir *os.Root, name string, stat *syscall.Stat_t) error {
		switch kind := stat.Mode & unix.S_IFMT; {
		case dir == tree && name == ".git":
			return fs.SkipDir
		case stat.Uid != uint32(j.store.config.User) || kind != unix.S_IFDIR && stat.Nlink != 1:
			return nil // it may be a link to a file elsewhere; chownTree rejects it
		case kind == unix.S_IFLNK:
			return setLinkTimes(dir, name, t)
		}
		return dir.Chtimes(name, t, t)
	})
	if err != nil {
		return err
	}
	return tree.Chtimes(".", t, t)
}

// setLinkTimes is like dir.Chtimes, but does not follow a symlink.
func setLinkTimes(dir *os.Root, name string, t time.Time) error {
	parent, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer parent.Close()
	spec := unix.NsecToTimespec(t.UnixNano())
	return os.NewSyscallError("utimensat", unix.UtimesNanoAt(int(parent.Fd()), name, []unix.Timespec{spec, spec}, unix.AT_SYMLINK_NOFOLLOW))
}
