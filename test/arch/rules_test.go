package arch

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
)

const modulePath = "github.com/datalayer/node-mounts"

// rule is a structural constraint on the module. Every failure message ends with reason, so
// that a developer learns why the rule exists before working around it.
type rule struct {
	name   string
	reason string
	check  func(s source) []string // returns one "path:line: problem" per violation
}

func rules() []rule {
	return []rule{
		{
			"no code runs mount(8) or umount(8)",
			"only internal/linux/mnt guarantees that flags are set before a mount is attached and that each step unmounts exactly one mount " +
				"(exempt: tests; internal/dev/simnode, test/node and test/vm, which simulate machines; internal/bridge/bridgefs, which mounts itself when there is no agent)",
			mountCommands,
		},
		{
			"the agent names no concrete mounter",
			"a new delivery must need no change in internal/node/agent: add what the agent has to know to delivery.Mounter or its Traits",
			agentWithoutMounters,
		},
		{
			"a copy knows no store, and a workspace knows no format",
			"the store and its format can then be replaced without touching mounts or the order of a workspace's steps: " +
				"use overlay.Layers and overlay.Draft, or extend stored.Store",
			withoutStore,
		},
		{
			"package names are domain nouns",
			"a package called util has no scope, so everything ends up in it",
			packageNames,
		},
		{
			"files stay under 500 lines and main.go under 100",
			"a file should be readable in one sitting, and main should only wire packages together",
			fileLength,
		},
		{
			"functions stay under 70 lines",
			"a longer function does more than one thing",
			functionLength,
		},
		{
			"a condition does not mix && and ||, and has at most four operands",
			"a reader cannot see which rules it is made of; give each a named variable or a function",
			unnamedConditions,
		},
		{
			"an assignment makes at most one call",
			"each step is easier to find, and to comment on, in a statement of its own",
			severalSteps,
		},
		{
			"cmp.Or gets no errors",
			"it looks as if it stopped at the first error, but all of its arguments are evaluated; return early, or use errors.Join",
			errorsInCmpOr,
		},
		{
			"tests do not sleep",
			"a sleep is too short on a loaded machine and too long on any other; wait for the event, or see package test/await",
			noSleep,
		},
		{
			"no package-level variable holds a function",
			"replacing it in one test affects every other test and goroutine; pass the function as an argument",
			noFuncVars,
		},
		{
			"plan.Mount and beneath.Dir have only unexported fields",
			"then only their own packages can construct one, so an unvalidated path cannot reach a mount call",
			opaqueTypes,
		},
	}
}

// mountCommands finds exec.Command("mount", …): the same system calls by way of a
// program that sets the flags afterwards.
func mountCommands(s source) []string {
	if s.test() || s.in("internal/linux/mnt", "internal/dev/simnode", "test/node", "test/vm", "internal/bridge/bridgefs") {
		return nil
	}
	var found []string
	ast.Inspect(s.file, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		sel, ok := call.Fun.(*ast.SelectorExpr)
		if !ok || !strings.HasPrefix(sel.Sel.Name, "Command") {
			return true
		}
		if id, ok := sel.X.(*ast.Ident); !ok || s.names[id.Name] != "os/exec" {
			return true
		}
		for _, arg := range call.Args {
			lit, ok := arg.(*ast.BasicLit)
			if ok && slices.Contains([]string{"mount", "umount"}, path.Base(strings.Trim(lit.Value, "\"`"))) {
				found = append(found, fmt.Sprintf("%s: runs %s", s.at(call.Pos()), lit.Value))
			}
		}
		return true
	})
	return found
}

// mounterContract matches the names in package delivery that are common to all mounters.
var mounterContract = regexp.MustCompile(`\A(Mounters?|Traits|Status|Recover.*|Host|Fetcher|Used|Retention|BusyError|Copy|Grant|Credential|Mount|Attachment|` +
	`Explain|ExplainSave|Backoff|ErrShared|ErrCutOffDelayed|ErrCopyWritable|WarningPrefix)\z`)

func agentWithoutMounters(s source) []string {
	if s.test() || path.Dir(s.path) != "internal/node/agent" {
		return nil
	}
	return namesOutside(s, modulePath+"/internal/node/source/delivery", mounterContract)
}

// storelessNames matches what packages overlay and workspace may use of the packages in internal/store: the
// directories of a copy, its freeze, errors, and the session, which is opaque and must live as long as the copy.
var storelessNames = regexp.MustCompile(`\A(Stack|Freeze|Slack|Session|Err[A-Z].*)\z`)

