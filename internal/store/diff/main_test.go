// The tests with real overlays, random changes, hostile trees and damage are those of package layer.
package diff_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantLines(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("got\n%q\nwant\n%q", got, want)
	}
}

// files has the content of each path. The path of a directory ends with a slash. The content of a symlink starts with
// "-> ", and that of an executable file with "#!".
type files map[string]string

func (f files) create(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	for path, content := range f {
		parent, name := filepath.Split(dir + "/" + path)
		check(t, os.MkdirAll(parent, 0o755))
		target, isSymlink := strings.CutPrefix(content, "-> ")
		switch {
		case name == "":
		case isSymlink:
			check(t, os.Symlink(target, parent+name))
		case strings.HasPrefix(content, "#!"):
			check(t, os.WriteFile(parent+name, []byte(content[2:]), 0o755))
		default:
			check(t, os.WriteFile(parent+name, []byte(content), 0o644))
		}
	}
	return dir
}

// readFiles returns all but the directories.
func readFiles(t *testing.T, dir string) files {
	t.Helper()
	found := files{}
	check(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.IsDir() {
			return err
		}
		name := path[len(dir)+1:]
		if info.Mode().Type() == fs.ModeSymlink {
			target, err := os.Readlink(path)
			found[name] = "-> " + target
			return err
		}
		content, err := os.ReadFile(path)
		if info.Mode()&0o100 != 0 {
			found[name] = "#!"
		}
		found[name] += string(content)
		return err
	}))
	return found
}

func save(t *testing.T, dir string) layer.Tree {
	t.Helper()
	root, err := beneath.OpenRoot(dir)
	check(t, err)
	defer root.Close()
	chunks := &packtest.Memory{}
	result, err := upperdir.Save(t.Context(), chunks, upperdir.Stack{Upper: root}, upperdir.SaveOptions{Header: layer.Header{Base: grant.Base{Kind: grant.KindEmpty}}})
	check(t, err)
	return layer.Tree{Chunks: chunks, Root: result.Root}
}

// openView returns the view of an upper directory. base may be nil.
func openView(t *testing.T, upper string, base *layer.Tree) *view.View {
	t.Helper()
	v, err := view.Open(t.Context(), layer.Content{Changes: save(t, upper), Base: base})
	check(t, err)
	return v
}

// upperOf returns the upper directory that turns lower into merged, as overlayfs would without renames.
func upperOf(t *testing.T, lower, merged string) string {
	t.Helper()
	upper := t.TempDir()
	var compare func(dir string)
	compare = func(dir string) {
		names := map[string]bool{}
		for _, root := range []string{lower, merged} {
			entries, _ := os.ReadDir(root + dir)
			for _, e := range entries {
				names[dir+e.Name()] = true
			}
		}
		for name := range names {
			before, after := stateOf(lower+name), stateOf(merged+name)
			if before != after {
				check(t, os.MkdirAll(upper+dir, 0o755))
			}
			switch {
			case after.mode.IsDir() && before.mode.IsDir():
				compare(name + "/")
			case before == after:
			case after == state{}:
				check(t, unix.Mknod(upper+name, unix.S_IFCHR, 0))
			case after.mode.IsDir():
				check(t, exec.Command("cp", "-a", merged+name, upper+name).Run())
			case after.mode.IsRegular():
				check(t, os.WriteFile(upper+name, []byte(after.content), after.mode))
			default:
				check(t, os.Symlink(after.content, upper+name))
			}
		}
	}
	compare("/")
	return upper
}

type state struct {
	mode    fs.FileMode
	content string
}

// stateOf returns the zero value for a path that does not exist.
func stateOf(path string) state {
	info, err := os.Lstat(path)
	if err != nil {
		return state{}
	}
	if target, err := os.Readlink(path); err == nil {
		return state{info.Mode(), target}
	}
	content, _ := os.ReadFile(path)
	return state{info.Mode(), string(content)}
}

func changes(t *testing.T, from, to *view.View, f diff.Filter) (lines []string, _ diff.Summary) {
	t.Helper()
	summary, err := diff.Changes(t.Context(), from, to, f, func(c view.Change) error {
		lines = append(lines, strings.TrimSpace(fmt.Sprint(c.Type, " ", c.Path, " ", c.From)))
		return nil
	})
	check(t, err)
	return lines, summary
}

func wantSummary(t *testing.T, got, want diff.Summary) {
	t.Helper()
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) {
		t.Errorf("the summary is\n%+v\nwant\n%+v", got, want)
	}
}

func paths(all ...string) diff.Paths { return diff.Paths{First: all, Count: len(all)} }

func patch(t *testing.T, from, to *view.View, f diff.Filter) (string, diff.Summary) {
	t.Helper()
	var out strings.Builder
	summary, err := diff.Patch(t.Context(), &out, from, to, f)
	check(t, err)
	return out.String(), summary
}

func tryGit(dir, input string, args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, strings.NewReader(input), &stderr
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "XDG_CONFIG_HOME=/dev/null", "GIT_CEILING_DIRECTORIES="+filepath.Dir(dir))
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, &stderr)
	}
	return string(out), nil
}

func git(t *testing.T, dir, input string, args ...string) string {
	t.Helper()
	out, err := tryGit(dir, input, args...)
	check(t, err)
	return out
}
