package view

import (
	"bytes"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// Git takes a directory of any name for a repository if it contains a valid HEAD, and objects and refs either in itself
// or where its file commondir points (is_git_directory in Git's setup.c). An export is copied over a directory that we
// cannot see, and that may contain any of these parts. So every directory counts as a repository here, and each file is
// judged by what it would do in one. docs/design/store.md#files-that-git-would-run gives the reasons.

const (
	// gitHooks are those of githooks(5).
	gitHooks = `applypatch-msg commit-msg fsmonitor-watchman p4-changelist p4-post-changelist p4-pre-submit
		p4-prepare-changelist post-applypatch post-checkout post-commit post-index-change post-merge post-receive post-rewrite
		post-update pre-applypatch pre-auto-gc pre-commit pre-merge-commit pre-push pre-rebase pre-receive prepare-commit-msg
		proc-receive push-to-checkout reference-transaction sendemail-validate update`

	// gitSections are those of git-config(1), and of Git LFS, git-annex, git-p4 and git-svn. The sections color, log
	// and user are missing, because they name no command and other programs use them too.
	gitSections = `add advice alias am annex apply attr author bitmappseudomerge blame branch browser bundle checkout clean
		clone column commit commitgraph committer completion core credential credentialcache credentialstore diff difftool
		extensions fastimport feature fetch filter format fsck fsmonitor gc git-p4 gitcvs gitweb gpg grep gui guitool help hook
		http i18n imap include includeif index init instaweb interactive lfs lsrefs mailinfo mailmap maintenance man merge
		mergetool notes pack pager pretty promisor protocol pull push rebase receive reftable remote remotes repack rerere
		revert safe sendemail sequence showbranch sparse splitindex ssh stash status submodule svn svn-remote tag tar trace2
		trailer transfer uploadarchive uploadpack uploadpackfilter url versionsort web worktree`

	// maxInspected is how many bytes of a file are searched for Git's settings.
	maxInspected = 1 << 20
)

var (
	// validHead matches the start of every HEAD that Git accepts: a reference or an object ID.
	validHead = regexp.MustCompile(`^(ref:|[[:xdigit:]]{40})`)
	// gitSection matches the header of a section, which starts a line or follows another header.
	gitSection = regexp.MustCompile(`(?im)^[\s\x{feff}]*(\[.*)?\[(` + strings.Join(strings.Fields(gitSections), "|") + `)[\].\s]`)
	// shortName matches the 8.3 names of Windows. They keep at least two characters of the long name.
	shortName = regexp.MustCompile(`^([^.]{2})[^.]{0,4}~[0-9]+(\.[^.]{1,3})?$`)
)

// mayMean reports whether a filesystem may take a name for one of the candidates, which are in lower case.
func mayMean(name string, candidates ...string) bool {
	name, _, _ = strings.Cut(fold(name), ":") // NTFS reads the rest as the name of a stream
	name = strings.TrimRight(name, ". ")
	short := shortName.FindStringSubmatch(name)
	return slices.ContainsFunc(candidates, func(candidate string) bool {
		hasShortName := len(candidate) > 8 || candidate[0] == '.'
		isShortName := short != nil && hasShortName && strings.HasPrefix(strings.TrimPrefix(candidate, "."), short[1])
		return name == candidate || isShortName
	})
}

// inGit reports whether a key is or is beneath a .git, or the state of a rebase, which contains commands to run.
func inGit(key string) bool {
	return slices.ContainsFunc(strings.Split(key, "\x00"), func(name string) bool {
		return mayMean(name, ".git", "rebase-merge", "rebase-apply")
	})
}

// mayHoldGitFiles reports whether isGitFile judges the files in a directory by this name of it. A symlink or a rename
// must not give the name to a directory whose files were judged under another one.
func mayHoldGitFiles(name string) bool { return mayMean(name, "hooks", "sequencer") }

// needsInspection reports whether isGitFile depends on the content of e.
func needsInspection(e *format.Entry) bool { return mayMean(e.Name(), "head", "config") }

// isGitFile reports whether e would make a repository of its directory, or give it settings or a hook. start is the
// content of e up to its first hole or maxInspected.
func isGitFile(e *format.Entry, start []byte) bool {
	parent, name := format.Split(e.Key)
	_, dir := format.Split(parent)
	isSymlink := e.Is(format.TypeSymlink)
	isLink := isSymlink || e.Link != 0 // its content may come from another name
	switch {
	case e.IsDir():
		return false
	case isSymlink && mayHoldGitFiles(name), isSymlink && leadsToGitFile(e.Target):
		return true
	case mayMean(name, "commondir", "config.worktree"):
		return true
	case mayMean(name, "head"):
		return isLink || validHead.Match(start)
	case mayMean(name, "config"):
		return isLink || mayBeGitSettings(start, e.Size)
	case mayMean(dir, "hooks"):
		return isHook(name)
	}
	return mayMean(dir, "sequencer") && mayMean(name, "opts") // it names the program that merges
}

// leadsToGitFile reports whether a symlink's target may be one of Git's files, or a directory of them. cp writes through
// a symlink of the base, so one that points to this symlink would carry an ordinary member there.
func leadsToGitFile(target string) bool {
	names := strings.Split(path.Clean(target), "/")
	isInGitDirectory := inGit(strings.Join(names, "\x00")) || slices.ContainsFunc(names, mayHoldGitFiles)
	return isInGitDirectory || mayMean(names[len(names)-1], "head", "config", "commondir", "config.worktree")
}

// isHook reports whether a name is that of a Git hook. The mode does not matter: Windows has none, and cp keeps that
// of the file that it overwrites.
func isHook(name string) bool {
	program, _, _ := strings.Cut(fold(name), ":")
	program = strings.TrimSuffix(fold(program), ".exe")
	return mayMean(program, strings.Fields(gitHooks)...)
}

// mayBeGitSettings reports whether a file of this size and with this start may contain settings of Git.
func mayBeGitSettings(start []byte, size int64) bool {
	if bytes.HasPrefix(start, []byte("\x7fELF")) {
		return false // it is a program, and Git fails at its first byte
	}
	isComplete := int64(len(start)) == size
	return !isComplete || gitSection.Match(start)
}
