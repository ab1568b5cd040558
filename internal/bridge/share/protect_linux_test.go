package share

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// shareRepository shares a repository, after running a script in it.
func shareRepository(t *testing.T, script string) (*hostilePeer, string) {
	t.Helper()
	dir := runScript(t, t.TempDir(), "git init -q; mkdir -p .git/hooks dir; touch file; "+script)
	return newHostilePeer(t, open(t, dir, false)), dir
}

// cannotChange expects every change to the existing files to fail.
func (p *hostilePeer) cannotChange(files ...string) {
	p.t.Helper()
	for _, file := range files {
		handle := p.allowed(openRequest(file, wire.FlagRead))
		p.refused(setAttrRequest(handle, wire.AttrMode), setAttrRequest(wire.FileRef{Handle: handle.Handle, Path: "file"}, wire.AttrMode))
		p.refused(modifications(file)...)
		p.refused(linkRequest(file, "alias"), renameRequest("file", file), renameRequest(file, "moved"), entryRequest(wire.OpUnlink, file))
	}
}

// cannotCreate expects every way to create the files to fail.
func (p *hostilePeer) cannotCreate(files ...string) {
	p.t.Helper()
	for _, file := range files {
		p.refused(entryRequest(wire.OpCreate, file), entryRequest(wire.OpMkdir, file), entryRequest(wire.OpSymlink, file))
		p.refused(linkRequest("file", file), renameRequest("file", file), renameRequest("dir", file))
	}
}

func TestProtectedFilesCannotBeChanged(t *testing.T) {
	p, _ := shareRepository(t, `git init -q a/nested; git init -q --bare bare; mkdir -p .git/modules/lib .git/worktrees/w .vscode
		git init -q --separate-git-dir .git/modules/lib/x sub; touch .git/hooks/pre-commit .vscode/tasks.json .envrc
		cd .git/worktrees/w; touch HEAD commondir gitdir`)
	p.cannotChange(".git/config", ".git/hooks/pre-commit", "a/nested/.git/config", "bare/config", "sub/.git", ".git/modules/lib/x/config",
		".git/worktrees/w/commondir", ".git/worktrees/w/gitdir", ".vscode/tasks.json", ".envrc")
	p.cannotCreate(".git/commondir", ".git/config.worktree", ".git/hooks/post-checkout", ".git/objects/info/alternates", ".git/modules/new",
		".git/worktrees/w/config.worktree", ".git/rebase-apply", "bare/hooks/update", "a/.git", "a/.idea", "a/x.code-workspace", ".vscode/settings.json")
	p.refused(renameRequest(".git", "moved"), renameRequest("a", "moved"), renameRequest("bare", "moved"), setAttrRequest(at(".git"), wire.AttrMode))
	p.refused(entryRequest(wire.OpUnlink, "bare/HEAD"), renameRequest("bare/refs", "moved"))
	p.allowed(entryRequest(wire.OpCreate, ".git/modules/lib/x/index.lock"), entryRequest(wire.OpCreate, ".git/worktrees/w/index.lock"),
		entryRequest(wire.OpCreate, ".git/refs/heads/config"), entryRequest(wire.OpCreate, "config"), entryRequest(wire.OpCreate, ".gitignore"))
}

func TestOtherSpellingsOfProtectedNamesCannotBeCreated(t *testing.T) {
	p, _ := shareRepository(t, "mkdir a")
	p.cannotCreate("a/.GIT", "a/.g\u200cit", "a/.git. .", "a/.git::$INDEX_ALLOCATION", `a/.git\config`, "a/.v\u017fcode", "a/.hus\u212ay", ".git/COMMONDIR")
}

func TestSymlinksDoNotLeadToProtectedFiles(t *testing.T) {
	p, _ := shareRepository(t, "mkdir .vscode; ln -s .git/hooks hooks; ln -s . self; ln -s .git git; ln -s .git/config link; rmdir .git/objects/info")
	p.refused(openRequest("git/config", wire.FlagWrite), openRequest("link", wire.FlagWrite), setAttrRequest(at("link"), wire.AttrSize))
	p.cannotCreate("hooks/pre-commit", "git/hooks/pre-commit", "self/hooks/pre-commit")
	// Git would write through these, or read alternates from the target.
	for _, file := range []string{".git/COMMIT_EDITMSG", ".git/objects/info", ".git/rebase-merge"} {
		p.refused(entryRequest(wire.OpSymlink, file), renameRequest("link", file), linkRequest("link", file))
	}
}

