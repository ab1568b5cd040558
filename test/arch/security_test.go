package arch

import (
	"fmt"
	"go/ast"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestEverySecurityClaimNamesItsTests(t *testing.T) {
	dir, _ := module(t)
	sources, err := walk(dir)
	if err != nil {
		t.Fatal(err)
	}
	functions := testFunctions(sources)
	for _, name := range []string{"SECURITY.md", "docs/reference/security.md"} {
		page, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		for _, problem := range untestedClaims(string(page), functions) {
			t.Errorf("%s: %s", name, problem)
		}
	}
}

func TestASecurityClaimWithoutATestIsFound(t *testing.T) {
	const other = "| Disk | Limit |\n|---|---|\n| a | b |\n\n"
	const claims = "| Claim | Tests |\n|---|---|\n| A | `a.TestA`, `a.TestGone` |\n| B | none |\n| C | `a.TestA` |\n\n"
	for page, want := range map[string][]string{
		claims + other: {`"A" names "a.TestGone", which is not a function of a test`, `"B" names "none", which is not a function of a test`},
		other:          {"no table ends with the column Tests"},
	} {
		if got := untestedClaims(page, map[string]bool{"a.TestA": true}); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// claimTable matches a table whose last column is Tests, and captures its rows.
var claimTable = regexp.MustCompile(`\| Tests \|\n[-|]+\n((?:\|.*\n)+)`)

// untestedClaims describes each entry in a page's columns Tests that is not among the functions.
func untestedClaims(page string, functions map[string]bool) (problems []string) {
	tables := claimTable.FindAllStringSubmatch(page, -1)
	if len(tables) == 0 {
		return []string{"no table ends with the column Tests"}
	}
	for _, table := range tables {
		for row := range strings.Lines(table[1]) {
			cells := strings.Split(strings.Trim(row, "| \n"), " | ")
			claim, tests := cells[0], cells[len(cells)-1]
			for name := range strings.SplitSeq(strings.ReplaceAll(tests, "`", ""), ", ") {
				if !functions[name] {
					problems = append(problems, fmt.Sprintf("%q names %q, which is not a function of a test", claim, name))
				}
			}
		}
	}
	return problems
}

// testFunctions returns "directory.function" for each function and method of the test files, and of the packages
// whose names end in "test", which have the conformance suites.
func testFunctions(sources []source) map[string]bool {
	functions := map[string]bool{}
	for _, s := range sources {
		directory := path.Base(path.Dir(s.path))
		if !strings.HasSuffix(s.path, "_test.go") && !strings.HasSuffix(directory, "test") {
			continue
		}
		for _, declaration := range s.file.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok {
				functions[directory+"."+function.Name.Name] = true
			}
		}
	}
	return functions
}
