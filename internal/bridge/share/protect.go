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

// The flags of `node-mounts share` for [Folder.AllowProtected] and [Folder.AllowPath].
const (
	AllowProtectedFlag = "allow-protected-files"
	AllowPathFlag      = "allow-protected-path"
)

// The lists are patterns for path.Match, in lower case and separated by spaces. A test compares
// them with docs/reference/bridge.md. See docs/design/filesystems.md#protected-files.
const (
	// protectedNames are protected at any depth, with everything below them.
	protectedNames = ".husky .huskyrc* .githooks .gitconfig* .pre-commit-config.y*ml prek.toml lefthook.* lefthook-local.* .lefthook* .hg .jj .sl " +
		".vscode *.code-workspace .devcontainer .devcontainer.json .idea .zed .helix .exrc _exrc .vimrc _vimrc .gvimrc _gvimrc .nvimrc .nvim.lua .lazy.lua " +
		".dir-locals*.el .envrc .envrc.* .direnv mise.toml mise.*.toml .mise .mise.* .miserc.toml .rtx.*toml .config/mise mise/conf* " +
		".mcp.json .claude .codex .cursor .gemini .qwen .windsurf .continue .roo .kilocode .clinerules .kiro .amazonq .junie " +
		".opencode opencode.json* .aider.conf.yml .github/hooks .github/copilot " +
		".github/mcp.json crush.json .crush.json kilo.json* .kilo .pi .amp .factory .trae hk.pkl .tool-versions"
	// settingsDirs are searched by tools for protectedNames, so they must not become symlinks.
	settingsDirs = ".config .github mise"
	// packageDirs hold installed packages, many of which contain protectedNames by accident.
	packageDirs = "node_modules site-packages"
	// gitData is what may be changed in a Git directory, with everything below it and its lock
	// file.
	gitData = "objects refs logs reftable lfs rebase-merge sequencer head *_head auto_merge merge_mode *_msg *_editmsg bisect_* " +
		"packed-refs* shallow* gc.pid gc.log info/refs* info/exclude info/sparse-checkout"
	// gitDataExceptions name other repositories or programs.
	gitDataExceptions = "objects/info/*alternates rebase-merge/strategy sequencer/opts"
	// gitTodoDirs hold the state of a rebase, cherry-pick or revert, including gitTodoLists.
	gitTodoDirs = "rebase-merge sequencer"
	// gitTodoLists can contain commands. They are changed only by a rename, see contentCheck.
	gitTodoLists = "rebase-merge/git-rebase-todo sequencer/todo"
	// gitIndexes can name any file, and are likewise changed only by a rename.
	gitIndexes = "index index.* next-index-*"
	// gitCheckedLocks are the lock files of the indexes and the configuration, see isStaging.
	gitCheckedLocks = "config.lock index.lock index.*.lock next-index-*.lock"
	// gitRebaseState is the data that Git keeps beside a todo list.
	gitRebaseState = "abort-safety allow_rerere_autoupdate amend author-script autostash cdate_is_adate current-fixups done dropped end " +
		"git-rebase-todo.backup gpg_sign_opt head head-name ignore_date interactive message* msgnum onto* orig-head patch quiet *_redundant_commits " +
		"refs-to-delete *reschedule-failed-exec rewritten-* signoff squash-onto stopped-sha strategy_opts update-refs verbose"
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
		name = foldCase(name)
		// On other systems a colon is part of the name, so a name that is protected as a whole is kept.
		if strings.Contains(name, ":") && !matchesAny(protectedNames, name) {
			name, _, _ = strings.Cut(name, ":")
		}
		names[i] = strings.TrimRight(name, ". ")
	}
	return names
}

// lastName returns the last name of a folded path, or "" for the folder itself.
func lastName(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return names[len(names)-1]
}

func hasPrefix(names, prefix []string) bool {
	return len(prefix) <= len(names) && slices.Equal(names[:len(prefix)], prefix)
}

// protection is what the parent directories of a path imply for it, and for the paths below it.
type protection struct {
	gitDirDepth int        // the number of names in the path of the innermost Git directory, or -1
	referents   [][]string // see referentCache
	allowed     []string   // see approvals
	isOwn       bool       // see Folder.isOwn
}

// protectionOf inspects the parent directories of a path. The caller holds renameMu.
func (f *Folder) protectionOf(local string) (protection, error) {
	p := protection{gitDirDepth: -1, allowed: f.approvals.paths(), isOwn: f.isOwn(local)}
	if !f.isCanonical(local) {
		return p, syscall.ESTALE // a mount sends such a path only if a directory was just replaced
	}
	for dir := local; dir != "."; {
		dir = filepath.Dir(dir)
		if !p.isInGitDir() {
			names := foldPath(dir)
			if lastName(names) == ".git" || f.isGitDir(dir) {
				p.gitDirDepth = len(names)
			}
		}
		referents, err := f.referentsOf(dir)
		if err != nil {
			return p, err
		}
		p.referents = append(p.referents, referents...)
	}
	return p, nil
}

