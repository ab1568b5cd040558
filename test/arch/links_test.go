package arch

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestLinksBetweenPagesResolve(t *testing.T) {
	dir, _ := module(t)
	pages := 0
	err := filepath.WalkDir(dir, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return enter(dir, file)
		}
		if filepath.Ext(file) != ".md" {
			return nil
		}
		pages++
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		for _, broken := range brokenLinks(filepath.Dir(file), string(text)) {
			t.Errorf("%s:%s", file, broken)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if pages == 0 {
		t.Errorf("no page found in %s", dir)
	}
}

func TestABrokenLinkIsFound(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "there.md"), []byte("# There\n\n## A `part`, 2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	text := "[a](there.md) [b](there.md#a-part-2) [c](https://example.org/x)\n[d](there.md#gone)\n[e](gone.md) and [f](../gone/)\n"
	found := brokenLinks(dir, text)
	if len(found) != 3 || !strings.HasPrefix(found[0], "2: there.md#gone") || !strings.HasPrefix(found[1], "3: gone.md") || !strings.HasPrefix(found[2], "3: ../gone/") {
		t.Errorf("line 2 and twice line 3 expected, got %q", found)
	}
}

func TestTheDesignSectionsThatSourcesNameExist(t *testing.T) {
	dir, _ := module(t)
	reference := regexp.MustCompile(`(docs/design/[\w-]+\.md)#([\w-]+)`)
	references := 0
	for _, file := range readRepository(t, os.DirFS(dir)).paths {
		if ext := filepath.Ext(file); ext != ".go" && ext != ".py" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range reference.FindAllStringSubmatch(string(text), -1) {
			references++
			if !hasHeading(filepath.Join(dir, m[1]), m[2]) {
				t.Errorf("%s: %s leads nowhere", file, m[0])
			}
		}
	}
	if references == 0 {
		t.Errorf("no reference to a design document found in %s", dir)
	}
}

var link = regexp.MustCompile(`\]\(([^)\s]+)\)`)

// brokenLinks returns "line: target" for each relative link of a page in dir that
// leads to no file, or to no heading of it.
func brokenLinks(dir, text string) []string {
	var broken []string
	for i, line := range strings.Split(text, "\n") {
		for _, m := range link.FindAllStringSubmatch(line, -1) {
			target, heading, _ := strings.Cut(m[1], "#")
			if target == "" || strings.Contains(target, "://") {
				continue
			}
			file := filepath.Join(dir, filepath.FromSlash(target))
			_, err := os.Stat(file)
			if err != nil || heading != "" && !hasHeading(file, heading) {
				broken = append(broken, fmt.Sprintf("%d: %s leads nowhere", i+1, m[1]))
			}
		}
	}
	return broken
}

var notInAnchor = regexp.MustCompile(`[^\pL\pN_ -]`)

// hasHeading reports whether a page has a heading with this anchor, as GitHub makes them.
func hasHeading(file, anchor string) bool {
	text, err := os.ReadFile(file)
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(text)) {
		if heading, ok := strings.CutPrefix(strings.TrimLeft(line, "#"), " "); ok && line[0] == '#' {
			heading = notInAnchor.ReplaceAllString(strings.ToLower(strings.TrimSpace(heading)), "")
			if strings.ReplaceAll(heading, " ", "-") == anchor {
				return true
			}
		}
	}
	return false
}
