package diff_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/test/soak"
)

// project is a repository, a workspace that has started from its commit, and a user's clone.
type project struct {
	t    *testing.T
	dir  string
	base layer.Tree
}

// With these settings and old mtimes, the clock does not decide which files Git reads again. The filter "pointer"
// imitates Git LFS. Only the sandbox has it.
const prelude = `
export GIT_CONFIG_COUNT=2 GIT_CONFIG_KEY_0=core.checkStat GIT_CONFIG_VALUE_0=minimal GIT_CONFIG_KEY_1=core.trustctime GIT_CONFIG_VALUE_1=false
put() { mkdir -p "$(dirname "$1")"; rm -rf "$1"; printf "$2" >"$1"; touch -d "@${3:-1000}" "$1"; }
rule() { mkdir -p "$(dirname "$1")"; printf '%s\n' "$2" >>"$1"; }
`

func newProject(t *testing.T, script string) *project {
	t.Helper()
	p := &project{t: t, dir: t.TempDir()}
	shell(t, p.dir, prelude+`git init -q -b main lib; cd lib; commit one; cd ..; git init -q -b main server; cd server
`+script+`
git add -A; git commit -q --allow-empty -m base; cd ..
git clone -q server base; git clone -q server clone; cd base
find . -path ./.git -prune -o -exec touch -h -d @1 {} +; git update-index -q --refresh || true
cp -a . ../work; cd ../work
git config filter.pointer.clean 'git hash-object --stdin'`)
	p.base = save(t, p.dir+"/base")
	return p
}

// work runs a script in the sandbox, and returns a checkpoint.
func (p *project) work(script string) *view.View {
	p.t.Helper()
	shell(p.t, p.dir+"/work", prelude+script)
	return openView(p.t, upperOf(p.t, p.dir+"/base", p.dir+"/work"), &p.base)
}

// added returns the mode and the ID of each path that `git add -A` would give in a repository, without changing it.
func (p *project) added(repository string) map[string]string {
	p.t.Helper()
	shell(p.t, p.dir+"/"+repository, prelude+`cp -p .git/index ../index; export GIT_INDEX_FILE="$PWD/../index"; git add -A`)
	return p.staged(repository, "../index")
}

func (p *project) staged(repository, index string) map[string]string {
	p.t.Helper()
	shell(p.t, p.dir+"/"+repository, `GIT_INDEX_FILE="$PWD/`+index+`" git ls-files -sz >../staged`)
	list, err := os.ReadFile(p.dir + "/staged")
	check(p.t, err)
	entries := map[string]string{}
	for line := range strings.SplitSeq(string(list), "\x00") {
		if entry, name, exists := strings.Cut(line, "\t"); exists {
			entries[name] = entry
		}
	}
	return entries
}

// differences returns the paths at which the clone's index differs from a tree, except for those beneath missing.
func (p *project) differences(want map[string]string, missing []string) (names []string) {
	got := p.staged("clone", ".git/index")
	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		isNamed := slices.ContainsFunc(missing, func(top string) bool { return strings.HasPrefix(name+"/", strings.TrimSuffix(top, "/")+"/") })
		if got[name] != want[name] && !isNamed {
			names = append(names, fmt.Sprintf("%s is %q, want %q", name, got[name], want[name]))
		}
	}
	return names
}

func wantProblem(t *testing.T, summary diff.Summary, want string) {
	t.Helper()
	if got := strings.Join(summary.Problems, "; "); !strings.Contains(got, want) || (want == "") != (got == "") {
		t.Errorf("the problems are %q, want %q", got, want)
	}
}

const ordinaryRepository = `
put core.py 'one\n'; put .gitignore 'lib/\ndist/\n'; put settings 'a\n'; put src/a.py 'a\n'; put docs/guide 'a\n'
put .gitattributes '*.bin filter=pointer\n*.bat text eol=crlf\n*.sh text eol=crlf\n*.sh -text\n*.c ident\n'
put model.bin 'pointer\n'; put run.bat 'a\r\nb\r\nc\r\n'; put windows.txt 'a\r\n'; put version.c '$Id$\n'
git submodule add -q ../lib deps/dep`

