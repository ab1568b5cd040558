package diff_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/test/soak"
)

func TestTheFilterLeavesOutWhatTheBaseIgnoresButNoFileOfTheBase(t *testing.T) {
	inBase := files{
		".git/index": "", ".gitignore": "*.pyc\nbuild/\nnode_modules\n", "build/tracked": "", "src/.gitignore": "!keep.pyc\n/local\n",
		"src/tracked.pyc": "", "lib/.gitignore": "-> ../rules", "rules": "*\n",
	}
	base := save(t, inBase.create(t))
	upper := files{
		".git/index": "new", ".git/objects/a": "", "sub/.git": "", "node_modules/a/b": "", "src/__pycache__/a.pyc": "", "build/out": "", "src/local": "",
		".gitignore": "*\n", "new/.gitignore": "*\n", "new/work": "", "empty/": "", "local": "", "lib/f": "",
		"build/tracked": "new", "src/tracked.pyc": "new", "src/keep.pyc": "",
	}
	v := openView(t, upper.create(t), &base)
	got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
	wantLines(t, got, "M .gitignore", "M build/tracked", "A empty/", "A lib/f", "A local", "A new/", "A new/.gitignore", "A new/work", "A src/keep.pyc", "M src/tracked.pyc")
	if summary != (diff.Summary{Git: 3, Ignored: 4}) {
		t.Errorf("the summary is %+v", summary)
	}
	got, _ = changes(t, v, v.Base(), diff.WithoutIgnored)
	wantLines(t, got, "M .gitignore", "M build/tracked", "D empty/", "D lib/f", "D local", "D new/", "D src/keep.pyc", "M src/tracked.pyc")
	if all, summary := changes(t, v.Base(), v, diff.Everything); len(all) != 22 || summary != (diff.Summary{}) {
		t.Errorf("without a filter, the changes are %q with %+v", all, summary)
	}
	if _, summary := patch(t, v.Base(), v, diff.WithoutIgnored); summary != (diff.Summary{Git: 3, Ignored: 4, Omissions: 1}) {
		t.Errorf("the summary of the patch is %+v", summary)
	}

	v = openView(t, upper.create(t), nil)
	if _, summary := changes(t, v.Base(), v, diff.WithoutIgnored); summary != (diff.Summary{Git: 3}) {
		t.Errorf("without a base, the summary is %+v", summary)
	}
}

func TestFilesOfTheBaseAreNotLeftOutAfterTheirDirectoryWasRenamed(t *testing.T) {
	inBase := files{".gitignore": "*.log\nbuild/\n", "old/tracked.log": "1", "src/main": "2", "gone/tracked.log": "3"}
	dir := inBase.create(t)
	base := save(t, dir)
	upper := files{"new/untracked.log": "", "build/untracked": ""}.create(t)
	for name, source := range map[string]string{"new": "old", "build": "src"} {
		check(t, unix.Setxattr(upper+"/"+name, "trusted.overlay.redirect", []byte(source), 0))
	}
	for _, name := range []string{"old", "src", "gone"} {
		check(t, unix.Mknod(upper+"/"+name, unix.S_IFCHR, 0))
	}
	v := openView(t, upper, &base)
	got, _ := changes(t, v.Base(), v, diff.WithoutIgnored)
	wantLines(t, got, "A build/", "A build/main", "D gone/", "R new/ old/", "D src/")
	text, _ := patch(t, v.Base(), v, diff.WithoutIgnored)
	git(t, dir, text, "apply")
	wantFiles(t, readFiles(t, dir), files{".gitignore": inBase[".gitignore"], "new/tracked.log": "1", "build/main": "2"})
}

//soak:also saves
func TestTheFilterAgreesWithGitStatus(t *testing.T) {
	patterns := []string{"a", "b/", "/a", "*.x", "!*.x", "!a", "!b/", "a/b", "**/b/1.x", "a/**", "*", "!*/", "[12].*", "?.y", "b/*/", "# a", "a ", `\!`, "1.x\r"}
	for seed := range soak.Size(uint64(10), 1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func(from ...string) string { return from[random.IntN(len(from))] }
		randomDir := func() string { return pick("", "a/", "b/") + pick("", "a/", "b/") + pick("", "c/") }
		inBase, upper := files{}, files{}
		for range 5 {
			inBase[pick("", randomDir())+".gitignore"] += pick(patterns...) + "\n"
			inBase[randomDir()+pick("1.x", "2.y")] = "base"
		}
		for range 30 {
			upper[randomDir()+pick("1.x", "2.y", "3.x", "!")] = "changed"
		}
		dir := inBase.create(t)
		base := save(t, dir)
		gitDir := "--git-dir=" + t.TempDir()
		git(t, dir, "", gitDir, "--work-tree=.", "init", "--template=")
		git(t, dir, "", gitDir, "add", "--force", ".")
		merged := maps.Clone(inBase)
		maps.Copy(merged, upper)
		var want []string
		for line := range strings.Lines(git(t, merged.create(t), "", gitDir, "--work-tree=.", "status", "--porcelain", "--untracked-files=all")) {
			if letter := map[string]string{"AM": "M", "??": "A"}[line[:2]]; letter != "" {
				want = append(want, letter+strings.TrimSuffix(line[2:], "\n"))
			}
		}

		v := openView(t, upper.create(t), &base)
		got, summary := changes(t, v.Base(), v, diff.WithoutIgnored)
		got = slices.DeleteFunc(got, func(line string) bool { return strings.HasSuffix(line, "/") })
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || summary.Ignored != len(upper)-len(want) {
			t.Fatalf("seed %d: with the base %q, got %+v and\n%q\nwant\n%q", seed, inBase, summary, got, want)
		}
	}
}

func TestTooManyRulesAreRefusedWithTheWayOut(t *testing.T) {
	for _, rules := range []string{strings.Repeat("a\n", 30_000), strings.Repeat("a", 2<<20), "*[" + strings.Repeat("[:", 20_000) + "x]"} {
		base := save(t, files{".gitignore": rules}.create(t))
		v := openView(t, files{"new": ""}.create(t), &base)
		_, err := diff.Changes(t.Context(), v.Base(), v, diff.WithoutIgnored, func(view.Change) error { return nil })
		if !errors.Is(err, layer.ErrTooLarge) || !strings.Contains(fmt.Sprint(err), "include the ignored files") {
			t.Errorf("%d bytes of rules give %v", len(rules), err)
		}
		got, _ := changes(t, v.Base(), v, diff.Everything)
		wantLines(t, got, "A new")
	}
}
