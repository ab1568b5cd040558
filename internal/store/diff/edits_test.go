package diff_test

import (
	"os"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

func edits(t *testing.T, from, to *view.View, rules diff.Protection) (changed, ignored []string) {
	t.Helper()
	leftOut, err := diff.Edits(t.Context(), from, to, rules, func(path string) { changed = append(changed, path) })
	check(t, err)
	return changed, leftOut.First
}

func TestEditsAreTheDefaultDiffAndTheValuesOfRefs(t *testing.T) {
	origin := t.TempDir()
	shell(t, origin, cloneBehindUpstream+"; cd ../app; git submodule update --init; git tag -a -m old old")
	base := save(t, files{".gitignore": "*.log\nbuild/\n"}.create(t))
	const main, pack, module = ".git/refs/heads/main", "git pack-refs --all", ".git/modules/deps/lib/"
	for _, c := range []struct{ before, between, changed, ignored string }{
		{"", "true", "", ""},
		{"", "touch -d yesterday first; git status", "", ".git/"},
		{"", "git gc; cd deps/lib; git gc", "", ".git/"},
		{pack, "git commit --allow-empty -m a; git reset HEAD~", "", ".git/"},
		{"", "touch .git/refs/heads/main.lock", "", ".git/"},
		{"", "mkdir -p build/a cache; touch build/a/b build/c cache/a.log server.log", "", "build/ cache/ server.log"},
		{"", "git init build/dep; cd build/dep; commit a", "", "build/"},

		{"", "echo >first; rm second; mkdir new; touch new/a", "first new/ new/a second", ""},
		{"", "git commit --allow-empty -m a", main, ".git/"},
		{pack, "git commit --allow-empty -m a", main, ".git/"},
		{"", "git commit --allow-empty -m a; " + pack, main, ".git/"},
		{pack, "git tag -d old", ".git/refs/tags/old", ".git/"},
		{"git branch a/b", "git branch -d a/b", ".git/refs/heads/a/b", ".git/"},
		{"git branch other", "git switch other", ".git/HEAD", ".git/"},
		{"", "echo >first; git stash", ".git/refs/stash", ".git/"},
		{"", "cd deps/lib; git commit --allow-empty -m a", module + "HEAD", ".git/"},
		{"git init nested", "cd nested; git commit --allow-empty -m a; git branch -m x", "nested/.git/HEAD nested/.git/refs/heads/x", "nested/.git/"},
		{"", "mkdir .git/reftable; echo a >.git/reftable/tables.list", ".git/reftable/tables.list", ".git/"},
		{"mkdir build; touch build/a; git add -f build; git update-index --split-index", "echo >build/a", "build/a", "build/"},
		{"", "truncate -s 5M .git/packed-refs", ".git/packed-refs", ".git/"},
	} {
		t.Run(c.between, func(t *testing.T) {
			dir := t.TempDir()
			shell(t, dir, "cp -a "+origin+"/app/. .; "+c.before)
			from := openView(t, dir, &base)
			shell(t, dir, c.between)
			changed, ignored := edits(t, from, openView(t, dir, &base), diff.Protection{})
			wantLines(t, changed, strings.Fields(c.changed)...)
			wantLines(t, ignored, strings.Fields(c.ignored)...)
		})
	}
}

func TestProtectedEdits(t *testing.T) {
	base := save(t, files{".gitignore": "*.log\n.env\n/data/\n/dist/\nnode_modules/\n", "app/main": "", "app/build/script": "", "tmp/a": "", "etc/a": ""}.create(t))
	const server = "put dist/a.js server.log node_modules/.vite/deps/a.js node_modules/a/.cache/b; "
	const serverPaths = "dist/ node_modules/ server.log"
	root := func(dir string) diff.Protection { return diff.Protection{IsRoot: true, WorkingDir: dir} }
	for _, c := range []struct {
		rules                     diff.Protection
		between, changed, ignored string
	}{
		{diff.Protection{}, server, "", serverPaths},
		{diff.Protection{}, server + "put node_modules/z/index.js", "node_modules/", serverPaths},
		{diff.Protection{}, "put data/db/000003.log", "data/", "data/"},
		{diff.Protection{}, "put data/target/labels.csv", "data/", "data/"},
		{diff.Protection{}, "put data/.chat_history", "data/", "data/"},
		{diff.Protection{}, "put .env app/build/.env", ".env app/build/.env", ".env app/build/.env"},
		{diff.Protection{}, "put data/a.log data/b/c.db data/d/e", "data/", "data/"},
		{diff.Protection{OverwritesIgnored: true}, "put .env data/db notes", "notes", ".env data/"},
		{root("/app/"), "put app/new/main app/build/script app/a/__pycache__/b app2/a etc/b data/db", "app/build/script app/new/main", "data/ app/a/__pycache__/b app2/a etc/b"},
		{root("/app"), "put app/.env .env", "app/.env", ".env app/.env"},
		{root("/data/z/app"), "put data/a data/z/app/main", "data/", "data/"},
		{root("/tmp"), "put tmp/b", "tmp/b", ""},
		{root(""), "put tmp/b etc/b root/.bash_history", "etc/b", "root/.bash_history tmp/b"},
	} {
		t.Run(c.between, func(t *testing.T) {
			dir := t.TempDir()
			from := openView(t, dir, &base)
			shell(t, dir, `put() { for f; do mkdir -p "$(dirname "$f")"; echo new >"$f"; done; }; `+c.between)
			changed, ignored := edits(t, from, openView(t, dir, &base), c.rules)
			wantLines(t, changed, strings.Fields(c.changed)...)
			wantLines(t, ignored, strings.Fields(c.ignored)...)
		})
	}
}

func TestTheReferenceListsWhatIsNotProtected(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/workspaces.md")
	check(t, err)
	for pattern := range strings.FieldsSeq(diff.LogsAndCaches + " " + diff.BuildOutput + " " + diff.ScratchDirs) {
		if !strings.Contains(string(page), "`"+pattern+"`") {
			t.Errorf("the page lacks %s", pattern)
		}
	}
}
