package diff_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

func TestWithoutAnIndexTheFilesOfTheBaseAreTracked(t *testing.T) {
	inBase := files{
		".git/index": "", ".gitignore": "*.pyc\nbuild/\nnode_modules\n", "build/tracked": "", "src/.gitignore": "!keep.pyc\n/local\n",
		"src/tracked.pyc": "", "lib/.gitignore": "-> ../rules", "rules": "*\n",
	}
	base := save(t, inBase.create(t))
	upper := files{
		".git/index": "new", ".git/objects/a": "", "sub/.git": "", "node_modules/a/b": "", "src/__pycache__/a.pyc": "", "build/out": "", "src/local": "",
		"new/.gitignore": "*\n", "new/work": "", "empty/": "", "local": "", "lib/f": "",
		"build/tracked": "new", "src/tracked.pyc": "new", "src/keep.pyc": "",
	}
	v := openView(t, upper.create(t), &base)
	got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
	wantLines(t, got, "M build/tracked", "A empty/", "A lib/f", "A local", "A src/keep.pyc", "M src/tracked.pyc")
	want := diff.Summary{LeftOut: paths(".git/", "build/out", "new/", "node_modules/", "src/__pycache__/", "src/local", "sub/")}
	wantSummary(t, summary, want)
	got, _ = changes(t, v, v.Base(), diff.WithoutIgnored)
	wantLines(t, got, "M build/tracked", "D empty/", "D lib/f", "D local", "D src/keep.pyc", "M src/tracked.pyc")
	all, summary := changes(t, v.Base(), v, diff.Everything)
	if len(all) != 21 {
		t.Errorf("without a filter, the changes are %q", all)
	}
	wantSummary(t, summary, diff.Summary{})
	_, summary = patch(t, v.Base(), v, diff.WithoutIgnored)
	want.Omissions = 1
	wantSummary(t, summary, want)

	v = openView(t, upper.create(t), nil)
	_, summary = changes(t, v.Base(), v, diff.WithoutIgnored)
	wantSummary(t, summary, diff.Summary{LeftOut: paths(".git/", "new/", "sub/")})
}

func TestADirectoryThatIsRenamedToAnIgnoredNameIsDeletedAndNamed(t *testing.T) {
	inBase := files{".gitignore": "build/\n", "old/f": "1", "src/main": "2"}
	base := save(t, inBase.create(t))
	upper := files{"new/": "", "build/": ""}.create(t)
	for name, source := range map[string]string{"new": "old", "build": "src"} {
		check(t, unix.Setxattr(upper+"/"+name, "trusted.overlay.redirect", []byte(source), 0))
		check(t, unix.Mknod(upper+"/"+source, unix.S_IFCHR, 0))
	}
	v := openView(t, upper, &base)
	got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
	wantLines(t, got, "R new/ old/", "D src/")
	wantLines(t, summary.LeftOut.First, "build/")
}

func TestOnlyTheFirstIgnoredPathsAreListed(t *testing.T) {
	many := files{".gitignore": "*.log"}
	for i := range 1001 {
		many[fmt.Sprint(i, ".log")] = ""
	}
	v := openView(t, many.create(t), nil)
	if _, summary := changes(t, v.Base(), v, diff.WithoutIgnored); len(summary.LeftOut.First) != 1000 || summary.LeftOut.Count != 1001 {
		t.Errorf("%d of %d paths are listed", len(summary.LeftOut.First), summary.LeftOut.Count)
	}
}

func TestCostlyRulesGiveWayToThoseOfTheBaseAndTheseAreRefused(t *testing.T) {
	for _, rules := range []string{strings.Repeat("a\n", 30_000), strings.Repeat("a", 2<<20), "*[" + strings.Repeat("[:", 20_000) + "x]"} {
		base := save(t, files{".gitignore": "*.log"}.create(t))
		v := openView(t, files{".gitignore": rules, "new": "", "a.log": ""}.create(t), &base)
		got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
		wantLines(t, got, "M .gitignore", "A new")
		wantProblem(t, summary, "too complex rules, so only the rules of the Git base")

		base = save(t, files{".gitignore": rules}.create(t))
		v = openView(t, files{"new": ""}.create(t), &base)
		_, err := diff.Changes(t.Context(), v.Base(), v, diff.WithoutIgnored, func(view.Change) error { return nil })
		if !errors.Is(err, layer.ErrTooLarge) || !strings.Contains(fmt.Sprint(err), "include the ignored files") {
			t.Errorf("%d bytes of rules give %v", len(rules), err)
		}
		got, _ = changes(t, v.Base(), v, diff.Everything)
		wantLines(t, got, "A new")
	}
}