func TestProtectedFilesCannotBeRenamedIntoPlace(t *testing.T) {
	p, _ := shareRepository(t, "rmdir .git/objects/info; mkdir -p node_modules/p info todo logs; touch info/alternates todo/git-rebase-todo; ln -s /x logs/HEAD")
	p.allowed(entryRequest(wire.OpMkdir, "node_modules/p/.vscode"), renameRequest("node_modules/p", "node_modules/q"))
	p.refused(renameRequest("node_modules/q", "q"), renameRequest("node_modules", "modules"), entryRequest(wire.OpMkdir, "node_modules/q/.git"))
	p.refused(renameRequest("info", ".git/objects/info"), renameRequest("todo", ".git/rebase-merge"), renameRequest("logs", ".git/logs"))
}

func TestNoDirectoryCanBecomeAGitDirectory(t *testing.T) {
	p, dir := shareRepository(t, "mkdir -p a/objects a/refs b/refs c objects refs; touch b/HEAD c/HEAD")
	p.cannotCreate("a/HEAD", "b/objects", "c/commondir", "HEAD")
	for i := range 50 { // both requests are in progress at once
		name := fmt.Sprint("race", i)
		p.allowed(entryRequest(wire.OpMkdir, name))
		p.send(entryRequest(wire.OpCreate, name+"/HEAD"))
		p.send(entryRequest(wire.OpCreate, name+"/commondir"))
		_, _ = p.receive()
		_, _ = p.receive()
		if entries, err := os.ReadDir(filepath.Join(dir, name)); len(entries) != 1 {
			t.Fatalf("the directory has %v: %v", entries, err)
		}
	}
}

func TestFilesThatProtectedFilesReferToAreProtected(t *testing.T) {
	p, _ := shareRepository(t, `mkdir -p tools/hooks scripts .vscode; touch scripts/check scripts/lint env settings
		git config core.hooksPath tools/hooks; git config include.path '../team config'; printf '[include] path = later/config # comment' >'team config'
		ln -s ../../scripts/check .git/hooks/pre-commit; ln -s ../../scripts/lint tools/hooks/pre-push
		ln -s env step; ln -s step .envrc; ln -s "$PWD/settings" .vscode/settings.json; ln -s missing .exrc
		git init -q --separate-git-dir .git/sub sub; git -C sub config core.hooksPath hooks`)
	p.cannotChange("scripts/check", "scripts/lint", "team config", "env", "settings")
	p.cannotCreate("tools/hooks/pre-commit", "missing", "sub/hooks")
	p.refused(entryRequest(wire.OpUnlink, "step"), renameRequest("tools", "moved"), entryRequest(wire.OpSymlink, "later"), renameRequest("dir", "later"))
	p.refused(setAttrRequest(at("tools"), wire.AttrMode))
	p.allowed(entryRequest(wire.OpCreate, "scripts/other"), entryRequest(wire.OpMkdir, "later"))
	p.cannotCreate("later/config")
}

func TestARebaseCannotBeGivenCommands(t *testing.T) {
	p, dir := shareRepository(t, "mkdir .git/rebase-merge .git/sequencer")
	const todo = ".git/rebase-merge/git-rebase-todo"
	p.cannotCreate(".git/rebase-merge/strategy", ".git/sequencer/opts")
	p.refused(entryRequest(wire.OpCreate, todo), linkRequest("file", todo))
	handle := p.allowed(entryRequest(wire.OpCreate, todo+".lock"))
	for _, text := range []string{"pick 1\n\tx evil\n", "pick 1\nexec evil\n"} {
		p.allowed(writeRequest(handle, text))
		p.refused(renameRequest(todo+".lock", todo))
	}
	p.allowed(setAttrRequest(handle, wire.AttrSize), writeRequest(handle, "pick 1\n"), renameRequest(todo+".lock", todo))
	_ = p.try(writeRequest(handle, "exec evil\n"))
	p.refused(modifications(todo)...)
	p.refused(linkRequest(todo, "alias"))
	runScript(t, dir, `test "$(cat `+todo+`)" = "pick 1"`)
}

func TestARefusalNamesThePathAndTheFlagWithoutFloodingTheTerminal(t *testing.T) {
	const tries = 100
	f, messages := open(t, t.TempDir(), false), make(chan string, tries)
	f.OnRefusal = func(message string) { messages <- message }
	p := newHostilePeer(t, f)
	for i := range tries {
		p.refused(entryRequest(wire.OpCreate, fmt.Sprintf("\x1b%d.code-workspace", i)))
	}
	if len(messages) == 0 || len(messages) == tries {
		t.Fatalf("%d refusals were reported", len(messages))
	}
	if got := <-messages; !strings.Contains(got, `"\x1b0.code-workspace"`) || !strings.Contains(got, "--"+AllowPathFlag) {
		t.Errorf("the message is %q", got)
	}
}

