package checkout

import (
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

// InitCopy completes the .git directory of a new copy of a writable checkout, before any Pod has the copy. All that
// differs between nodes or grants is written to the copy's own files, so that a checkpoint needs only the commit's
// history from its base.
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
		for _, dir := range []string{"hooks", "info"} {
			if err := git.Mkdir(dir, 0o755); err != nil {
				return err
			}
		}
		if err := moveTags(git); err != nil {
			return fmt.Errorf("moving the tags into the copy: %w", err)
		}
		return configureCopy(git, revision, branch)
	})
	if err != nil {
		return err
	}
	self, err := root.Open(".")
	if err != nil {
		return err
	}
	defer self.Close()
	// The files must be on the disk before the caller records that the copy exists.
	if err := unix.Syncfs(int(self.Fd())); err != nil {
		return os.NewSyscallError("syncfs", err)
	}
	return nil
}

// moveTags undoes setTagsAside in a copy. Renaming the tags and their objects makes the overlay write them to
// the copy's own files, and hide the directory in the base, whose content may differ on another node.
func moveTags(git *os.Root) error {
	packs, err := fs.Glob(git.FS(), "tags/pack-*")
	if err != nil {
		return err
	}
	for _, name := range packs {
		if err := git.Rename(name, "objects/pack/"+path.Base(name)); err != nil {
			return err
		}
	}
	if err := git.Rename("tags/packed-refs", "packed-refs"); err != nil {
		return err
	}
	return git.Remove("tags")
}

// configureCopy puts HEAD on the copy's branch, if it has one, as `git clone --branch` does.
func configureCopy(git *os.Root, revision, branch string) error {
	config, err := git.ReadFile("config")
	if err != nil {
		return err
	}
	// A multi-pack-index would name the base's packs, which have other names on other nodes.
	config = append(config, "[core]\n\tmultiPackIndex = false"...)
	if branch != "" {
		quoted := strings.ReplaceAll(branch, `"`, `\"`) // a branch has no backslashes or control characters
		config = fmt.Appendf(config, "\n[branch \"%s\"]\n\tremote = origin\n\tmerge = \"refs/heads/%[1]s\"", quoted)
		for _, ref := range []string{"refs/heads/" + branch, "refs/remotes/origin/" + branch} {
			if err := writeLine(git, ref, revision); err != nil {
				return err
			}
		}
		if err := writeLine(git, "HEAD", "ref: refs/heads/"+branch); err != nil {
			return err
		}
	}
	return writeLine(git, "config", string(config))
}

// writeLine writes text and a newline to a file, and creates its parent directories.
func writeLine(git *os.Root, name, text string) error {
	if err := git.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	return git.WriteFile(name, []byte(text+"\n"), 0o644)
}

// AwaitNextSecond waits until the second has passed in which a layer was moved into its cache. If an edit keeps a
// file's size and mtime, git notices it only by the ctime, and compares that in whole seconds.
func AwaitNextSecond(layers ...string) {
	const tick = 20 * time.Millisecond // the clock of file times lags by less
	for _, dir := range layers {
		var st unix.Stat_t
		if err := unix.Stat(dir, &st); err != nil {
			continue
		}
		nextSecond := time.Unix(st.Ctim.Sec+1, 0)
		time.Sleep(min(time.Until(nextSecond), time.Second) + tick)
	}
}
