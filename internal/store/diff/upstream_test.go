package diff_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// cloneBehindUpstream creates the clone "app" without a reflog, as a node does. Its server has one more commit.
const cloneBehindUpstream = `
git init -b main lib; cd lib; commit one; commit two; cd ..
git init -b main server; cd server; git submodule add ../lib deps/lib; commit first; commit second; cd ..
git clone server app; rm -r app/.git/logs
cd server; commit theirs`

// shell runs a script in which `commit NAME` commits a new file.
func shell(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `commit() { pwd >"$1"; git add "$1"; git commit -m "$1"; }; `+script)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "XDG_CONFIG_HOME=/dev/null", "GIT_TEMPLATE_DIR=", "GIT_ALLOW_PROTOCOL=file", "GIT_EDITOR=true",
		"GIT_AUTHOR_NAME=Ada", "GIT_COMMITTER_NAME=Ada", "EMAIL=ada@example.org")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

func wantUpstream(t *testing.T, from, to *view.View, want string) {
	t.Helper()
	_, ofDiff := changes(t, from, to, diff.WithoutIgnored)
	_, ofPatch := patch(t, from, to, diff.WithoutIgnored)
	isOmitted := slices.Contains(ofPatch.Missing.First, want) && ofPatch.Upstream == ""
	if ofDiff.Upstream != want || ofPatch.Upstream != want && !isOmitted {
		t.Errorf("the diff reports other commits in %q, and the patch in %q, want %q", ofDiff.Upstream, ofPatch.Upstream, want)
	}
}

func TestCommitsThatGitBringsInAreReportedAndOwnWorkIsNot(t *testing.T) {
	origin := t.TempDir()
	shell(t, origin, cloneBehindUpstream)
	const submodules = "git submodule update --init"
	for _, c := range []struct{ before, between, want string }{
		{"", "git fetch; git gc", ""},
		{"", "git switch -c fix; commit a; git commit --amend -m b; git revert HEAD; git pack-refs --all", ""},
		{"", "git switch --detach; commit a; echo >a; git stash; git stash pop", ""},
		{"", "git switch -c fix; commit a; git switch main; git merge fix", ""},
		{"", "git fetch; git switch --detach origin/main; git switch main", ""},
		{"", "git init new; cd new; commit a", ""},
		{"commit a; commit b", "git reset --hard HEAD~2", ""},
		{"commit a; git pull --no-rebase", "commit b", ""},
		{"git fetch; git reset --hard origin/main", "commit a", ""},
		{submodules, "cd deps/lib; commit a", ""},

		{"", "git pull", "./"},
		{"git pack-refs --all", "git pull; commit a; git pack-refs --all", "./"},
		{"", "git -c core.logAllRefUpdates=false pull", "./"},
		{"commit a", "git pull --rebase", "./"},
		{"commit a", "git pull --no-rebase", "./"},
		{"commit theirs", "! git pull --no-rebase", "./"},
		{"commit theirs", "! git pull --no-rebase; commit theirs", "./"},
		{"commit theirs", "git fetch; ! git rebase origin/main", "./"},
		{"commit theirs", "git fetch; ! git cherry-pick origin/main", "./"},
		{"commit a", "git fetch; git cherry-pick origin/main", "./"},
		{"", "git pull --squash", "./"},
		{"", "git fetch; git switch -c other origin/main", "./"},
		{"", "git reset --hard HEAD~", "./"},
		{"", "git pull; git reset --soft HEAD~; commit a", "./"},
		{"", submodules, "deps/lib/"},
		{submodules + "; git -C deps/lib checkout HEAD~", submodules, "deps/lib/"},
		{"git clone . nested", "git -C nested checkout HEAD~", "nested/"},
	} {
		t.Run(c.before+" | "+c.between, func(t *testing.T) {
			dir := t.TempDir()
			shell(t, dir, "cp -a "+origin+"/app/. .; "+c.before)
			from := openView(t, dir, nil)
			shell(t, dir, "echo >edited; "+c.between)
			wantUpstream(t, from, openView(t, dir, nil), c.want)
		})
	}
}

func TestAHostileGitDirectoryCausesAtMostAWarning(t *testing.T) {
	a, b := strings.Repeat("a", 40), strings.Repeat("b", 40)
	outside := files{"HEAD": a}.create(t)
	const up = "../../../../../../../.."
	for name, c := range map[string]struct {
		files
		want string
	}{
		"a symlink":         {files{".git": "-> " + outside}, ""},
		"a gitdir outside":  {files{".git": "gitdir: " + up + outside}, ""},
		"a branch outside":  {files{".git/HEAD": "ref: " + up + outside + "/HEAD"}, ""},
		"a loop of refs":    {files{".git/HEAD": "ref: HEAD"}, ""},
		"wrong types":       {files{".git/HEAD/": "", ".git/logs": "\x00"}, ""},
		"a loop of commits": {files{".git/HEAD": a, ".git/logs/HEAD": fmt.Sprintf("%s %s \tcommit\n\t\n%[2]s %[1]s \tcommit", a, b)}, "./"},
		"a large file":      {files{".git/logs/HEAD": strings.Repeat("\n", 4<<20+1)}, "./"},
		"many lookups":      {files{".git": "gitdir: " + strings.Repeat("a/", 4000)}, "./"},
	} {
		t.Run(name, func(t *testing.T) {
			c.files["edited"] = ""
			wantUpstream(t, openView(t, t.TempDir(), nil), openView(t, c.create(t), nil), c.want)
		})
	}
}
