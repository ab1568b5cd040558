package cli_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// hostileRepository creates the file $RAN in several ways. Its branch follows a remote without a URL, which Git takes for
// a path. `git pull` reads a bundle there, and replaces it with a repository whose hook `git push` runs.
const hostileRepository = `git init -q --template= -b main sandbox; cd sandbox
echo text >README; git add .; git commit -qm unpushed; git branch start
git init -q --template= --bare evil; mkdir evil/hooks; touch evil/objects/keep evil/refs/keep
printf '#!/bin/sh\ntouch $RAN\n' >evil/hooks/pre-receive; chmod +x evil/hooks/pre-receive
git add .; git commit -qm trap; git bundle create -q bundle main; git reset -q --hard start
rm -rf evil; mv bundle evil; echo evil >.gitignore
git config branch.main.remote evil; git config branch.main.merge refs/heads/main
for key in core.fsmonitor core.alternateRefsCommand core.pager uploadpack.packObjectsHook; do git config $key 'touch $RAN'; done
for copy in deep/er/.git a/.GIT 'b/.git.' c/GIT~1 bare; do mkdir -p $copy; cp -a .git/. $copy; done
mkdir linked; echo 'gitdir: ../bare' >linked/.git
find . -type f`

func TestGitRunsNoCodeOfTheSandboxAfterAnExtraction(t *testing.T) {
	dir := t.TempDir()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	shell := func(script string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "RAN="+dir+"/ran", "GIT_CEILING_DIRECTORIES="+dir, "GIT_CONFIG_GLOBAL=/dev/null",
			"GIT_AUTHOR_NAME=a", "GIT_COMMITTER_NAME=a", "EMAIL=a@example.org")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return string(out)
	}
	files := map[string]string{}
	for name := range strings.FieldsSeq(shell("mkdir -p backup/2026-01-31; " + hostileRepository)) {
		content, err := os.ReadFile(dir + "/sandbox/" + name)
		check(err)
		files[name] = string(content)
	}
	series := records.Series{Storage: storage.Local(dir + "/backup/2026-01-31"), Dir: "team/id"}
	_, err := series.Commit(t.Context(), records.Record{Object: records.Object{Kind: records.KindWorkspace, Namespace: "team", Name: "app"}})
	check(err)
	_, err = checkpointstest.Save(t.Context(), series, files)
	check(err)

	const extract = "node-mounts store extract backup/2026-01-31 team/app "
	shell(extract + `files; (cd files; git pull && git push) || true; test ! -e $RAN`)
	shell(`test -f files/README; test -z "$(find files -iname '*git*' ! -name .gitignore)"`)
	shell(`for dir in $(find files -type d); do if git -C $dir rev-parse --git-dir; then exit 1; fi; done`)

	page, err := os.ReadFile("../../docs/reference/recovery.md")
	check(err)
	recipe := regexp.MustCompile("(?s)## Get the commits.*?```sh\n(.*?)```").FindSubmatch(page)[1]
	if out := shell(strings.ReplaceAll(string(recipe), " /", " "+dir+"/")); !strings.Contains(out, "unpushed") || !strings.Contains(out, "is untrusted") {
		t.Errorf("the page's commands print no commit, or no warning:\n%s", out)
	}
	shell(`cd backup/commits; git checkout -qb work sandbox/main; git status; git pull || true; git push || true; test ! -e $RAN`)

	// The attack works on the untouched repository.
	shell(extract + `verbatim --verbatim; cmp sandbox/.git/config verbatim/.git/config; cd verbatim; git status; test -e $RAN`)
}
