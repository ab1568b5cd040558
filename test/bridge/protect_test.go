package bridge

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func shellIn(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sh", "-exc", `cd "$0"; fails() { ! "$@"; }; `+script, dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// shareRepository mounts a repository whose branch "team" changes protected files.
func shareRepository(t *testing.T, flags string) (share *program, laptop, mount string) {
	t.Helper()
	laptop = t.TempDir()
	shellIn(t, laptop, `git init -qb main; git config user.name a; git config user.email a@example.org
		mkdir src; echo old | tee src/a .pre-commit-config.yaml; git add .; git commit -m first
		git switch -c team; mkdir .vscode; echo new | tee .pre-commit-config.yaml .vscode/tasks.json; git add .; git commit -m team
		git switch main; echo mine >src/a; git commit -am mine`)
	share = run(t, "node-mounts share --writable "+laptop+" "+flags, relayAt(t), token)
	return share, laptop, mountShare(t, share)
}

// The laptop's Git runs the editor, and so waits for the sandbox.
func TestTheSandboxCannotAddCommandsToTheLaptopsRebase(t *testing.T) {
	_, laptop, mount := shareRepository(t, "")
	shellIn(t, mount, `GIT_SEQUENCE_EDITOR='sed -i s/^pick/edit/' git rebase -i HEAD~; git rebase --continue; test ! -e .git/rebase-merge`)
	shellIn(t, laptop, `GIT_SEQUENCE_EDITOR='edit() {
			cp "$1" .git/rebase-merge/sed123
			echo "exec touch ran" >>`+mount+`/.git/rebase-merge/sed123
			mv .git/rebase-merge/sed123 "$1"
		}; edit' git rebase -i HEAD~; test ! -e ran`)
	shellIn(t, laptop, "cp .git/config .git/config.lock")
	shellIn(t, mount, `echo '[core] fsmonitor = touch ran' >>.git/config.lock || true`)
	shellIn(t, laptop, "mv .git/config.lock .git/config; git status; test ! -e ran")
}

func TestARefusedCheckoutIsExplainedOnTheLaptop(t *testing.T) {
	share, laptop, mount := shareRepository(t, "")
	shellIn(t, mount, "fails touch lefthook-local.yml; fails touch .mcp.json; git checkout team -- .pre-commit-config.yaml || true")
	if got := share.until(".pre-commit-config.yaml"); !strings.Contains(got, "git restore") || !strings.Contains(got, "--allow-protected-path") {
		t.Error(got)
	}
	shellIn(t, laptop, "grep old .pre-commit-config.yaml; git restore .pre-commit-config.yaml; grep new .pre-commit-config.yaml")
}

const everydayGit = `git checkout team; git diff --exit-code HEAD; git checkout -b merged main; git merge -m merge team
	git checkout main; git rebase team; git diff --exit-code merged; grep new .pre-commit-config.yaml
	fails git config core.fsmonitor x; fails touch .git/hooks/pre-commit; fails touch .envrc`

func TestGitChangesTheProtectedPathsThatAFlagAllows(t *testing.T) {
	_, _, mount := shareRepository(t, "--allow-protected-path .pre-commit-config.yaml --allow-protected-path ./.vscode/tasks.json")
	shellIn(t, mount, everydayGit+"; fails touch .vscode/settings.json")
}

func TestGitChangesTheProtectedPathsThatTheUserAllowsAtAPrompt(t *testing.T) {
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must(t, err)
	defer keyboard.Close()
	must(t, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	must(t, err)
	share, _, mount := shareRepository(t, fmt.Sprintf("<>/dev/pts/%d 2>&0", number))
	share.lines = bufio.NewScanner(keyboard)
	src, err := os.OpenRoot(mount + "/src")
	must(t, err)
	defer src.Close()

	git := run(t, `sh -ec 'cd `+mount+`; fails() { ! "$@"; }; `+everydayGit+`; fails mkdir .vscode/.git; echo finished'`)
	for _, name := range []string{".pre-commit-config.yaml", ".vscode"} {
		share.until(`wants to change "` + name + `"`)
		code := regexp.MustCompile(`Type (\d+)`).FindStringSubmatch(share.until("Type "))[1]
		must(t, src.WriteFile("meanwhile", nil, 0o644))
		must(t, src.Remove("meanwhile"))
		fmt.Fprint(keyboard, code+"\ny\n\n") // the rest is typed ahead of the next question
	}
	share.until(`wants to change ".envrc"`)
	fmt.Fprintln(keyboard, "n")
	share.until(`refused to change ".envrc"`)
	git.until("finished")
}

func TestOnlyAWritableShareWarnsThatTheSandboxCanRunCode(t *testing.T) {
	at := relayAt(t)
	for flags, want := range map[string]int{"--writable": 1, "--writable --allow-protected-files": 1, "": 0} {
		start := run(t, "node-mounts share "+flags+" "+t.TempDir(), at, token).until("The folder is shared")
		warnings := regexp.MustCompile(`(?m)^warning: .*run code on this computer.*--writable.*export.*$`).FindAllString(start, -1)
		if len(warnings) != want {
			t.Errorf("share %s starts with:\n%s", flags, start)
		}
	}
}

// Git's index has the owner of each file, which differs between the two sides.
func TestWithMinimalStatChecksGitRereadsNoFileAfterTheOtherSideHasRunIt(t *testing.T) {
	laptop, mount := t.TempDir(), t.TempDir()
	shellIn(t, laptop, `git init -q; echo a >a; touch -d yesterday a; chown 1234 a; git add a`)
	command := run(t, "node-mounts share --writable "+laptop, relayAt(t), token).mountCommand()
	run(t, command[:strings.LastIndex(command, " ")+1]+mount).until("connected")
	t.Cleanup(func() { _ = unix.Unmount(mount, unix.MNT_DETACH) })
	// diff-files lists the files that git status would read.
	shellIn(t, mount, "fails git diff-files --quiet; git status; git diff-files --quiet")
	shellIn(t, laptop, "git status")
	// The mount caches the index until the notification of the change arrives.
	shellIn(t, mount, "timeout 60 sh -c 'until cmp .git/index "+laptop+"/.git/index; do sleep 0.05; done'")
	shellIn(t, mount, "fails git diff-files --quiet; git -c core.checkStat=minimal diff-files --quiet")
}
