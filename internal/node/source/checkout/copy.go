package checkout

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// InitCopy completes the .git directory of a new overlay of a writable checkout, which no Pod has yet. What differs
// between nodes or grants goes into the upper directory, so that a snapshot needs only the commit's history from its base.
func InitCopy(dir string, owner grant.Owner, revision, branch string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	git, err := root.OpenRoot(".git")
	if err != nil {
		return err
	}
	defer git.Close()
	err = thread.RunAsUser(owner.UID, owner.GID, func() error {
		return errors.Join(git.Mkdir("hooks", 0o755), git.Mkdir("info", 0o755), moveTags(git), configureCopy(git, revision, branch))
	})
	if err != nil {
		return err
	}
	self, err := root.Open(".")
	if err != nil {
		return err
	}
	defer self.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(self.Fd()))) // before the copy is recorded
}

// moveTags moves the tags and their objects into place from where the checkout has them. That copies them
// into the upper directory, and hides those that the base has on another node.
func moveTags(git *os.Root) error {
	packs, err := fs.Glob(git.FS(), "tags/pack-*")
	for _, name := range packs {
		err = errors.Join(err, git.Rename(name, "objects/pack/"+path.Base(name)))
	}
	return errors.Join(err, git.Rename("tags/packed-refs", "packed-refs"), git.Remove("tags"))
}

// configureCopy puts HEAD on the copy's branch, if it has one, as `git clone --branch` does.
func configureCopy(git *os.Root, revision, branch string) error {
	config, err := git.ReadFile("config")
	write := func(name, line string) {
		err = errors.Join(err, git.MkdirAll(path.Dir(name), 0o755), git.WriteFile(name, []byte(line+"\n"), 0o644))
	}
	// A multi-pack-index would name the base's packs, which have other names on other nodes.
	config = append(config, "[core]\n\tmultiPackIndex = false"...)
	if branch != "" {
		quoted := strings.ReplaceAll(branch, `"`, `\"`) // a branch has no backslashes or control characters
		config = fmt.Appendf(config, "\n[branch \"%s\"]\n\tremote = origin\n\tmerge = \"refs/heads/%[1]s\"", quoted)
		write("refs/heads/"+branch, revision)
		write("refs/remotes/origin/"+branch, revision)
		write("HEAD", "ref: refs/heads/"+branch)
	}
	write("config", string(config))
	return err
}

// AwaitNextSecond waits until the second has passed in which a layer was moved into its cache. If an edit keeps a
// file's size and mtime, git notices it only by the ctime, and compares that in whole seconds.
func AwaitNextSecond(layers ...string) {
	const tick = 20 * time.Millisecond // the clock of file times lags by less
	for _, dir := range layers {
		var st unix.Stat_t
		if unix.Stat(dir, &st) == nil {
			time.Sleep(min(time.Until(time.Unix(st.Ctim.Sec+1, 0)), time.Second) + tick)
		}
	}
}