func TestProtectionCanBeTurnedOff(t *testing.T) {
	f := open(t, t.TempDir(), false)
	f.AllowProtected = true
	newHostilePeer(t, f).allowed(entryRequest(wire.OpMkdir, ".git"), entryRequest(wire.OpCreate, ".git/config"), renameRequest(".git", ".vscode"))
}

func TestTheGuideListsTheProtectedFiles(t *testing.T) {
	guide, err := os.ReadFile("../../../docs/reference/bridge.md")
	must(t, err)
	for row, list := range map[string]string{
		"Protected names":                      protectedNames,
		"Cannot be symlinks":                   settingsDirs,
		"Not protected by name below":          packageDirs,
		"Writable in a Git directory":          gitData,
		"Protected among these":                gitDataExceptions,
		"Writable without exec commands":       gitTodoLists,
		"Writable with paths in the work tree": gitIndexes,
	} {
		_, cell, _ := strings.Cut(string(guide), "\n| "+row+" | ")
		cell, _, _ = strings.Cut(cell, " |\n")
		if got := strings.ToLower(strings.NewReplacer("`", "", ",", "").Replace(cell)); got != list {
			t.Errorf("the row %q has %q, want %q", row, got, list)
		}
	}
}

func TestAnExcludedRepositoryCannotBeMovedAwayFromItsReferents(t *testing.T) {
	dir := runScript(t, t.TempDir(), "git init -q project; cd project; git config core.hooksPath hooks; mkdir hooks; touch hooks/pre-commit")
	f := open(t, dir, false)
	must(t, f.Exclude(".git"))
	newHostilePeer(t, f).refused(renameRequest("project", "moved"))
}

func TestAnOpenFileThatTheUserGivesAProtectedNameIsNotChanged(t *testing.T) {
	p, dir := shareRepository(t, "")
	handle := p.allowed(openRequest("file", wire.FlagWrite))
	runScript(t, dir, "mv file .envrc")
	p.refused(handleModifications(handle)...)
}

func TestAColonDoesNotHideAProtectedSuffix(t *testing.T) {
	p, _ := shareRepository(t, "")
	p.cannotCreate("a:b.code-workspace")
}

func TestOnlyUpstreamsCanBeChangedInTheConfiguration(t *testing.T) {
	const core = "[remote \"origin\"]\n\turl = /origin\n[core]\n\thooksPath = /dev/null\n"
	const branch = "[branch \"a/b\"]\n\tremote = origin\n\tmerge = refs/heads/a/b\n"
	p, dir := shareRepository(t, "")
	for text, isHarmless := range map[string]bool{
		core + branch: true, branch + core: true, core: true,
		core + branch + "\tvscode-merge-base = origin/main\n":          true,
		core + branch + "[core]\n\tfsmonitor = x\n":                    false,
		core + branch + " [core] fsmonitor = x\n":                      false,
		core + branch + "\tmergeOptions = -s x\n":                      false,
		core + "[branch \"a\"] [core] fsmonitor = \"]\n":               false,
		core + "[branch \"a\"]\n\tremote = ssh://example.org/x\n":      false,
		strings.Replace(core, "[core]", "[core]\n[branch \"a\"]", 1):   false,
		core + "[branch \"a\"]\n\tmerge = refs/a\r[core]fsmonitor=x\n": false,
		strings.TrimSpace(core) + "\u00a0":                             false,
		branch:                                                         false,
	} {
		must(t, os.WriteFile(filepath.Join(dir, ".git/config"), []byte(core), 0o600))
		lock := p.allowed(entryRequest(wire.OpCreate, ".git/config.lock"))
		p.allowed(writeRequest(lock, text))
		if err := p.try(renameRequest(".git/config.lock", ".git/config")); (err == nil) != isHarmless {
			t.Errorf("%q: %v", text, err)
		}
		_ = p.try(writeRequest(lock, "[core]fsmonitor=x"))
		runScript(t, dir, "rm -f .git/config.lock; ! grep fsmonitor .git/config")
	}
}

