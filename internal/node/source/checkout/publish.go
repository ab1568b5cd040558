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

// record is checkout.json: what lies beside it.
type record struct {
	URL       string    `json:"url"`
	Revision  string    `json:"revision"`
	Private   bool      `json:"private"`
	BootID    string    `json:"boot"`
	CreatedAt time.Time `json:"made"`
	usage
}

// publish inspects what git left and moves it into the store. No process of git is
// left; what it was made to write is not believed.
func (j *job) publish(key string, private bool) (*record, error) {
	j.setPhase(PhasePublishing)
	c := &j.store.config
	// In a folder of root's git cannot put anything else in the tree's place, and a link
	// that stands there leads nowhere.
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
		return nil, storageError("tidy the checkout", err)
	}
	r := record{URL: j.remote.url, Revision: j.revision, Private: private, BootID: c.BootID, CreatedAt: c.Now()}
	r.usage, err = j.chownTree(tree)
	if err != nil {
		return nil, storageError("hand the checkout over", err)
	}
	j.bytes.Store(r.Bytes)
	if err := j.store.admit(context.Background(), j); err != nil {
		return nil, err
	}
	return &r, storageError("publish the checkout", j.move(key, &r))
}

// checkHead compares the commit that git says it has checked out with the one that
// was asked for: they differ for an annotated tag, which has an id of its own.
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

// repositoryConfig is all that a repository's own configuration says.
const repositoryConfig = "[core]\n\trepositoryformatversion = 0\n\tfilemode = true\n\tbare = false\n"

// sanitizeGitDir leaves of .git what a checkout at a commit needs and nothing else: no branch
// of the server, and nothing that would tell the git of a sandbox to run a program
// or to look elsewhere. It has the rights of git's user, who owns nothing else: it can do
// no more harm than git.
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
			os.RemoveAll(git+"/objects/info"), // alternates, which are other folders with objects
			os.Mkdir(git+"/refs", 0o755),
			os.WriteFile(git+"/config", []byte(repositoryConfig), 0o644))
	})
}

// chownTree gives every file to the sandbox's user, who may write no more than anybody
// (the checkout is bound read-only), but whose git then accepts the repository as
// the user's own. It refuses what no checkout of git has.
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
			return newError(Invalid, "the checkout holds a file that git's user does not own")
		case kind == unix.S_IFLNK:
			return dir.Lchown(name, c.Owner.UID, c.Owner.GID)
		case kind == unix.S_IFDIR:
			mode = 0o755
		case kind != unix.S_IFREG:
			return newError(Invalid, "the checkout holds something that is neither file, folder nor link")
		case stat.Nlink != 1:
			// The other name may lie anywhere, and would be given away with this one.
			return newError(Invalid, "the checkout holds a file that has another name elsewhere")
		case stat.Mode&0o100 != 0:
			mode = 0o755
		}
		return errors.Join(dir.Lchown(name, c.Owner.UID, c.Owner.GID), dir.Chmod(name, mode))
	})
	return u, err
}

// move makes the checkout appear, whole, or not at all.
func (j *job) move(key string, r *record) error {
	out := j.dir("out")
	content, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(out, recordFile), append(content, '\n'), 0o600); err != nil {
		return err
	}
	// The store knows of nothing there: this is what somebody has left of a checkout by hand.
	garbage, err := j.store.withdraw(key)
	if err != nil {
		return err
	}
	if err := os.Rename(out, j.store.readyPath(key)); err != nil {
		return err
	}
	return j.store.removeJob(garbage)
}

// discard removes the job's folder. What cannot be removed now is removed at the
// next start.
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
