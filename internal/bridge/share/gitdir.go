package share

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// maxGitFileSize limits the configuration files that are read, in bytes.
const maxGitFileSize = 4 << 20

// gitMarker returns the folded last name of a path if Git recognizes its directories by that name,
// and "" otherwise.
func gitMarker(local string) string {
	if name := lastName(foldPath(local)); matchesAny("head objects refs commondir", name) {
		return name
	}
	return ""
}

// isGitDir reports whether Git may take a directory of any name for a repository.
func (f *Folder) isGitDir(dir string) bool {
	return hasGitMarkers(func(name string) bool { return f.mayExist(filepath.Join(dir, name)) })
}

// hasGitMarkers reports whether a directory has the entries by which Git recognizes a repository. See
// is_git_directory in Git's setup.c.
func hasGitMarkers(has func(name string) bool) bool {
	if !has("HEAD") {
		return false
	}
	if has("commondir") {
		return true
	}
	return has("objects") && has("refs")
}

// completesGitDir reports whether creating a path would turn its parent into a Git directory. Git
// would then use the config file beside it, which was an ordinary file until now.
func (f *Folder) completesGitDir(local string) bool {
	marker := gitMarker(local)
	if marker == "" {
		return false
	}
	dir := filepath.Dir(local)
	wouldHave := func(name string) bool {
		return strings.EqualFold(name, marker) || f.mayExist(filepath.Join(dir, name))
	}
	return hasGitMarkers(wouldHave) && !f.isGitDir(dir)
}

// withoutLock returns the path that a lock file is renamed to. Any other path is returned as it is.
func withoutLock(names []string) []string {
	return strings.Split(strings.TrimSuffix(strings.Join(names, "/"), ".lock"), "/")
}

// isStaging reports whether a path is that of a staging file: one that Git or an editor may rename to a file
// that needs a contentCheck. On this computer they do so without that check, so mounts may use a staging file
// only if they have created it.
func isStaging(names []string) bool {
	n := len(names)
	if n > 0 && matchesAny(gitCheckedLocks, names[n-1]) {
		return true
	}
	isBesideTodoList := n > 1 && matchesAny(gitTodoDirs, names[n-2])
	return isBesideTodoList && !matchesAny(gitRebaseState, withoutLock(names)[n-1])
}

// createFile creates a file exclusively, and records it for isOwn.
func (f *Folder) createFile(local string, flags int, mode fs.FileMode) (*os.File, error) {
	file, err := f.root.OpenFile(local, flags|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return nil, err
	}
	if isStaging(foldPath(local)) {
		attr, _ := fstat(file) // after an error the ID is zero, which matches no file
		f.links.addStaging(local, attr.ID)
	}
	return file, nil
}

// isOwn reports whether a path leads to a staging file that a mount created there.
func (f *Folder) isOwn(local string) bool {
	f.links.mu.Lock()
	defer f.links.mu.Unlock()
	id, ok := f.links.staging[foldCase(local)]
	return ok && slices.Contains(f.knownLinks(id, local), local)
}

// forbidsInGitDir reports whether an operation is refused on a path that is relative to a Git directory.
func (p protection) forbidsInGitDir(op wire.Operation, names []string, typ wire.FileType) bool {
	isRemoval := op == wire.OpUnlink || op == wire.OpRmdir
	switch {
	case typ == wire.TypeSymlink: // Git would write through it
		return true
	case len(names) == 1 && isRemoval && gitMarker(names[0]) != "": // it would no longer be recognized
		return true
	case len(names) == 1 && op == wire.OpMkdir && names[0] == "info":
		return false
	case matchesAny(gitTodoLists+" merge_rr "+gitIndexes, names...) && !matchesAny(gitCheckedLocks, names...):
		// These can name commands or files. Only a rename, whose content is checked, may replace them.
		return !isRemoval
	case matchesAny(gitDataExceptions, withoutLock(names)...):
		return true
	case matchesAny(gitCheckedLocks+" "+gitTodoDirs, names...) && isStaging(names):
		return p.forbidsStaging(op, names)
	}
	return !matchesAny(gitData, withoutLock(names)...)
}

// forbidsStaging reports whether an operation is refused on a staging file (see isStaging).
func (p protection) forbidsStaging(op wire.Operation, names []string) bool {
	// An editor may reuse an existing file with a name such as todo.tmp.
	isPredictable := matchesAny("*/*todo*", names...) && !matchesAny(gitTodoLists, withoutLock(names)...)
	if isPredictable || op == wire.OpLink {
		return true
	}
	return op != wire.OpCreate && !p.isOwn
}

// execCommand matches the lines of a todo list that run a shell command.
var execCommand = regexp.MustCompile(`(?m)^\s*(x|exec)`)

// upstreamSection matches a section of a Git configuration, without its first bracket and its last
// newline, that only names a branch's upstream. The remote cannot be a URL.
var upstreamSection = regexp.MustCompile(`^branch "[^"\\\pC]+"\](\n\t(remote = [\w.-]+|merge = refs/[^"\\\pC]+|rebase = true|vscode-merge-base = \w[\w./-]*))*$`)

