package arch

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestTheFilesAndTestsThatPagesNameExist(t *testing.T) {
	dir, _ := module(t)
	r := readRepository(t, os.DirFS(dir))
	if !slices.Contains(r.paths, "ARCHITECTURE.md") {
		t.Fatalf("no ARCHITECTURE.md in %s", dir)
	}
	for _, page := range r.paths {
		if path.Ext(page) != ".md" || strings.Contains(page, "testdata/") {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, page))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range r.missingNames(path.Dir(page), string(text)) {
			t.Errorf("%s names %s, which does not exist, or is in no directory that its section has named", page, name)
		}
	}
}

func TestAMissingFileOrTestIsFound(t *testing.T) {
	r := repository{
		paths: []string{"internal/a", "internal/a/one.go", "internal/b", "internal/b/two.go"},
		tests: map[string]bool{"TestOne": true},
	}
	const page = "`two.go`, `a/o*.go`, `a/two.go`, `internal/c/` and `/etc/hosts`\n" +
		"## A\nIn `internal/a` are `one.go` and `two.go`.\n" +
		"## B\n`b/two.go` is beside `two.go`. Run `a.TestOne` and `TestTwo`.\n"
	want := []string{"a/two.go", "internal/c", "two.go", "TestTwo"}
	if got := r.missingNames(".", page); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

var (
	// sourcePath captures a Go file, or a path that starts like one of this repository, in a code span.
	sourcePath = regexp.MustCompile("`([\\w/*-]+\\.go|" +
		`(?:api|charts|client|cmd|docs|examples|internal|node|python|runners|store|test|tools)/[\w./*-]*[\w*])` + "/?`")
	testName        = regexp.MustCompile(`\bTest[A-Z]\w+`)
	testDeclaration = regexp.MustCompile(`(?m)^func (Test\w+)`)
)

// repository has what a page can name.
type repository struct {
	paths []string // of files and directories
	tests map[string]bool
}

// readRepository includes nested modules, and omits hidden directories and the output of builds.
func readRepository(t *testing.T, root fs.FS) repository {
	t.Helper()
	r := repository{tests: map[string]bool{}}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if entry.IsDir() && (strings.HasPrefix(entry.Name(), ".") || name == "bin" || name == "dist") {
			return fs.SkipDir
		}
		r.paths = append(r.paths, name)
		if !strings.HasSuffix(name, "_test.go") {
			return nil
		}
		text, err := fs.ReadFile(root, name)
		for _, match := range testDeclaration.FindAllSubmatch(text, -1) {
			r.tests[string(match[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// missingNames returns the paths and tests that a page names, but that do not exist. A path may omit its first
// directories. Once a section has named a path, a bare file name must be beside the page, or in or beside one of the
// section's earlier paths.
func (r repository) missingNames(pageDir, page string) (missing []string) {
	for section := range strings.SplitSeq(page, "\n## ") {
		var dirs []string
		for _, match := range sourcePath.FindAllStringSubmatch(section, -1) {
			name := match[1]
			found := r.endingWith(name)
			if strings.Contains(name, "/") {
				for _, p := range found {
					dirs = append(dirs, pageDir, p, path.Dir(p))
				}
			} else if len(dirs) > 0 {
				found = slices.DeleteFunc(found, func(p string) bool { return !slices.Contains(dirs, path.Dir(p)) })
			}
			if len(found) == 0 {
				missing = append(missing, name)
			}
		}
	}
	return append(missing, slices.DeleteFunc(testName.FindAllString(page, -1), func(name string) bool { return r.tests[name] })...)
}

// endingWith returns the paths whose last segments match a name, in which * matches within one segment.
func (r repository) endingWith(name string) []string {
	pattern := regexp.MustCompile("/" + strings.ReplaceAll(regexp.QuoteMeta(name), `\*`, "[^/]*") + "$")
	return slices.DeleteFunc(slices.Clone(r.paths), func(p string) bool { return !pattern.MatchString("/" + p) })
}
