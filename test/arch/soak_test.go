package arch

import (
	"fmt"
	"go/ast"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const soakPackage = modulePath + "/test/soak"

func TestEveryTestWithASoakSizeIsInAPartOfTheSoak(t *testing.T) {
	dir, _ := module(t)
	script, err := os.ReadFile(filepath.Join(dir, "tools/soak"))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(script), "\nparts=(")
	parts, _, _ := strings.Cut(rest, ")")
	for _, moduleDir := range []string{".", "runners/s3"} {
		sources, err := walk(filepath.Join(dir, moduleDir))
		if err != nil {
			t.Fatal(err)
		}
		for _, problem := range soakProblems(sources, strings.Fields(parts)) {
			t.Errorf("%s/%s (see test/soak)", moduleDir, problem)
		}
	}
}

func TestATestThatNoPartOfTheSoakRunsIsFound(t *testing.T) {
	const header = "package a\nimport \"" + soakPackage + "\"\n"
	var sources []source
	for name, text := range map[string]string{
		"a/a.go":      header,
		"a/b_test.go": header + "var rounds = soak.Size(1, 2)\nfunc (w world) long() { _ = rounds }\nvar _ = \"NODE_MOUNTS_" + "SOAK\"",
		"a/c_test.go": `package a
			func TestForgotten() { w.long() }
			//soak:also saves
			func TestListed() { w.long() }
			//soak:only gone
			func TestInAnUnknownPart() {}
			//soak:only saves
			func helper() {}
			func TestQuick() {}`,
		"b/a_test.go": "package b\nfunc TestInAnotherPackage() { w.long() }\nfunc TestInAnUnknownPart() {}",
	} {
		s, err := parse(name, []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		sources = append(sources, s)
	}
	want := []string{
		"a/a.go:2: only test files may import test/soak",
		"a/b_test.go:5: call soak.Size instead",
		"a/c_test.go:2: TestForgotten has a soak size, but no //soak: directive",
		`a/c_test.go:5: "//soak:only gone" must be //soak:also or //soak:only with one of the parts of tools/soak`,
		"a/c_test.go:7: the directive must be in the doc comment of a top-level test",
		"b/a_test.go:3: a soak-only test is also called TestInAnUnknownPart",
	}
	if got := soakProblems(sources, []string{"saves"}); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

// soakProblems returns the reasons why no part of `make soak` would run some code that is meant for it.
func soakProblems(sources []source, parts []string) (problems []string) {
	packages := map[string][]source{}
	for _, s := range sources {
		if s.test() {
			packages[path.Dir(s.path)] = append(packages[path.Dir(s.path)], s)
		} else if pos, found := s.imports()[soakPackage]; found {
			problems = append(problems, s.at(pos)+": only test files may import test/soak")
		}
	}
	for _, files := range packages {
		sized := soakUsers(files)
		for _, s := range files {
			problems = slices.Concat(problems, directiveProblems(s, sized, parts), soakVariableUses(s))
		}
	}
	problems = append(problems, soakOnlyNamesakes(sources)...)
	slices.Sort(problems)
	return problems
}

// soakOnlyNamesakes finds tests that have the name of a soak-only test of another package. They would never run,
// because `go test -skip` leaves that name out in all packages.
func soakOnlyNamesakes(sources []source) (problems []string) {
	isSoakOnly := func(c *ast.Comment) bool { return strings.HasPrefix(c.Text, "//soak:only") }
	soakOnly := map[string]bool{}
	others := map[string]string{} // the names of all other tests, by their places
	for _, s := range sources {
		for _, f := range topLevelTests(s) {
			if f.Doc != nil && slices.ContainsFunc(f.Doc.List, isSoakOnly) {
				soakOnly[f.Name.Name] = true
			} else {
				others[s.at(f.Pos())] = f.Name.Name
			}
		}
	}
	for place, name := range others {
		if soakOnly[name] {
			problems = append(problems, place+": a soak-only test is also called "+name)
		}
	}
	return problems
}

func topLevelTests(s source) (tests []*ast.FuncDecl) {
	for _, decl := range s.file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok && strings.HasPrefix(f.Name.Name, "Test") {
			tests = append(tests, f)
		}
	}
	return tests
}

func directiveProblems(s source, sized map[string]bool, parts []string) (problems []string) {
	isDirective := func(c *ast.Comment) bool { return strings.HasPrefix(c.Text, "//soak:") }
	testDocs := map[*ast.CommentGroup]bool{}
	for _, f := range topLevelTests(s) {
		testDocs[f.Doc] = true
		hasDirective := f.Doc != nil && slices.ContainsFunc(f.Doc.List, isDirective)
		if sized[f.Name.Name] && !hasDirective {
			problems = append(problems, fmt.Sprintf("%s: %s has a soak size, but no //soak: directive", s.at(f.Pos()), f.Name.Name))
		}
	}
	valid := regexp.MustCompile(`^//soak:(also|only) (` + strings.Join(parts, "|") + `)$`)
	for _, group := range s.file.Comments {
		for _, c := range group.List {
			switch {
			case !isDirective(c):
			case !testDocs[group]:
				problems = append(problems, s.at(c.Pos())+": the directive must be in the doc comment of a top-level test")
			case !valid.MatchString(c.Text):
				problems = append(problems, fmt.Sprintf("%s: %q must be //soak:also or //soak:only with one of the parts of tools/soak", s.at(c.Pos()), c.Text))
			}
		}
	}
	return problems
}

// soakVariableUses finds tests that read the environment variable themselves, which soakUsers would miss.
func soakVariableUses(s source) (problems []string) {
	ast.Inspect(s.file, func(n ast.Node) bool {
		if literal, ok := n.(*ast.BasicLit); ok && strings.HasPrefix(literal.Value, `"NODE_MOUNTS_SOAK`) {
			problems = append(problems, s.at(n.Pos())+": call soak.Size instead")
		}
		return true
	})
	return problems
}

// soakUsers returns the names of a package's functions, methods and variables that use test/soak, directly or through
// each other. It compares only names, so it may return too many.
func soakUsers(files []source) map[string]bool {
	usedBy := map[string][]string{}
	for _, s := range files {
		for _, d := range declarations(s.file) {
			for _, name := range usedNames(d.node) {
				usedBy[name] = append(usedBy[name], d.name)
			}
		}
	}
	users := map[string]bool{}
	for queue := usedBy[path.Base(soakPackage)]; len(queue) > 0; queue = queue[1:] {
		if name := queue[0]; !users[name] {
			users[name] = true
			queue = append(queue, usedBy[name]...)
		}
	}
	return users
}

// usedNames returns the identifiers in a node. Fields and methods have a leading dot.
func usedNames(node ast.Node) (names []string) {
	ast.Inspect(node, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			names = append(names, "."+n.Sel.Name)
			names = append(names, usedNames(n.X)...)
			return false
		case *ast.Ident:
			names = append(names, n.Name)
		}
		return true
	})
	return names
}

// declaration is a function, a method or a package-level variable. A method's name has a leading dot.
type declaration struct {
	name string
	node ast.Node
}

func declarations(file *ast.File) (all []declaration) {
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok {
			name := f.Name.Name
			if f.Recv != nil {
				name = "." + name
			}
			all = append(all, declaration{name, f})
		}
		if group, ok := decl.(*ast.GenDecl); ok && group.Tok == token.VAR {
			for _, spec := range group.Specs {
				for _, name := range spec.(*ast.ValueSpec).Names {
					all = append(all, declaration{name.Name, spec})
				}
			}
		}
	}
	return all
}