var upstreamRemote = regexp.MustCompile(`\n\tremote = (.*)`)

// changesOnlyUpstreams reports whether two Git configurations differ in nothing but upstreams, which
// `git checkout` sets for a remote branch.
func changesOnlyUpstreams(before, after string) bool {
	if before == "" || len(after) >= maxGitFileSize {
		return false
	}
	if strings.Contains(after, "\\\n") || strings.Contains(after, "\\\r") {
		return false // after a line continuation, what looks like a section is part of a value
	}
	for _, match := range upstreamRemote.FindAllStringSubmatch(after, -1) {
		setting, remote := match[0], match[1]
		isDefined := strings.Contains("\n"+before, "\n[remote \""+remote+"\"]\n\turl = ")
		isThisRepository := remote == "."
		wasAlreadyUsed := strings.Contains(before, setting+"\n")
		if !isDefined && !isThisRepository && !wasAlreadyUsed {
			return false // Git would take it for a path, and fetch another repository of this computer
		}
	}
	return slices.Equal(sectionsBesidesUpstreams(before), sectionsBesidesUpstreams(after))
}

func sectionsBesidesUpstreams(config string) []string {
	sections := strings.Split("\n"+strings.TrimRight(config, "\n"), "\n[")
	return slices.DeleteFunc(sections, upstreamSection.MatchString)
}

// contentCheck returns the check for a file that may be replaced with harmless content, or nil for any
// other. inside is its path relative to its Git directory.
func (f *Folder) contentCheck(local string, inside []string) (isHarmless func(text []byte) bool) {
	switch {
	case len(inside) == 2 && matchesAny(gitTodoLists, inside...):
		return func(text []byte) bool { return !execCommand.Match(text) }
	case len(inside) == 1 && matchesAny(gitIndexes, inside...):
		// Git hooks replace index.lock, which is allowed if a mount has created it.
		if isStaging(inside) && !f.isOwn(local) {
			return nil
		}
		return func(index []byte) bool { return isSafeIndex(index, f.hashSize(filepath.Dir(local))) }
	case slices.Equal(inside, []string{"config"}):
		return func(text []byte) bool {
			attr, err := lstat(f.root, local)
			if err != nil || attr.Type != wire.TypeRegular {
				return false
			}
			before, err := f.root.ReadFile(local)
			return err == nil && changesOnlyUpstreams(string(before), string(text))
		}
	}
	return nil
}

// readForCheck returns up to maxIndexSize bytes of a file, and its modification time.
func (f *Folder) readForCheck(local string) (text []byte, mtime time.Time, err error) {
	file, err := f.root.Open(local)
	if err != nil {
		return nil, time.Time{}, err
	}
	defer file.Close()
	text, err = io.ReadAll(io.LimitReader(file, maxIndexSize))
	if err != nil {
		return nil, time.Time{}, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, time.Time{}, err
	}
	return text, info.ModTime(), nil
}

// replaceChecked checks the file that is about to be renamed to a protected one, and replaces it with
// a new file of the same content: the mount may still have the original open, or another link to it.
func (f *Folder) replaceChecked(from, to string, isHarmless func(text []byte) bool) error {
	text, mtime, err := f.readForCheck(from)
	if err != nil {
		return err
	}
	if len(text) == maxIndexSize || !isHarmless(text) {
		return protectedError{local: to}
	}
	if err := f.dropLink(from, func() error { return f.root.Remove(from) }); err != nil {
		return err
	}
	mode := fs.FileMode(0o666)
	if old, err := f.root.Lstat(to); err == nil {
		mode = old.Mode().Perm()
	}
	file, err := f.createFile(from, os.O_WRONLY, mode)
	if err != nil {
		return err // Git on this computer may have taken the lock
	}
	_, err = file.Write(text)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	// Keep the mtime. Git trusts the attributes in an index only for files that are older than the index.
	return f.root.Chtimes(from, mtime, mtime)
}

// isRerereCache reports whether a path may be the directory whose existence turns on git-rerere(1), or a file in
// it. They are hidden: the sandbox's Git would fail to write MERGE_RR, and the user's Git copies files into the
// cache through the sandbox's symlinks.
func (f *Folder) isRerereCache(local string) bool {
	if f.AllowProtected {
		return false
	}
	name := foldCase(filepath.Base(local))
	if name == "rr-cache" {
		return f.isGitDir(filepath.Dir(local))
	}
	// The files in the cache are named preimage, postimage and thisimage. An 8.3 name keeps six characters.
	if !matchesAny("preima* postim* thisim*", name) {
		return false
	}
	if slices.Contains(foldPath(local), "rr-cache") {
		return true
	}
	return f.mayExist(local) && !f.isCanonical(local) // an alias or a symlink may lead into the cache
}
