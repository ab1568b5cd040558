package checkout

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// record is the content of checkout.json, which describes the tree next to it.
type record struct {
	URL       string    `json:"url"`
	Revision  string    `json:"revision"`
	Private   bool      `json:"private"`
	BootID    string    `json:"boot"`
	CreatedAt time.Time `json:"made"`
	usage
}

// publish inspects git's output and moves it into the store. All git processes have exited, but the
// files are untrusted, because git may have been compromised.
func (j *job) publish(key string, private bool) (*record, error) {
	j.setPhase(PhasePublishing)
	c := &j.store.config
	// Move the tree into a directory owned by root, where git's user cannot replace it. If the tree
	// is a symlink, os.Root does not follow it out of that directory.
	if err := errors.Join(os.Mkdir(j.dir("out"), 0o755), os.Rename(j.dir("work/tree"), j.dir("out/tree"))); err != nil {
		return nil, storageError("open the checkout", err)
	}
	out, err := os.OpenRoot(j.dir("out"))
	if err != nil {
		return nil, storageError("open the checkout", err)
	}
	defer out.Close()
	tree, err := out.OpenRoot(treeDir)
	if err != nil {
		return nil, storageError("open the checkout", err)
	}
	defer tree.Close()
	if err := j.checkHead(tree); err != nil {
		return nil, err
	}
	if err := j.sanitizeGitDir(); err != nil {
		return nil, storageError("clean up the checkout's .git directory", err)
	}
	r := record{URL: j.remote.url, Revision: j.revision, Private: private, BootID: c.BootID, CreatedAt: c.Now()}
	r.usage, err = j.chownTree(tree)
	if err != nil {
		return nil, storageError("change the owner of the checkout", err)
	}
	j.bytes.Store(r.Bytes)
	if err := j.store.admit(context.Background(), j); err != nil {
		return nil, err
	}
	return &r, storageError("publish the checkout", j.move(key, &r))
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

// repositoryConfig is the complete content of .git/config.
const repositoryConfig = "[core]\n\trepositoryformatversion = 0\n\tfilemode = true\n\tbare = false\n"

// sanitizeGitDir reduces .git to what a detached checkout needs. It removes the server's refs, and
// anything that could make git in a sandbox run a program or read another directory. It runs as
// git's user, who owns nothing else, so a planted symlink gives it no more access than git had.
func (j *job) sanitizeGitDir() error {
	return thread.RunAsUser(j.store.config.User, j.store.config.Group, func() error {
		git := j.dir("out/tree/.git")
		found, err := os.ReadDir(git)
		if err != nil {
			return err
		}
		for _, f := range found {
			switch f.Name() {
			case "HEAD", "index", "objects", "shallow":
				continue
			}
			if err := os.RemoveAll(filepath.Join(git, f.Name())); err != nil {
				return err
			}
		}
		return errors.Join(
			os.RemoveAll(git+"/objects/info"), // alternates, which point to other object directories
			os.Mkdir(git+"/refs", 0o755),
			os.WriteFile(git+"/config", []byte(repositoryConfig), 0o644))
	})
}

// chownTree gives every file to the sandbox user, so that git in the sandbox accepts the
// repository's ownership. That grants no write access, because the checkout is mounted read-only.
// It normalizes the modes, rejects files that a git checkout cannot contain, and returns the disk
// usage.
func (j *job) chownTree(tree *os.Root) (u usage, err error) {
	c := &j.store.config
	if err := errors.Join(tree.Chmod(".", 0o755), tree.Chown(".", c.Owner.UID, c.Owner.GID)); err != nil {
		return u, err
	}
	err = walk(tree, func(dir *os.Root, name string, stat *syscall.Stat_t) error {
		u.add(stat)
		if err := c.Limits.exceeded(u); err != nil {
			return err
		}
		mode := fs.FileMode(0o644)
		switch kind := stat.Mode & unix.S_IFMT; {
		case stat.Uid != uint32(c.User):
			return newError(Invalid, "the checkout contains a file that git's user does not own")
		case kind == unix.S_IFLNK:
			return dir.Lchown(name, c.Owner.UID, c.Owner.GID)
		case kind == unix.S_IFDIR:
			mode = 0o755
		case kind != unix.S_IFREG:
			return newError(Invalid, "the checkout contains an entry that is not a regular file, directory or symbolic link")
		case stat.Nlink != 1:
			// The other link could be anywhere on the disk, and the chown would affect it too.
			return newError(Invalid, "the checkout contains a hard-linked file")
		case stat.Mode&0o100 != 0:
			mode = 0o755
		}
		return errors.Join(dir.Lchown(name, c.Owner.UID, c.Owner.GID), dir.Chmod(name, mode))
	})
	return u, err
}

// move writes the record and atomically renames the checkout into ready/.
func (j *job) move(key string, r *record) error {
	out := j.dir("out")
	content, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(out, recordFile), append(content, '\n'), 0o600); err != nil {
		return err
	}
	// The key is not in the index, so anything at its path is left over from a checkout that was
	// partly deleted by hand.
	garbage, err := j.store.withdraw(key)
	if err != nil {
		return err
	}
	if err := os.Rename(out, j.store.readyPath(key)); err != nil {
		return err
	}
	return j.store.removeJob(garbage)
}

// discard deletes the job's directory. If that fails, the next Open retries.
func (j *job) discard() error {
	if j.path == "" {
		return nil
	}
	j.bytes.Store(0)
	return j.store.removeJob(filepath.Base(j.path))
}

// readRecord reads checkout.json of a published checkout.
func readRecord(dir string) (*record, error) {
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err != nil {
		return nil, err
	}
	var r record
	if err := json.Unmarshal(content, &r); err != nil {
		return nil, err
	}
	if info, err := os.Lstat(filepath.Join(dir, treeDir)); err != nil || !info.IsDir() {
		return nil, errors.Join(fs.ErrNotExist, err)
	}
	return &r, nil
}
