package diff

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"path"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// The sandbox controls every .git, so these limit what one walk reads there.
const (
	maxGitFileBytes = 4 << 20
	maxGitBytes     = 64 << 20
	// lookupBytes is charged for each name in a path, which limits the number of lookups too.
	lookupBytes = 4 << 10
)

// upstreamFinder finds a repository or a submodule into which Git has brought other commits between two views, as a pull
// does. It reads HEAD, its branch and its reflog, and no objects. A sandbox can forge those files, so the result is only
// good for a warning.
type upstreamFinder struct {
	from, to *view.View
	// found is the path of the first such directory, with a trailing slash.
	found string
	gitReader
}

// gitReader reads Git's small files within the limits of one walk.
type gitReader struct {
	bytesRead int64
	// err is the first failure of a read. All later reads return nothing, until the caller resets it.
	err error
}

// baseline identifies what the work in a repository builds on. Edits, commits and new branches leave it unchanged.
type baseline struct {
	// commit is HEAD, or its nearest ancestor that `git commit` has not created in this repository.
	commit string
	// pending identifies a merge that has changed files, and is not committed yet.
	pending string
	// lastReset is the reflog's last reset that has changed commit. Without --hard, the previous commit's files remain.
	lastReset string
}

// inspect compares the baselines of a directory with changes, if it is the top of a working tree.
func (u *upstreamFinder) inspect(ctx context.Context, dir pair) error {
	if u.found != "" || dir.after == nil {
		return nil
	}
	dotGit, err := dir.after.Child(ctx, ".git")
	if dotGit == nil {
		return err
	}
	u.err = nil
	var before baseline
	if dir.before != nil {
		before = u.baselineOf(ctx, u.from, dir.before.Path)
	}
	after := u.baselineOf(ctx, u.to, dir.after.Path)
	isUnknown := errors.Is(u.err, layer.ErrTooLarge) || errors.Is(u.err, layer.ErrDamaged)
	switch {
	case errors.Is(u.err, view.ErrNotStored): // the repository is part of an image, where every edit would warn
	case u.err != nil && !isUnknown:
		return u.err
	case isUnknown || before != after:
		u.found = dir.displayPath()
	}
	return nil
}

// baselineOf returns the zero value if dir contains no repository, or one that has only its own commits.
func (u *upstreamFinder) baselineOf(ctx context.Context, v *view.View, dir string) baseline {
	gitDir := path.Join(dir, ".git")
	if target, isLink := strings.CutPrefix(u.read(ctx, v, gitDir), "gitdir: "); isLink { // as in a submodule
		gitDir = path.Join(dir, target)
	}
	read := func(name string) string { return u.read(ctx, v, gitDir+"/"+name) }

	head := read("HEAD")
	if branch, isOnBranch := strings.CutPrefix(head, "ref: "); isOnBranch {
		head = read(branch)
		if head == "" {
			head = findPackedRef(read("packed-refs"), branch)
		}
	}
	b := replayReflog(read("logs/HEAD"), commitID(head))
	b.pending = read("MERGE_HEAD") + read("CHERRY_PICK_HEAD") + read("SQUASH_MSG")
	return b
}

// read returns the trimmed content of a regular file, and "" for anything else. It follows no symlink.
func (u *gitReader) read(ctx context.Context, v *view.View, name string) string {
	if u.err != nil {
		return ""
	}
	var content strings.Builder
	if err := u.copyFile(ctx, &content, v, name); !errors.Is(err, fs.ErrNotExist) {
		u.err = err
	}
	return strings.TrimSpace(content.String())
}

func (u *gitReader) copyFile(ctx context.Context, to *strings.Builder, v *view.View, name string) error {
	u.bytesRead += lookupBytes * int64(1+strings.Count(name, "/"))
	if u.bytesRead > maxGitBytes {
		return layer.ErrTooLarge
	}
	file, err := v.Lookup(ctx, name)
	if err != nil {
		return err
	}
	if file.Size > maxGitFileBytes {
		return layer.ErrTooLarge
	}
	u.bytesRead += file.Size
	return file.Stream(ctx, to)
}

// packedRefs yields the name and the ID of each ref in lines of the form "ID NAME".
func packedRefs(content string) iter.Seq2[string, string] {
	return func(yield func(name, id string) bool) {
		for line := range strings.SplitSeq(content, "\n") {
			id, name, _ := strings.Cut(line, " ")
			if commitID(id) != "" && !yield(name, id) {
				return
			}
		}
	}
}

func findPackedRef(content, ref string) string {
	for name, id := range packedRefs(content) {
		if name == ref {
			return id
		}
	}
	return ""
}

// commitID returns text if it has the length of a SHA-1 or a SHA-256, and otherwise "". Git writes zeros for no commit.
func commitID(text string) string {
	hasLength := len(text) == 40 || len(text) == 64
	if !hasLength || strings.Trim(text, "0") == "" {
		return ""
	}
	return text
}

// replayReflog reads lines of the form "OLD NEW AUTHOR TIME\tACTION: DETAILS". Git does not translate the actions.
func replayReflog(reflog, head string) (b baseline) {
	starts := map[string]string{} // for each commit that was created here, the baseline's commit
	startOf := func(id string) string {
		if start, isOwn := starts[id]; isOwn {
			return start
		}
		return id
	}
	for line := range strings.SplitSeq(reflog, "\n") {
		oldText, rest, _ := strings.Cut(line, " ")
		newText, rest, _ := strings.Cut(rest, " ")
		_, message, _ := strings.Cut(rest, "\t")
		action, _, _ := strings.Cut(message, ":")
		oldID := commitID(oldText)
		newID := commitID(newText)
		switch action {
		case "commit", "commit (initial)", "commit (amend)", "revert":
			starts[newID] = startOf(oldID)
		case "reset":
			if startOf(oldID) != startOf(newID) {
				b.lastReset = line
			}
		}
	}
	b.commit = startOf(head)
	return b
}
