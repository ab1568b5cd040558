package diff_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

func wantFiles(t *testing.T, got, want files) {
	t.Helper()
	wantLines(t, slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want))...)
	for path, content := range want {
		if got[path] != content {
			t.Fatalf("%q has %.200q, want %.200q", path, got[path], content)
		}
	}
}

// wantRoundTrip checks the patches in both directions. With --index, Git also checks the paths as for a commit.
func wantRoundTrip(t *testing.T, a, b files) {
	t.Helper()
	dir := a.create(t)
	views := []*view.View{openView(t, dir, nil), openView(t, b.create(t), nil)}
	gitDir := "--git-dir=" + t.TempDir()
	git(t, dir, "", gitDir, "--work-tree=.", "init")
	git(t, dir, "", gitDir, "add", ".")
	for i, want := range []files{b, a} {
		text, summary := patch(t, views[i], views[1-i], diff.WithoutIgnored)
		if summary.Omissions+summary.LeftOut.Count > 0 {
			t.Fatalf("the patch leaves out %+v: %q", summary, omissions(t, text))
		}
		git(t, dir, text, gitDir, "apply", "--index")
		wantFiles(t, readFiles(t, dir), want)
	}
}

func omissions(t *testing.T, patch string) (lines []string) {
	t.Helper()
	for line := range strings.Lines(patch) {
		if note, isNote := strings.CutPrefix(line, "# "); isNote {
			var c view.Change
			check(t, json.Unmarshal([]byte(note), &c))
			lines = append(lines, c.Path+": "+string(c.Reason))
		}
	}
	return lines
}