func withoutStore(s source) []string {
	covered := s.in("internal/node/copy/overlay") || path.Dir(s.path) == "internal/node/copy/workspace"
	if s.test() || !covered {
		return nil
	}
	return namesOutside(s, modulePath+"/internal/store", storelessNames)
}

// namesOutside lists the names that s uses of the packages under prefix, except for the allowed ones. forbidigo has no
// lists of allowed names.
func namesOutside(s source, prefix string, allowed *regexp.Regexp) (found []string) {
	s.selects(func(importPath, name string, pos token.Pos) {
		if under(importPath, prefix) && !allowed.MatchString(name) {
			found = append(found, fmt.Sprintf("%s: %s.%s", s.at(pos), path.Base(importPath), name))
		}
	})
	return found
}

func packageNames(s source) []string {
	bad := []string{"util", "utils", "common", "pkg", "helper", "helpers", "misc", "shared"}
	name := strings.TrimSuffix(s.file.Name.Name, "_test")
	if slices.Contains(bad, name) {
		return []string{fmt.Sprintf("%s: package %s", s.at(s.file.Name.Pos()), name)}
	}
	for _, folder := range strings.Split(path.Dir(s.path), "/") {
		if slices.Contains(bad, folder) {
			return []string{fmt.Sprintf("%s: in a folder called %s", s.at(s.file.Name.Pos()), folder)}
		}
	}
	return nil
}

func fileLength(s source) []string {
	limit := 500
	switch {
	case s.test(), ast.IsGenerated(s.file):
		return nil
	case path.Base(s.path) == "main.go":
		limit = 100
	}
	if s.lines >= limit {
		return []string{fmt.Sprintf("%s:1: %d lines, must be under %d", s.path, s.lines, limit)}
	}
	return nil
}

func functionLength(s source) []string {
	if s.test() || ast.IsGenerated(s.file) {
		return nil
	}
	var found []string
	for _, decl := range s.file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		lines := s.fset.Position(f.End()).Line - s.fset.Position(f.Pos()).Line + 1
		if lines >= 70 {
			found = append(found, fmt.Sprintf("%s: %s has %d lines", s.at(f.Pos()), f.Name.Name, lines))
		}
	}
	return found
}

func noFuncVars(s source) []string {
	var found []string
	for _, decl := range s.file.Decls {
		d, ok := decl.(*ast.GenDecl)
		if !ok || d.Tok != token.VAR {
			continue
		}
		for _, spec := range d.Specs {
			v := spec.(*ast.ValueSpec)
			_, typed := v.Type.(*ast.FuncType)
			if typed || slices.ContainsFunc(v.Values, s.function) {
				found = append(found, fmt.Sprintf("%s: var %s", s.at(v.Pos()), v.Names[0].Name))
			}
		}
	}
	return found
}

// function reports whether an expression is a function value: a literal, a function
// of this package, or one of an imported package.
func (s source) function(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.FuncLit:
		return true
	case *ast.ParenExpr:
		return s.function(e.X)
	case *ast.Ident:
		return s.funcs[e.Name]
	case *ast.SelectorExpr:
		id, ok := e.X.(*ast.Ident)
		if !ok || s.names[id.Name] == "" {
			return false
		}
		// `var errEnd = io.EOF` is fine and `var now = time.Now` is not: only the
		// package's source shows the difference.
		funcs, err := packageFuncs(s.names[id.Name], s.root)
		return err != nil || funcs[e.Sel.Name] // unknown is not proven harmless
	}
	return false
}

func opaqueTypes(s source) []string {
	opaque := map[string]string{"internal/plan": "Mount", "internal/linux/beneath": "Dir"}
	var found []string
	ast.Inspect(s.file, func(n ast.Node) bool {
		t, ok := n.(*ast.TypeSpec)
		if !ok || t.Name.Name != opaque[path.Dir(s.path)] {
			return true
		}
		fields, ok := t.Type.(*ast.StructType)
		if !ok {
			found = append(found, fmt.Sprintf("%s: %s is no struct", s.at(t.Pos()), t.Name.Name))
			return false
		}
		for _, f := range fields.Fields.List {
			if len(f.Names) == 0 || slices.ContainsFunc(f.Names, (*ast.Ident).IsExported) {
				found = append(found, fmt.Sprintf("%s: %s has an exported or embedded field", s.at(f.Pos()), t.Name.Name))
			}
		}
		return false
	})
	return found
}