func TestAPatchIsThatOfGitInOrdinaryCases(t *testing.T) {
	origin := newProject(t, ordinaryRepository)
	const key = "rule .gitignore local.json; put local.json KEY; "
	for _, c := range []struct{ script, changed, leftOut, missing string }{
		{"mkdir lib; git mv core.py lib/; git commit -m a", "core.py lib/core.py", "", ""},
		{"put dist/index.js a; put dist/map a; git add -f dist/index.js; git commit -m a", "dist/index.js", "dist/map", ""},
		{"put .gitignore 'dist/'; put lib/util.py a; git add -A; git commit -m a", ".gitignore lib/util.py", "", ""},
		{"put .venv/.gitignore '*'; put .venv/bin/python a; put core.py two", "core.py", ".venv/", ""},
		{key, ".gitignore", "local.json", ""},
		{"put model.bin weights; put core.py two", "core.py", "", "model.bin"},
		{`put run.bat 'a\r\nB\r\nc\r\n'`, "run.bat", "", ""},

		{"rule .git/info/exclude notes; put notes KEY", "", "notes", ""},
		{"git rm --cached settings; rule .gitignore settings; put settings KEY", ".gitignore settings", "settings", ""},
		{"git rm -r --cached docs; rule .gitignore docs", ".gitignore docs/guide", "docs/", ""},
		{"put dist/a a; git add -fN dist/a", "dist/a", "", ""},
		{key + "git update-index --index-version 4", ".gitignore", "local.json", ""},
		{key + "truncate -s -20 .git/index; truncate -s +20 .git/index", ".gitignore", "local.json", ""},
		{"git update-index --skip-worktree settings; put settings KEY", "", "", "settings"},
		{"git sparse-checkout set src deps", "", "", "docs/"},
		{key + "git sparse-checkout set --sparse-index src deps", ".gitignore", "local.json", "docs/"},
		{"git -c filter.pointer.clean=cat mv model.bin moved.bin", "model.bin moved.bin", "", ""},
		{"rm model.bin", "model.bin", "", ""},
		{"echo more >>version.c", "", "", "version.c"},
		{`put run.bat 'a\nb\nc\n'; put new.sh 'a\r\n'`, "new.sh", "", ""},
		{"rule .gitattributes '*.txt text'; git add --renormalize windows.txt", ".gitattributes windows.txt", "", ""},
		{`git config core.autocrlf input; put new 'a\r\n'; put windows.txt 'b\r\n'`, "new windows.txt", "", ""},
		{`put .git/info/attributes '[attr]dos text\n"a\\040b" dos\n'; put 'a b' 'a\r\n'`, "a b", "", ""},
		{"git submodule update --init", "", "", "deps/dep/"},
		{"git update-index --cacheinfo 160000,$(git rev-parse HEAD),deps/dep", "", "", "deps/dep/"},
		{"git clone ../lib vendor", "", "", "vendor/"},
		{"git init src; put src/b.py b", "src/b.py", "src/.git/", ""},
	} {
		t.Run(c.script, func(t *testing.T) {
			p := &project{t, t.TempDir(), origin.base}
			shell(t, p.dir, "cp -a "+origin.dir+"/. .; git -C clone status")
			v := p.work(c.script)
			text, summary := patch(t, v.Base(), v, diff.WithoutIgnored)
			git(t, p.dir+"/clone", text, "apply", "--3way", "--allow-empty")
			changed := git(t, p.dir+"/clone", "", "diff", "--cached", "--name-only", "--no-renames")
			wantLines(t, strings.Fields(changed), strings.Fields(c.changed)...)
			wantLines(t, summary.Missing.First, strings.Fields(c.missing)...)
			wantLines(t, slices.DeleteFunc(summary.LeftOut.First, func(name string) bool { return name == ".git/" }), strings.Fields(c.leftOut)...)
			wantLines(t, p.differences(p.added("work"), summary.Missing.First))
			wantProblem(t, summary, "")
			if strings.Contains(text, "KEY") {
				t.Errorf("the patch has the key:\n%s", text)
			}
		})
	}
}

