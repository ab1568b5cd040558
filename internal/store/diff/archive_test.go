package diff_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

func archive(t *testing.T, v *view.View, dir string, f diff.Filter) (files, diff.Summary) {
	t.Helper()
	var tar bytes.Buffer
	summary, err := diff.Archive(t.Context(), &tar, v, dir, f)
	check(t, err)
	unpack := exec.Command("tar", "x")
	unpack.Dir, unpack.Stdin = t.TempDir(), &tar
	check(t, unpack.Run())
	return readFiles(t, unpack.Dir), summary
}

func TestAnArchiveHasTheProjectWithoutWhatGitIgnores(t *testing.T) {
	p := newProject(t, "put package.json {}; put gone a; put src/a a; put src.txt a; put .gitignore 'node_modules\\ndist\\n'")
	v := p.work(`rm gone; put src/b b; ln src/b src/c; rule .gitignore .env; put .env KEY; put src/.env KEY; put node_modules/a/b b
		put dist/kept a; put dist/other a; git add -f dist/kept; git clone ../lib vendor; rm vendor/one; put vendor/dist a
		put venv/.gitignore '*'; put venv/bin/python a`)
	inSrc := files{"src/a": "a", "src/b": "b", "src/c": "b"}
	whole := files{".gitignore": "node_modules\ndist\n.env\n", "package.json": "{}", "src.txt": "a", "dist/kept": "a", "vendor/dist": "a"}
	maps.Copy(whole, inSrc)

	got, summary := archive(t, v, "", diff.WithoutIgnored)
	wantFiles(t, got, whole)
	wantSummary(t, summary, diff.Summary{LeftOut: paths(".env", ".git/", "dist/other", "node_modules/", "src/.env", "vendor/.git/", "venv/")})
	for _, dir := range []string{"src", "./src/", "/src"} {
		got, summary = archive(t, v, dir, diff.WithoutIgnored)
		wantFiles(t, got, inSrc)
		wantLines(t, summary.LeftOut.First, "src/.env")
	}

	got, summary = archive(t, v, ".", diff.Everything)
	maps.Copy(whole, files{".env": "KEY", "src/.env": "KEY", "node_modules/a/b": "b", "dist/other": "a", "venv/.gitignore": "*", "venv/bin/python": "a"})
	wantFiles(t, got, whole)
	wantSummary(t, summary, diff.Summary{LeftOut: paths(".git/", "vendor/.git/")})

	for dir, want := range map[string]string{"node_modules/a": `"node_modules/" is ignored by Git`, "venv": `"venv/" is ignored by Git`, ".git/refs": `".git/" is in no archive`} {
		var tar bytes.Buffer
		if _, err := diff.Archive(t.Context(), &tar, v, dir, diff.WithoutIgnored); !strings.Contains(fmt.Sprint(err), want) || tar.Len() > 0 {
			t.Errorf("%s gives %v after %d bytes", dir, err, tar.Len())
		}
	}
	for _, dir := range []string{"gone", "src/a", "src/.."} {
		if _, err := diff.Archive(t.Context(), io.Discard, v, dir, diff.WithoutIgnored); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s gives %v", dir, err)
		}
	}
}

func TestAnArchiveOmitsWhatCouldHarmWhoUnpacksIt(t *testing.T) {
	v := openView(t, files{"hooks/pre-commit": "#!x", "hooks/out": "-> /etc", "hooks/up": "-> ../a", "a": ""}.create(t), nil)
	got, summary := archive(t, v, "hooks", diff.WithoutIgnored)
	wantLines(t, slices.Sorted(maps.Keys(got)), view.ChangesFile, "hooks/up")
	wantSummary(t, summary, diff.Summary{Omissions: 2})
}

func TestAnArchiveNamesWhatIsMarkedSkipWorktree(t *testing.T) {
	v := newProject(t, "put settings a; put src/a a").work("git update-index --skip-worktree settings; put settings KEY")
	got, summary := archive(t, v, "", diff.WithoutIgnored)
	wantFiles(t, got, files{"src/a": "a"})
	wantLines(t, summary.LeftOut.First, ".git/", "settings")
	wantProblem(t, summary, `"settings" is marked skip-worktree`)
	_, summary = archive(t, v, "src", diff.WithoutIgnored)
	wantProblem(t, summary, "")
}