func TestGitAppliesEveryChangeFromAnyContentToAnyOther(t *testing.T) {
	noise := make([]byte, 1000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	const absent, directory = "absent", "directory"
	contents := []string{
		absent, directory, "", "#!", "a\n", "#!a\n", "a", "a\nb", "a\r\nb\r\n", "a\r", "\n", " \t\n\n", "\xff\xfe\n", "-> a", "-> a\nb",
		"\x00", "#!\x00", "\x00" + string(noise), "\xf5NM", "-- a\n++ b\n@@ -1 +1 @@\ndiff --git a/x b/x\n\\ No newline at end of file\n",
	}
	a, b := files{}, files{}
	set := func(f files, path, content string) {
		if content == directory {
			f[path+"/sub/f"] = "f\n"
		} else if content != absent {
			f[path] = content
		}
	}
	for i, before := range contents {
		for j, after := range contents[:i] {
			set(a, fmt.Sprint(i, "-", j), before)
			set(b, fmt.Sprint(i, "-", j), after)
		}
	}
	wantRoundTrip(t, a, b)
}

func TestGitAppliesChangesOfAnyName(t *testing.T) {
	a, b := files{}, files{}
	for _, name := range []string{"a b", " a", "a ", "a\tb", "a\nb", "a\rb", `"a"`, "é", "\xff", "\x7f", "d e/d e", "-", "dev/null", "x b/x", "#", strings.Repeat("n", 255)} {
		for dir, versions := range map[string][2]string{"text/": {"1\n", "2\n"}, "mode/": {"1", "#!1"}, "binary/": {"\x001", "\x002"}} {
			a[dir+name], b[dir+name] = versions[0], versions[1]
		}
		b[name] = ""
	}
	wantRoundTrip(t, a, b)
}

func TestGitAppliesRandomEditsOfLines(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	a, b := files{}, files{}
	for i := range 300 {
		line := func() string { return fmt.Sprintln(random.IntN(2 + i)) }
		var lines []string
		for range random.IntN(60) {
			lines = append(lines, line())
		}
		for _, f := range []files{a, b} {
			text := strings.Join(lines, "")
			f[fmt.Sprint(i)] = text[:max(len(text)-random.IntN(4)/3, 0)]
			for range 1 + random.IntN(5) {
				at := random.IntN(len(lines) + 1)
				lines = slices.Replace(lines, at, min(at+random.IntN(3), len(lines)), []string{line(), line()}[:random.IntN(3)]...)
			}
		}
	}
	wantRoundTrip(t, a, b)
}

func TestLargeFilesAreReplacedAsAWhole(t *testing.T) {
	long := strings.Repeat("\n", 60_000)
	large := strings.Repeat(strings.Repeat("x", 1023)+"\n", 2049)
	wantRoundTrip(t, files{"long": long + "a", "large": large}, files{"long": long + "b", "large": large + "more\n"})
}

func TestAPatchHasOnlyTheChangedLinesAndTheirContext(t *testing.T) {
	before := files{"f": "1\n2\n3\n4\n5\n6\n7\n8\n9\n"}
	after := files{"f": "1\n2\n3\n4\nfive\n6\n7\n8\n9\n"}.create(t)
	got, _ := patch(t, openView(t, before.create(t), nil), openView(t, after, nil), diff.WithoutIgnored)
	oldID := strings.TrimSpace(git(t, after, before["f"], "hash-object", "--stdin"))
	newID := strings.TrimSpace(git(t, after, "", "hash-object", "f"))
	wantLines(t, strings.Split(got, "\n"), "diff --git a/f b/f", "index "+oldID+".."+newID+" 100644", "--- a/f", "+++ b/f", "@@ -2,7 +2,7 @@",
		" 2", " 3", " 4", "-5", "+five", " 6", " 7", " 8", "")
}

func TestAPatchOmitsAndListsWhatCouldHarmWhoAppliesIt(t *testing.T) {
	safe := files{"d/f": "f", "d/up": "-> ..", "app/config": "port = 1\n", "hooks/useThing.js": "", "HEAD": "line\n"}
	unsafe := map[layer.Reason]files{
		layer.GitDirectory: {"sub/.git": "gitdir: x", "GIT~1": ""},
		layer.GitFile: {
			"bare/HEAD": "ref: refs/heads/main\n", "bare/config": "[core]\nfsmonitor = x\n", "bare/hooks/pre-commit": "#!x", "bare/commondir": "",
			"other/hooks": "-> ../d", "to-git": "-> .git/hooks", ".gitmodules": "-> d/f",
		},
		layer.UnsafeLink: {"absolute": "-> /etc", "d/out": "-> ../.."},
		layer.UnsafeName: {`..\up`: "", "C:f": "", "D": "-> app"},
	}
	all := files{".git/config": "", ".git/hooks/pre-push": "#!x"}
	want := []string{".git/: " + string(layer.GitDirectory)}
	maps.Copy(all, safe)
	for why, group := range unsafe {
		maps.Copy(all, group)
		for path := range group {
			want = append(want, path+": "+string(why))
		}
	}
	dir := t.TempDir()
	text, summary := patch(t, openView(t, dir, nil), openView(t, all.create(t), nil), diff.Everything)
	wantLines(t, slices.Sorted(slices.Values(omissions(t, text))), slices.Sorted(slices.Values(want))...)
	git(t, dir, text, "apply")
	wantFiles(t, readFiles(t, dir), safe)
	if summary.Omissions != len(want) {
		t.Errorf("the summary is %+v", summary)
	}
}

// Neither version has a section, but a hunk could add its line to the section of a real repository's settings.
func TestAChangeOfAFileNamedConfigAppliesToNoOtherContent(t *testing.T) {
	const context = "\ta = 1\n\tb = 2\n\tc = 3\n"
	before := files{"config": "\n\n" + context + "\tbare = true\n"}
	after := files{"config": "\n\n" + context + "\tfsmonitor = x\n\tbare = true\n"}
	text, _ := patch(t, openView(t, before.create(t), nil), openView(t, after.create(t), nil), diff.WithoutIgnored)
	git(t, before.create(t), text, "apply")
	if _, err := tryGit(files{"config": "[core]\n" + before["config"]}.create(t), text, "apply"); err == nil {
		t.Errorf("Git has applied this to the settings of a repository:\n%s", text)
	}
}

func TestAPatchListsWhatItCannotRepresent(t *testing.T) {
	before := files{"private": "", "closed/f": "", "to-file/f": "", "huge-executable": "", "sparse": ""}.create(t)
	after := files{"private": "", "closed/f": "", "to-file": "", "to-dir/f": "", "empty/": "", "huge": "", "huge-executable": "#!", "sparse": "x"}.create(t)
	const huge = 1 << 40
	check(t, errors.Join(unix.Mkfifo(before+"/to-dir", 0o644), unix.Mkfifo(before+"/to-file/fifo", 0o644), os.Truncate(before+"/huge-executable", huge),
		os.Chmod(after+"/private", 0o600), os.Chmod(after+"/closed", 0o700), os.Truncate(after+"/huge", huge), os.Truncate(after+"/huge-executable", huge),
		os.Truncate(after+"/sparse", 3<<20)))
	text, _ := patch(t, openView(t, before, nil), openView(t, after, nil), diff.WithoutIgnored)
	wantLines(t, omissions(t, text), "closed/: "+string(diff.Permissions), "empty/: "+string(diff.EmptyDirectory), "huge: "+string(diff.TooLarge),
		"private: "+string(diff.Permissions), "to-dir: "+string(layer.SpecialFile), "to-dir/f: "+string(diff.Obstructed),
		"to-file/fifo: "+string(layer.SpecialFile), "to-file: "+string(diff.Obstructed))

	check(t, os.Truncate(before+"/huge-executable", 0)) // Git would read it
	git(t, before, text, "apply")
	check(t, errors.Join(os.Remove(before+"/to-dir"), os.Remove(before+"/to-file/fifo")))
	wantFiles(t, readFiles(t, before), files{"private": "", "closed/f": "", "huge-executable": "#!", "sparse": "x" + strings.Repeat("\x00", 3<<20-1)})
}

func TestAPatchThatGitWouldRefuseForItsSizeIsNotBegun(t *testing.T) {
	dir := files{"0": "", "1": "", "2": "", "3": "", "4": "", "5": ""}.create(t)
	for i := range 6 {
		check(t, os.Truncate(fmt.Sprint(dir, "/", i), 90<<20))
	}
	var out strings.Builder
	_, err := diff.Patch(t.Context(), &out, openView(t, t.TempDir(), nil), openView(t, dir, nil), diff.WithoutIgnored)
	if !errors.Is(err, layer.ErrTooLarge) || out.Len() > 0 {
		t.Errorf("the patch returned %v after %d bytes", err, out.Len())
	}
}

func TestTheHardLinksOfAnOmittedFileCountAgainstTheSizeOfAPatch(t *testing.T) {
	dir := files{"config": "[core]\n"}.create(t)
	check(t, os.Truncate(dir+"/config", 100<<20))
	for _, name := range []string{"/a", "/b", "/c", "/d", "/e"} {
		check(t, os.Mkdir(dir+name, 0o755))
		check(t, os.Link(dir+"/config", dir+name+"/config"))
	}
	v := openView(t, dir, nil)
	if _, err := diff.Patch(t.Context(), &strings.Builder{}, v.Base(), v, diff.Everything); !errors.Is(err, layer.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}