func TestATurnThatIgnoresAnUntrackedFileDoesNotDeleteIt(t *testing.T) {
	for _, start := range []string{"", "rm -rf .git; "} {
		p := newProject(t, "put core.py one")
		before := p.work(start + "put .env KEY; put local.json {}; put venv/python a")
		text, summary := patch(t, before, p.work(`put .gitignore '.env\nlocal.json\nvenv\n'; put local.json KEY`), diff.WithoutIgnored)
		git(t, p.dir+"/clone", text, "apply", "--index")
		wantLines(t, slices.Sorted(maps.Keys(p.staged("clone", ".git/index"))), ".gitignore", "core.py")
		wantLines(t, summary.LeftOut.First, ".env", "local.json", "venv/")
	}
}

func TestATurnNamesASubmoduleOnlyIfThatHasChanged(t *testing.T) {
	p := newProject(t, ordinaryRepository)
	before := p.work("git submodule update --init")
	_, summary := patch(t, before, p.work("rule .gitignore '*.log'; rule .git/modules/deps/dep/info/exclude out; put deps/dep/out a"), diff.WithoutIgnored)
	wantLines(t, summary.Missing.First)
	_, summary = patch(t, before, p.work("put deps/dep/work a"), diff.WithoutIgnored)
	wantLines(t, summary.Missing.First, "deps/dep/")
	_, summary = patch(t, before, p.work("cd deps/dep; rm work; git commit --allow-empty -m a; cd ..; git add dep"), diff.WithoutIgnored)
	wantLines(t, summary.Missing.First, "deps/dep/")
}

func TestWhatIsNotAppliedOfGitsFilesIsReported(t *testing.T) {
	origin := newProject(t, ordinaryRepository)
	const useBase = ", so only the rules of the Git base were applied"
	for script, want := range map[string]string{
		"git update-index --split-index":                                                            "is split, uses SHA-256 or is damaged" + useBase,
		"rm -rf .git; git init --object-format=sha256; git add .":                                   "is split, uses SHA-256 or is damaged" + useBase,
		"truncate -s -30 .git/index":                                                                "is split, uses SHA-256 or is damaged" + useBase,
		"truncate -s 17M .git/index":                                                                "is too large" + useBase,
		"mv .git/index .git/other; ln -s other .git/index":                                          "is unreadable or outside the mount" + useBase,
		"git init --separate-git-dir ../elsewhere":                                                  "is unreadable or outside the mount" + useBase,
		"seq 30000 >>.gitattributes":                                                                "too complex rules" + useBase,
		"git config core.excludesFile /etc/ignore":                                                  "the setting core.excludesFile in .git/config was not applied",
		"git config core.fileMode false":                                                            "the setting core.fileMode in .git/config was not applied",
		"git config include.path ../other":                                                          "the files that .git/config includes were not read",
		"git config -f .git/config.worktree core.excludesFile a":                                    "the setting core.excludesFile in .git/config.worktree was not applied",
		"mkdir -p .git/info; ln -sf ../../rules .git/info/exclude":                                  "the symlink \".git/info/exclude\" was not followed",
		"put other/a a; git add other; git commit -m a; git sparse-checkout set src":                `"other/a" has changed in the index`,
		"put other/a a; git add other; git commit -m a; git sparse-checkout set --sparse-index src": `"other/" has changed in the index`,
		"echo [ >>.git/config":                                                                      "the settings in .git/config were not applied",
	} {
		t.Run(script, func(t *testing.T) {
			p := &project{t, t.TempDir(), origin.base}
			shell(t, p.dir, "cp -a "+origin.dir+"/. .")
			v := p.work(script + "; put dist/out a; put new a")
			text, summary := patch(t, v.Base(), v, diff.WithoutIgnored)
			wantProblem(t, summary, want)
			if !slices.Contains(summary.LeftOut.First, "dist/") || !strings.Contains(text, "+++ b/new\n") {
				t.Errorf("the patch leaves out %q, and is\n%.1000s", summary.LeftOut.First, text)
			}
		})
	}
}

