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

// recordStat gives the files their final times and owner, and records those in the index. The index is then
// up to date as after a clone, so that `git status` reads no files and `git reset --hard` rewrites none.
func (j *job) recordStat(ctx context.Context) error {
	var out tailBuffer
	// Without output, fileTime uses the current time.
	_ = j.gitTo(ctx, &out, "-C", "tree", "rev-list", "--max-count=1", "--timestamp", j.revision, "--")
	// This is not Config.Now, because git compares the result with the kernel's timestamps.
	if err := j.finishFiles(fileTime(string(out.buf), time.Now())); err != nil {
		return storageError("set the times and the owner of the checkout's files", err)
	}
	// git compresses a file above bigFileThreshold even if it only needs the hash. It maps smaller
	// ones read-only, which does not count against Limits.Memory.
	err := j.git(ctx, "-C", "tree", "-c", "core.bigFileThreshold=1024g", "update-index", "-q", "--refresh")
	if err != nil && ctx.Err() == nil {
		// The checkout is correct without it.
		j.store.config.Log.Warn("failed to refresh the index of a checkout: git status will be slow", "revision", j.revision, "error", err)
	}
	return context.Cause(ctx)
}

// fileTime returns the mtime for the files of a commit, given untrusted text that starts with the
// commit's time in seconds. It is the current time if that is in the future, which confuses make, or
// before 1981, because zip cannot store a time before 1980.
//
// git compares whole seconds, so the result is always in an earlier second than the kernel's coarse
// clock. Otherwise git would have to read all files to detect an immediate edit ("racy git").
func fileTime(text string, now time.Time) time.Time {
	earliest := time.Date(1981, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
	latest := now.Unix() - 2
	var seconds int64
	if _, err := fmt.Sscanf(text, "%d", &seconds); err != nil || seconds < earliest || seconds > latest {
		seconds = latest
	}
	return time.Unix(seconds, 0)
}

// finishFiles sets the times of the working tree, and the owner of all but its directories. It skips .git.
//
// The times are the same on every node, so that build results in a checkpoint stay up to date elsewhere. They are
// t, except that each further file of one size is a second older: Python, rsync and some implementations of Git
// take a file for unchanged if its size and its mtime in seconds are, so they would miss `mv next prod`.
func (j *job) finishFiles(t time.Time) error {
	tree, err := openTree(j.dir("work"))
	if err != nil {
		return err
	}
	defer tree.Close()
	seen := map[int64]int{} // number of files by size
	err = walk(tree, func(dir *os.Root, name string, stat *syscall.Stat_t) error {
		switch {
		case dir == tree && name == ".git":
			return fs.SkipDir
		case stat.Mode&unix.S_IFMT == unix.S_IFDIR:
			return setTimes(dir, name, t)
		}
		if err := j.chownEntry(dir, name, stat); err != nil {
			return err
		}
		age := time.Duration(seen[stat.Size]) * time.Second
		seen[stat.Size]++
		return setTimes(dir, name, t.Add(-age))
	})
	if err != nil {
		return err
	}
	return tree.Chtimes(".", t, t)
}

// setTimes sets the access and modification times of name to t, without following a symlink.
func setTimes(dir *os.Root, name string, t time.Time) error {
	parent, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer parent.Close()
	spec := unix.NsecToTimespec(t.UnixNano())
	return os.NewSyscallError("utimensat", unix.UtimesNanoAt(int(parent.Fd()), name, []unix.Timespec{spec, spec}, unix.AT_SYMLINK_NOFOLLOW))
}