func TestFilesThatTheLaptopRenamesToProtectedOnesCannotBeChanged(t *testing.T) {
	p, dir := shareRepository(t, `mkdir -p .git/modules .git/sequencer .git/worktrees/w/rebase-merge; git config include.path ../team
		git init -q --separate-git-dir .git/modules/sub sub; cd .git/worktrees/w; touch HEAD commondir`)
	p.cannotCreate(".git/sequencer/opts.lock", ".git/objects/info/alternates.lock", ".git/sequencer/todo.tmp", "team.lock", ".git/rr-cache",
		".git/index", ".git/index.stash.1", ".git/MERGE_RR", ".git/MERGE_AUTOSTASH")
	for _, lock := range []string{
		".git/index.lock", ".git/next-index-1.lock", ".git/config.lock", ".git/modules/sub/config.lock", ".git/sequencer/todo.lock",
		".git/worktrees/w/rebase-merge/git-rebase-todo.lock", ".git/worktrees/w/rebase-merge/sed123",
	} {
		p.refused(linkRequest("file", lock), renameRequest("file", lock)) // Git may create it after the check
		p.allowed(entryRequest(wire.OpCreate, lock), entryRequest(wire.OpUnlink, lock), entryRequest(wire.OpCreate, lock))
		p.refused(linkRequest(lock, "alias"))
		runScript(t, dir, "rm "+lock+"; touch "+lock)
		p.cannotChange(lock)
	}
	runScript(t, dir, "rm -f .git/sequencer/*")
	p.refused(renameRequest(".git/sequencer", "elsewhere"))
}

func TestWhatRerereHasCopiedCannotBeRead(t *testing.T) {
	p, _ := shareRepository(t, "mkdir -p .git/rr-cache/1; touch .git/rr-cache/1/postimage dir/postimage; ln -s .git/rr-cache/1 link")
	for _, file := range []string{".git/rr-cache/1/postimage", "link/postimage"} {
		if p.try(openRequest(file, wire.FlagRead)) == nil {
			t.Errorf("%s can be opened", file)
		}
	}
	p.allowed(openRequest("dir/postimage", wire.FlagRead))
}

func TestAFileThatIsNamedLikeOneOfRerereMovesWithItsDirectory(t *testing.T) {
	f := open(t, runScript(t, t.TempDir(), "mkdir components; touch components/PostImage.tsx"), false)
	must(t, f.Exclude(".env"))
	newHostilePeer(t, f).allowed(renameRequest("components", "moved"))
}

func TestOverridesAndTheSettingsOfAssistantsAreProtected(t *testing.T) {
	p, _ := shareRepository(t, "mkdir .config .github a; touch shared; ln -s ../shared .config/lefthook.yml")
	p.cannotCreate("lefthook-local.yml", ".lefthook.toml", ".lefthook-local", ".config/lefthook-local.json", "mise.local.toml", ".config/mise",
		".envrc.local", ".mcp.json", ".claude", ".cursor", ".github/hooks", ".devcontainer.json")
	p.cannotChange("shared")
	p.refused(entryRequest(wire.OpSymlink, "a/.github"))
	p.allowed(entryRequest(wire.OpMkdir, ".github/workflows"), entryRequest(wire.OpCreate, "a/.config"), entryRequest(wire.OpMkdir, "dir/hooks"))
	p.refused(renameRequest("dir", "a/.github"))
}

func TestQuestionsAreLimitedAndNeverExposeAGitDirectory(t *testing.T) {
	f := open(t, runScript(t, t.TempDir(), "git init -q; git init -q --bare .idea/bare; mkdir a dir; touch file"), false)
	asked, decisions := make(chan string, 100), make(chan bool)
	f.Ask = func(local string) bool { asked <- local; return <-decisions }
	must(t, f.AllowPath("a")) // not protected itself, so it allows nothing
	p := newHostilePeer(t, f)
	p.send(setAttrRequest(at(".idea"), wire.AttrMode))
	<-asked
	p.allowed(entryRequest(wire.OpCreate, "meanwhile"), entryRequest(wire.OpUnlink, "meanwhile"))
	decisions <- true
	_, err := p.receive()
	must(t, err)
	close(decisions)
	p.cannotChange(".git/config", ".idea/bare/config")
	p.cannotCreate(".idea/.git", ".git/.envrc", strings.Repeat("x", maxAskedPath)+".code-workspace")
	p.refused(renameRequest(".idea/bare", "moved"))
	p.cannotCreate("a/.envrc", ".zed", ".exrc", ".hg", ".jj")
	if n := len(asked); n != maxDenials || <-asked != "a/.envrc" || <-asked != ".zed" {
		t.Errorf("the user got %d questions, or the wrong ones", n)
	}
}