func TestNoPatchDeletesWhatASparseCheckoutLacks(t *testing.T) {
	p := newProject(t, ordinaryRepository)
	for _, script := range []string{"git sparse-checkout set src deps", "git update-index --split-index"} {
		v := p.work(script)
		for _, f := range []diff.Filter{diff.WithoutIgnored, diff.Everything} {
			text, summary := patch(t, v.Base(), v, f)
			if strings.Contains(text, "deleted file") || !slices.Contains(summary.Missing.First, "docs/") {
				t.Errorf("after %s, the patch with the filter %d is\n%s", script, f, text)
			}
		}
	}
}

func TestTheRepositoriesInAPlainDirectoryKeepTheirFilesAndTheirRules(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, prelude+`rule .gitignore '*.py'; git init app; cd app; rule .gitignore dist; put a.py a; put dist/a a; put dist/b b; git add -f dist/a`)
	v := openView(t, dir, nil)
	text, summary := patch(t, v.Base(), v, diff.WithoutIgnored)
	applied := t.TempDir()
	git(t, applied, text, "apply")
	wantFiles(t, readFiles(t, applied), files{".gitignore": "*.py\n", "app/.gitignore": "dist\n", "app/a.py": "a", "app/dist/a": "a"})
	wantLines(t, summary.LeftOut.First, "app/.git/", "app/dist/b")
	wantProblem(t, summary, "")

	shell(t, dir+"/app", "git commit -m a; git worktree add ../linked")
	v = openView(t, dir, nil)
	_, summary = patch(t, v.Base(), v, diff.WithoutIgnored)
	wantProblem(t, summary, `the Git index of "linked/" is unreadable or outside the mount`)
}

// scripts writes random commands. One that fails in the state that it meets is skipped.
type scripts struct {
	*rand.Rand
	clock int
}

func (s *scripts) pick(from ...string) string { return from[s.IntN(len(from))] }
func (s *scripts) dir() string                { return s.pick("", "", "a/", "b/") + s.pick("", "", "a/", "b/") }

func (s *scripts) file() string { return s.dir() + s.pick("1.x", "2.y", "3.x", "4.z") }

func (s *scripts) path() string { return s.pick(s.file(), s.file(), s.dir()+s.pick("a", "b")) }

func (s *scripts) put(name string) string {
	s.clock++
	content := s.pick(`a\nN\n`, `a\nN\n`, `a\r\nN\r\n`, `a\r\nN\r\n`, `a\rN\r\n`, `\0N\r\n`, `\1N\r\n`, `N`)
	return fmt.Sprintf("put %s '%s' %d", name, strings.Replace(content, "N", fmt.Sprint("n", s.clock), 1), 1000+s.clock)
}

func (s *scripts) ignore(file string) string {
	pattern := s.pick("a", "b/", "/a", "*.x", "!*.x", "!a", "!b/", "a/b", "**/b/1.x", "a/**", "*", "!*/", "[12].*", "?.y", "b/*/", "# a", "a ", "1.x\r")
	return fmt.Sprintf("rule %s '%s'", file, pattern)
}

func (s *scripts) attribute(file string) string {
	pattern := s.pick("*", "*.x", "2.y", "a/*", "a/**", "a", "b/", "**/b/*.x", "/1.x", "[!1].x")
	attributes := s.pick("text", "text=auto", "-text", "!text", "binary", "text eol=crlf", "eol=lf", "text=auto eol=crlf", "crlf", "binary text")
	if s.IntN(6) == 0 {
		pattern, attributes = s.pick("*.z", "a/4.z"), s.pick("filter=pointer", "-filter")
	}
	return fmt.Sprintf("rule %s '%s %s'", file, pattern, attributes)
}

func (s *scripts) repository() string {
	var lines []string
	for range 3 {
		lines = append(lines, s.ignore(s.dir()+".gitignore"), s.attribute(s.dir()+".gitattributes"))
	}
	for range 12 {
		lines = append(lines, s.put(s.file()))
	}
	lines = append(lines, "git add -A", "git add -f "+s.path()+" || true", "git add -f $(find . -name .gitattributes)",
		s.pick("", "git submodule add -f -q ../lib "+s.dir()+"sub"))
	return strings.Join(lines, "\n")
}

