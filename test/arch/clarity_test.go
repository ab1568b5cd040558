package arch

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// maxOperands is the most operands that one condition may join with && or ||.
const maxOperands = 4

// The runners are modules of their own, which TestModuleFollowsItsRules does not see.
func TestTheRunnersNameTheirConditionsAndSteps(t *testing.T) {
	root, _ := module(t)
	sources, err := walk(filepath.Join(root, "runners", "s3"))
	if err != nil || len(sources) == 0 {
		t.Fatalf("found %d files: %v", len(sources), err)
	}
	for _, s := range sources {
		for _, found := range slices.Concat(unnamedConditions(s), severalSteps(s), errorsInCmpOr(s)) {
			t.Errorf("runners/s3/%s", found)
		}
	}
}

// isProduction reports whether the file is written by hand and is part of a release.
func (s source) isProduction() bool {
	isTestSupport := s.in("test", "internal/dev") || strings.HasSuffix(path.Dir(s.path), "test")
	return !s.test() && !isTestSupport && !ast.IsGenerated(s.file)
}

// unnamedConditions finds conditions that mix && with ||, or that have too many operands.
func unnamedConditions(s source) (found []string) {
	if !s.isProduction() {
		return nil
	}
	visited := map[ast.Expr]bool{}
	ast.Inspect(s.file, func(n ast.Node) bool {
		condition, isBinary := n.(*ast.BinaryExpr)
		if !isBinary || visited[condition] {
			return true
		}
		var operators []token.Token
		for _, part := range logicalParts(condition) {
			visited[part] = true
			operators = append(operators, part.Op)
		}
		switch {
		case slices.Contains(operators, token.LAND) && slices.Contains(operators, token.LOR):
			found = append(found, s.at(n.Pos())+": mixes && and ||")
		case len(operators) >= maxOperands:
			found = append(found, s.at(n.Pos())+": has too many operands")
		}
		return true
	})
	return found
}

// logicalParts returns the && and || expressions that make up a condition. It looks through parentheses and negations.
func logicalParts(e ast.Expr) []*ast.BinaryExpr {
	switch e := ast.Unparen(e).(type) {
	case *ast.UnaryExpr:
		return logicalParts(e.X)
	case *ast.BinaryExpr:
		if e.Op == token.LAND || e.Op == token.LOR {
			return slices.Concat([]*ast.BinaryExpr{e}, logicalParts(e.X), logicalParts(e.Y))
		}
	}
	return nil
}

// severalSteps finds assignments such as `a, b := f(), g()`.
func severalSteps(s source) (found []string) {
	if !s.isProduction() {
		return nil
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		assignment, isAssignment := n.(*ast.AssignStmt)
		if !isAssignment {
			return true
		}
		calls := 0
		for _, value := range assignment.Rhs {
			if call, isCall := value.(*ast.CallExpr); isCall && !isPredeclared(call.Fun) {
				calls++
			}
		}
		if calls > 1 {
			found = append(found, s.at(n.Pos())+": makes several calls in one assignment")
		}
		return true
	})
	return found
}

// errorNames matches the names of errors, and of the functions that commonly return only an error. The rules have no
// type information.
var errorNames = regexp.MustCompile(`^(err|.*Err|[eE]rr[A-Z].*|Errorf|Cause|Ignore.*|Close|Flush|F?[sS]ync.*|Remove.*|Mkdir.*|Rename|WriteFile|F?[cC]h(own|mod)|[cC]heck.*|[vV]alidate.*)$`)

// errorsInCmpOr finds calls of cmp.Or whose arguments are errors.
func errorsInCmpOr(s source) (found []string) {
	if !s.isProduction() {
		return nil
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		call, isCall := n.(*ast.CallExpr)
		if !isCall {
			return true
		}
		function, isSelector := call.Fun.(*ast.SelectorExpr)
		isCmpOr := isSelector && s.names[lastName(function.X)] == "cmp" && function.Sel.Name == "Or"
		if isCmpOr && slices.ContainsFunc(call.Args, func(arg ast.Expr) bool { return errorNames.MatchString(lastName(arg)) }) {
			found = append(found, s.at(n.Pos())+": passes errors to cmp.Or")
		}
		return true
	})
	return found
}

// lastName returns "c" for the expressions c, a.b.c and a.b.c(x), and "" for others.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	case *ast.CallExpr:
		return lastName(e.Fun)
	}
	return ""
}

// isPredeclared reports whether e names a built-in function, such as len, or a basic type in a conversion.
func isPredeclared(e ast.Expr) bool {
	name, isName := e.(*ast.Ident)
	return isName && types.Universe.Lookup(name.Name) != nil
}