func (p protection) isInGitDir() bool { return p.gitDirDepth >= 0 }

// relativeToGitDir returns a path relative to its Git directory, or nil.
func (p protection) relativeToGitDir(names []string) []string {
	if !p.isInGitDir() {
		return nil
	}
	return names[p.gitDirDepth:]
}

// covers reports whether a path is at or below a protected name or a referent.
func (p protection) covers(names []string) bool {
	for i, name := range names {
		if matchesAny(packageDirs, name) {
			break
		}
		if matchesAny(protectedNames, names[i:]...) {
			return true
		}
	}
	return slices.ContainsFunc(p.referents, func(referent []string) bool {
		if hasPrefix(names, referent) {
			return true
		}
		// Git renames the lock file to the referent. Within a Git directory, see isStaging instead.
		return !p.isInGitDir() && slices.Equal(withoutLock(names), referent)
	})
}

// canAllow reports whether the user can lift the protection of a path and what is below it.
func (p protection) canAllow(local string) bool {
	names := foldPath(local)
	return !p.isInGitDir() && !slices.Contains(names, ".git") && p.covers(names)
}

// isAllowed reports whether the user has allowed an operation on a protected path.
func (p protection) isAllowed(op wire.Operation, local string) bool {
	isDirOperation := op == wire.OpMkdir || op == wire.OpRmdir
	for _, allowed := range p.allowed {
		// Git creates and removes the parent directories along with a file.
		isForParent := isDirOperation && isWithin(allowed, local)
		applies := isWithin(local, allowed) || isForParent
		if applies && p.canAllow(allowed) {
			return true
		}
	}
	return false
}

// leadsToReferent reports whether a path is a referent, or one of its parents inside the folder.
func (p protection) leadsToReferent(names []string) bool {
	if len(names) == 0 {
		return false
	}
	return slices.ContainsFunc(p.referents, func(referent []string) bool { return hasPrefix(referent, names) })
}

// forbids reports whether an operation on a file of this path and type is refused.
func (p protection) forbids(op wire.Operation, local string, typ wire.FileType) bool {
	names := foldPath(local)
	if slices.Contains(names[max(p.gitDirDepth, 0):], ".git") {
		return true
	}
	if p.isAllowed(op, local) {
		return false
	}
	if p.covers(names) {
		return true
	}
	if typ == wire.TypeSymlink && matchesAny(settingsDirs, lastName(names)) {
		return true
	}
	// Replacing a parent directory would replace the referent, and chmod could hide it.
	if op != wire.OpMkdir && p.leadsToReferent(names) {
		return true
	}
	inside := p.relativeToGitDir(names)
	return len(inside) > 0 && p.forbidsInGitDir(op, inside, typ)
}

// checkProtected returns EACCES if an operation would create, change or remove a protected file.
// The caller holds renameMu; to create a file, it holds the lock from lockerFor.
func (f *Folder) checkProtected(op wire.Operation, local string, typ wire.FileType) error {
	if f.AllowProtected {
		return nil
	}
	p, err := f.protectionOf(local)
	if err != nil {
		return err
	}
	isForbidden := p.forbids(op, local, typ) || f.completesGitDir(local)
	if !isForbidden {
		return nil
	}
	if op == wire.OpRmdir && f.hasEntries(local) {
		return syscall.ENOTEMPTY // not worth a message: Git tries to remove the parents of a file that it removed
	}
	return protectedError{local, p.canAllow(local)}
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
	target.isOwn = false // only a created file is known to have no other name
	isHarmless := f.contentCheck(to, target.relativeToGitDir(foldPath(to)))
	switch {
	case source.forbids(wire.OpUnlink, from, typ) || source.forbids(wire.OpRename, from, typ):
		return protectedError{from, source.canAllow(from)}
	case typ == wire.TypeRegular && isHarmless != nil:
		return f.replaceChecked(from, to, isHarmless)
	case target.forbids(wire.OpRename, to, typ) || f.completesGitDir(to):
		return protectedError{to, target.canAllow(to)}
	case typ != wire.TypeDir:
		return nil
	case target.isInGitDir():
		return protectedError{local: to} // it may contain symlinks, or files that are still open
	case source.isInGitDir():
		return protectedError{local: from} // Git may be about to create a lock file in it
	}
	return f.checkMovedTree(filepath.ToSlash(from), to, source, target)
}

// checkMovedTree refuses the rename of a directory if any file in it is protected, or would become protected. from is
// slash-separated.
func (f *Folder) checkMovedTree(from, to string, source, target protection) error {
	const anyType = 0
	return f.walk(from, func(at string, isDir bool) error {
		destination := to + strings.TrimPrefix(at, from)
		if source.forbids(wire.OpRename, at, anyType) || target.forbids(wire.OpRename, destination, anyType) {
			return protectedError{local: at}
		}
		isHeadOfGitDir := foldCase(path.Base(at)) == "head" && f.isGitDir(filepath.FromSlash(path.Dir(at)))
		if isHeadOfGitDir {
			return protectedError{local: at}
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
