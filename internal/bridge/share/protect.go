package share

import (
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// AllowProtectedFlag is the flag of `node-mounts share` that sets [Folder.AllowProtected].
const AllowProtectedFlag = "allow-protected-files"

// The lists are patterns for path.Match, in lower case and separated by spaces. A test compares
// them with docs/tasks/share-a-folder.md. See ADR 33.
const (
	// protectedNames are protected at any depth, with everything below them.
	protectedNames = ".husky .githooks .pre-commit-config.yaml lefthook.yml .hg .jj " +
		".vscode *.code-workspace .devcontainer .idea .zed .exrc .nvimrc .nvim.lua .lazy.lua .dir-locals.el .dir-locals-2.el " +
		".envrc .direnv mise.toml .mise.toml"
	// packageDirs hold installed packages, many of which contain protectedNames by accident.
	packageDirs = "node_modules site-packages"
	// gitData is what may be changed in a Git directory, with everything below it and its lock
	// file.
	gitData = "objects refs logs reftable lfs rr-cache rebase-merge sequencer head *_head auto_merge merge_* *_msg *_editmsg bisect_* " +
		"index index.* next-index-* sharedindex* packed-refs* shallow* gc.pid gc.log info/refs* info/exclude info/sparse-checkout"
	// gitDataExceptions name other repositories or programs.
	gitDataExceptions = "objects/info/*alternates rebase-merge/strategy sequencer/opts"
	// gitTodoLists can contain commands. They are changed only by a rename, see contentCheck.
	gitTodoLists = "rebase-merge/git-rebase-todo sequencer/todo"
)

// matchesAny reports whether a path, given as names, is at or below one of the patterns.
func matchesAny(patterns string, names ...string) bool {
	for pattern := range strings.SplitSeq(patterns, " ") {
		if n := strings.Count(pattern, "/") + 1; n <= len(names) {
			if ok, _ := path.Match(pattern, strings.Join(names[:n], "/")); ok {
				return true
			}
		}
	}
	return false
}

// foldPath splits a path into the names that the most lenient filesystem would look up. Windows
// splits at backslashes, and ignores stream names and trailing dots and spaces.
func foldPath(local string) []string {
	if local == "." {
		return nil
	}
	names := strings.FieldsFunc(local, func(r rune) bool { return r == '/' || r == '\\' })
	for i, name := range names {
		if name = foldCase(name); !matchesAny(protectedNames, name) { // elsewhere, a colon is part of the name
			name, _, _ = strings.Cut(name, ":")
		}
		names[i] = strings.TrimRight(name, ". ")
	}
	return names
}

func hasPrefix(names, prefix []string) bool {
	return len(prefix) <= len(names) && slices.Equal(names[:len(prefix)], prefix)
}

// protection is what the parent directories of a path imply for it, and for the paths below it.
type protection struct {
	gitDirDepth int        // the number of names in the path of the innermost Git directory, or -1
	referents   [][]string // see referentCache
}

// protectionOf inspects the parent directories of a path. The caller holds renameMu.
func (f *Folder) protectionOf(local string) (protection, error) {
	p := protection{gitDirDepth: -1}
	if !f.isCanonical(local) {
		return p, syscall.ESTALE // a mount sends such a path only if a directory was just replaced
	}
	for dir := local; dir != "."; {
		dir = filepath.Dir(dir)
		if names := foldPath(dir); p.gitDirDepth < 0 && (len(names) > 0 && names[len(names)-1] == ".git" || f.isGitDir(dir, "")) {
			p.gitDirDepth = len(names)
		}
		referents, err := f.referentsOf(dir)
		if err != nil {
			return p, err
		}
		p.referents = append(p.referents, referents...)
	}
	return p, nil
}

// inGitDir returns a path relative to its Git directory, or nil.
func (p protection) inGitDir(names []string) []string {
	if p.gitDirDepth < 0 {
		return nil
	}
	return names[p.gitDirDepth:]
}

// forbids reports whether an operation on a file of this path and type is refused.
func (p protection) forbids(op wire.Operation, local string, typ wire.FileType) bool {
	names := foldPath(local)
	if slices.Contains(names[max(p.gitDirDepth, 0):], ".git") {
		return true
	}
	for _, name := range names {
		if matchesAny(packageDirs, name) {
			break
		}
		if matchesAny(protectedNames, name) {
			return true
		}
	}
	for _, referent := range p.referents {
		// Replacing a parent directory would replace the referent, and chmod could hide it.
		if hasPrefix(names, referent) || op != wire.OpMkdir && len(names) > 0 && hasPrefix(referent, names) {
			return true
		}
	}
	inside := p.inGitDir(names)
	return len(inside) > 0 && forbidsInGitDir(op, inside, typ)
}

// checkProtected returns EACCES if an operation would create, change or remove a protected file.
// The caller holds renameMu; to create a file, it holds the lock from lockerFor.
func (f *Folder) checkProtected(op wire.Operation, local string, typ wire.FileType) error {
	if f.AllowProtected {
		return nil
	}
	p, err := f.protectionOf(local)
	switch {
	case err != nil || !p.forbids(op, local, typ) && !f.completesGitDir(local):
		return err
	case op == wire.OpRmdir && f.hasEntry(local, func(string) bool { return true }):
		return syscall.ENOTEMPTY // not worth a message: Git tries to remove the parents of a file that it removed
	}
	return f.refuseProtected(local)
}

func (f *Folder) refuseProtected(local string) error {
	return f.refuse("refused to change %.200q, which could make Git or an editor run a command on this computer; "+
		"to allow it, share with --%s", local, AllowProtectedFlag)
}

// prepareRename returns EACCES if a rename would move or replace a protected file, or make a file a
// protected one. The caller has write-locked renameMu.
func (f *Folder) prepareRename(from, to string, typ wire.FileType) error {
	if f.AllowProtected {
		return nil
	}
	source, err := f.protectionOf(from)
	if err != nil {
		return err
	}
	target, err := f.protectionOf(to)
	if err != nil {
		return err
	}
	switch isHarmless := f.contentCheck(to, target.inGitDir(foldPath(to))); {
	case source.forbids(wire.OpUnlink, from, typ) || source.forbids(wire.OpRename, from, typ):
		return f.refuseProtected(from)
	case typ == wire.TypeRegular && isHarmless != nil:
		return f.replaceChecked(from, to, isHarmless)
	case target.forbids(wire.OpRename, to, typ) || f.completesGitDir(to):
		return f.refuseProtected(to)
	case typ != wire.TypeDir:
		return nil
	case target.gitDirDepth >= 0:
		return f.refuseProtected(to) // it may contain symlinks, or files that are still open
	}
	from = filepath.ToSlash(from)
	return f.walk(from, true, func(at string, isDir bool) error {
		if source.forbids(wire.OpRename, at, 0) || target.forbids(wire.OpRename, to+strings.TrimPrefix(at, from), 0) ||
			foldCase(path.Base(at)) == "head" && f.isGitDir(filepath.FromSlash(path.Dir(at)), "") {
			return f.refuseProtected(at)
		}
		if isDir && f.isExcluded(at, isDir) {
			return fs.SkipDir // no mount has changed it, and it may be unresponsive
		}
		return nil
	})
}

// lockerFor returns the lock for creating an entry with this name. Two concurrent requests could
// otherwise each add a part of a Git directory.
func (f *Folder) lockerFor(name string) sync.Locker {
	if gitMarker(name) != "" {
		return &f.renameMu
	}
	return f.renameMu.RLocker()
}