func (s *scripts) turn() string {
	var lines []string
	for range 1 + s.IntN(12) {
		file := s.file()
		lines = append(lines, "("+s.pick(
			s.put(file), s.put(file), s.put(file), s.put(s.path()), s.put(file)+"; chmod +x "+file, "ln -sfn 1.x "+file,
			"rm -rf "+s.path(), "mv -T -n "+s.path()+" "+s.path(), "git mv "+file+" "+s.dir()+s.pick("1", "5")+path.Ext(file),
			"git add -f "+s.path(), "git add -f "+s.path(), "git add -A", "git rm -rf --cached "+s.path(), "git commit -m turn",
			s.ignore(s.dir()+".gitignore"), s.ignore(s.dir()+".gitignore"), s.ignore(".git/info/exclude"), "rm "+s.dir()+".gitignore",
			s.attribute(s.dir()+".gitattributes"), s.attribute(".git/info/attributes"),
			s.pick("git submodule update --init", `git clone "$PWD/../lib" `+s.dir()+"nested", "cd "+s.dir()+"a && git init && put one 1 && git add -f one && git commit -m one"),
		)+") || true")
	}
	// Git takes the attributes of a deleted file from the index, for as long as that has them.
	return strings.Join(lines, "\n") + "\ngit ls-files -dz '*.gitattributes' | git update-index -z --force-remove --stdin"
}

// wantExplained checks that a patch names only what has a filter, or is a repository.
func wantExplained(t *testing.T, text string) {
	t.Helper()
	for _, line := range omissions(t, text) {
		name, reason, _ := strings.Cut(line, ": ")
		isFiltered := strings.HasSuffix(name, ".z") && reason == string(diff.Converted)
		if !isFiltered && !slices.Contains([]layer.Reason{diff.Gitlink, diff.Obstructed, diff.EmptyDirectory, diff.Permissions}, layer.Reason(reason)) {
			t.Errorf("the patch omits %s", line)
		}
	}
}

//soak:also workspaces
func TestPatchesGiveTheTreeOfGitAddAfterRandomWork(t *testing.T) {
	for seed := range soak.Size(uint64(10), 300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			s := &scripts{Rand: rand.New(rand.NewPCG(seed, 0))}
			history := s.repository()
			p := newProject(t, history)
			apply := func(what string, from, to *view.View, missing []string) []string {
				text, summary := patch(t, from, to, diff.WithoutIgnored)
				wantExplained(t, text)
				wantProblem(t, summary, "")
				_, err := tryGit(p.dir+"/clone", text, "apply", "--cached", "--allow-empty")
				missing = slices.Concat(missing, summary.Missing.First)
				if differences := p.differences(p.added("work"), missing); err != nil || len(differences) > 0 {
					t.Fatalf("%s: %v\n%s\nafter\n%s\nThe patch is\n%s", what, err, strings.Join(differences, "\n"), history, text)
				}
				return missing
			}
			var previous *view.View
			var missing, untracked []string
			for turn := range 3 {
				script := s.turn()
				if turn == 2 { // the index does not show whether a file was renormalized before its last edit
					script += s.pick("", "\ngit add --renormalize . || true")
				}
				history += fmt.Sprintf("\n# turn %d\n%s", turn, script)
				v := p.work(script)
				if previous != nil && len(missing) == 0 {
					now := p.added("work")
					newlyIgnored := slices.DeleteFunc(untracked, func(name string) bool {
						state := stateOf(p.dir + "/work/" + name)
						return now[name] != "" || state.content == ""
					})
					apply("the last turn's patch", previous, v, newlyIgnored)
				}
				git(t, p.dir+"/clone", "", "read-tree", "HEAD")
				missing = apply("the whole patch", v.Base(), v, nil)
				previous = v
				tracked := p.staged("work", ".git/index")
				untracked = slices.DeleteFunc(slices.Collect(maps.Keys(p.staged("clone", ".git/index"))), func(name string) bool { return tracked[name] != "" })
			}
		})
	}
}
