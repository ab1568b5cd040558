package checkout

import (
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/cache"
)

// publish inspects git's output and moves it into the cache. All git processes have exited, but the
// files are untrusted, because git may have been compromised.
func (j *job) publish(flight *cache.Flight, key string) error {
	j.setPhase(PhasePublishing)
	// Move the tree into a directory owned by root, where git's user cannot replace it.
	if err := os.Mkdir(j.dir("out"), 0o755); err != nil {
		return storageError("open the checkout", err)
	}
	if err := os.Rename(j.dir("work/tree"), j.dir("out/tree")); err != nil {
		return storageError("open the checkout", err)
	}
	tree, err := openTree(j.dir("out"))
	if err != nil {
		return storageError("open the checkout", err)
	}
	defer tree.Close()
	if err := j.checkHead(tree); err != nil {
		return err
	}
	if err := j.sanitizeGitDir(); err != nil {
		return storageError("clean up the checkout's .git directory", err)
	}
	used, err := j.chownTree(tree)
	if err != nil {
		return storageError("change the owner of the checkout", err)
	}
	if err := protectHistory(tree); err != nil {
		return storageError("change the owner of the checkout", err)
	}
	j.bytes.Store(used.Bytes)
	j.expected.Store(nil)
	if err := j.admit(used); err != nil {
		return err
	}
	if err := flight.Publish(key, j.dir("out/tree"), used.cost()); err != nil {
		return storageError("publish the checkout", err)
	}
	return j.space.Commit(nil)
}

// checkHead checks that HEAD is the requested revision. They differ if the revision is the ID of an
// annotated tag.
func (j *job) checkHead(tree *os.Root) error {
	file, err := tree.OpenFile(".git/HEAD", unix.O_NONBLOCK, 0)
	if err != nil {
		return storageError("read the checkout's HEAD", err)
	}
	defer file.Close()
	head, err := io.ReadAll(io.LimitReader(file, 256))
	if err != nil {
		return storageError("read the checkout's HEAD", err)
	}
	if strings.TrimSpace(string(head)) != j.revision {
		return newError(Invalid, messageNoCommit)
	}
	return nil
}

// repositoryConfig is the content of .git/config while the job runs. It must not relax how git detects
// changes: with core.checkStat or core.trustctime, a copy commits the old content of a replaced file.
const repositoryConfig = `[core]
	repositoryformatversion = 0
	filemode = true
	bare = false
`

// publishedConfig returns the complete content of .git/config in a published checkout.
func (j *job) publishedConfig() string {
	return repositoryConfig + "[remote \"origin\"]\n\turl = " + quoteConfig(j.remote.url) + "\n\tfetch = +refs/heads/*:refs/remotes/origin/*\n"
}

// sanitizeGitDir reduces .git to what a detached checkout needs. It removes all refs but tags, and
// anything that could make git in a sandbox run a program or read another directory. It runs as
// git's user, who owns nothing else, so a planted symlink gives it no more access than git had.
func (j *job) sanitizeGitDir() error {
	return j.asGitUser(func() error {
		git := j.dir("out/tree/.git")
		found, err := os.ReadDir(git)
		if err != nil {
			return err
		}
		for _, f := range found {
			switch f.Name() {
			case "HEAD", "index", "objects", "packed-refs", "shallow":
				continue
			}
			if err := beneath.RemoveAll(git, f.Name()); err != nil {
				return err
			}
		}
		if j.writable {
			if err := setTagsAside(git); err != nil {
				return err
			}
		}
		// This directory can list alternates, which point to other object directories.
		if err := beneath.RemoveAll(git, "objects/info"); err != nil {
			return err
		}
		if err := os.Mkdir(git+"/refs", 0o755); err != nil {
			return err
		}
		if err := j.writeNotes(); err != nil {
			return err
		}
		return os.WriteFile(git+"/config", []byte(j.publishedConfig()), 0o644)
	})
}

// chownTree gives every file to the checkout's owner, so that git in the sandbox accepts the
// repository's ownership. That grants no write access to the checkout, which is mounted only
// as the lower layer of an overlay. It returns the disk usage.
func (j *job) chownTree(tree *os.Root) (u usage, err error) {
	if err := tree.Chmod(".", 0o755); err != nil {
		return u, err
	}
	if err := tree.Chown(".", j.owner.UID, j.owner.GID); err != nil {
		return u, err
	}
	err = walk(tree, func(dir *os.Root, name string, stat *syscall.Stat_t) error {
		u.add(stat)
		if err := j.store.config.Limits.exceeded(u); err != nil {
			return err
		}
		return j.chownEntry(dir, name, stat)
	})
	return u, err
}

// protectHistory gives the kept packs to root. Instead of writing an object that a pack has, git sets that pack's
// mtime if it may, and an overlay would copy the whole pack for that.
func protectHistory(tree *os.Root) error {
	marks, err := fs.Glob(tree.FS(), ".git/objects/pack/*.keep")
	if err != nil {
		return err
	}
	for _, mark := range marks {
		if err := tree.Lchown(strings.TrimSuffix(mark, "keep")+"pack", 0, 0); err != nil {
			return err
		}
	}
	return nil
}

// chownEntry sets the owner of an entry and normalizes its mode. It rejects what a git checkout cannot contain.
func (j *job) chownEntry(dir *os.Root, name string, stat *syscall.Stat_t) error {
	kind := stat.Mode & unix.S_IFMT
	isExecutable := stat.Mode&0o100 != 0
	mode := fs.FileMode(0o644)
	if kind == unix.S_IFDIR || isExecutable {
		mode = 0o755
	}
	hasFinalMode := kind == unix.S_IFLNK || stat.Mode == unix.S_IFREG|uint32(mode)
	switch {
	case kind != unix.S_IFDIR && kind != unix.S_IFLNK && kind != unix.S_IFREG:
		return newError(Invalid, "the checkout contains an entry that is not a regular file, directory or symbolic link")
	case kind != unix.S_IFDIR && stat.Nlink != 1:
		// The other link could be anywhere on the disk, and the chown would affect it too.
		return newError(Invalid, "the checkout contains a hard-linked file")
	case stat.Uid == uint32(j.owner.UID) && hasFinalMode:
		// finishFiles has handled it. Another chown would change the ctime that the index has recorded.
		return nil
	case stat.Uid != uint32(j.store.config.User):
		return newError(Invalid, "the checkout contains a file that git's user does not own")
	case kind == unix.S_IFLNK:
		return dir.Lchown(name, j.owner.UID, j.owner.GID)
	}
	if err := dir.Lchown(name, j.owner.UID, j.owner.GID); err != nil {
		return err
	}
	return dir.Chmod(name, mode)
}
