package arch

import (
	"go/ast"
	"go/token"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// noSleep finds the receives with which test code waits for nothing but time. forbidigo finds the calls that sleep.
func noSleep(s source) []string {
	isTestCode := s.test() || s.in("test") || strings.HasSuffix(path.Dir(s.path), "test")
	isWorkload := s.in("test/node/images") // programs that run in Pods
	if !isTestCode || isWorkload || s.in("test/await") {
		return nil
	}
	var found []string
	for _, decl := range s.file.Decls {
		found = append(found, timersOf(s, decl).findWaits(decl)...)
	}
	return found
}

// timers holds the variables of one declaration that deliver nothing but the passing of time.
type timers struct {
	source
	once    map[string]bool // timers, and contexts that are made only to time out
	tickers map[string]bool
	hasLoop bool
}

func timersOf(s source, decl ast.Decl) timers {
	t := timers{source: s, once: map[string]bool{}, tickers: map[string]bool{}}
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ForStmt, *ast.RangeStmt:
			t.hasLoop = true
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if variable, ok := n.Lhs[i].(*ast.Ident); ok {
					t.add(decl, variable.Name, value)
				}
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				t.add(decl, n.Names[i].Name, value)
			}
		}
		return true
	})
	return t
}

// add records a variable if its value is a timer.
func (t timers) add(decl ast.Decl, name string, value ast.Expr) {
	switch {
	case t.isCall(value, "time", "After", "NewTimer"):
		t.once[name] = true
	case t.isCall(value, "time", "Tick", "NewTicker"):
		t.tickers[name] = true
	case t.isCall(value, "context", "WithTimeout", "WithDeadline", "WithTimeoutCause", "WithDeadlineCause"):
		t.once[name] = !isPassedOn(decl, name)
	}
}

// isPassedOn reports whether a context is used for more than its own methods, apart from its definition.
func isPassedOn(decl ast.Decl, name string) bool {
	uses := 0
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			_, isOfVariable := n.X.(*ast.Ident)
			return !isOfVariable
		case *ast.Ident:
			if n.Name == name {
				uses++
			}
		}
		return true
	})
	return uses > 1
}

// findWaits reports each receive from a timer, unless it is in a select that also waits for something else.
func (t timers) findWaits(decl ast.Decl) (found []string) {
	inSelect := map[ast.Node]bool{}
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectStmt:
			timerCases := 0
			for _, clause := range n.Body.List {
				receive := receiveOf(clause.(*ast.CommClause).Comm)
				if receive != nil && t.isTimer(receive.X) {
					inSelect[receive] = true
					timerCases++
				}
			}
			if timerCases > 0 && timerCases == len(n.Body.List) {
				found = append(found, t.at(n.Pos())+": a select that waits only for timers")
			}
		case *ast.UnaryExpr:
			isTimerReceive := n.Op == token.ARROW && t.isTimer(n.X)
			if isTimerReceive && !inSelect[n] && !t.pacesLoop(n.X) {
				found = append(found, t.at(n.Pos())+": a bare receive from a timer")
			}
		}
		return true
	})
	return found
}

// receiveOf returns the receive of a select's case, or nil for a send or the default.
func receiveOf(statement ast.Stmt) *ast.UnaryExpr {
	var value ast.Expr
	switch statement := statement.(type) {
	case *ast.ExprStmt:
		value = statement.X
	case *ast.AssignStmt:
		value = statement.Rhs[0]
	}
	receive, _ := value.(*ast.UnaryExpr)
	return receive
}

func (t timers) isTimer(channel ast.Expr) bool {
	owner := ownerOf(channel)
	if variable, ok := owner.(*ast.Ident); ok {
		return t.once[variable.Name] || t.tickers[variable.Name]
	}
	return t.isCall(owner, "time", "After", "Tick", "NewTimer", "NewTicker")
}

// pacesLoop reports whether a channel is that of a ticker which sets the rate of a workload.
func (t timers) pacesLoop(channel ast.Expr) bool {
	variable, ok := ownerOf(channel).(*ast.Ident)
	return ok && t.tickers[variable.Name] && t.hasLoop
}

// ownerOf returns x for x.C and x.Done(), and otherwise the channel itself.
func ownerOf(channel ast.Expr) ast.Expr {
	switch e := ast.Unparen(channel).(type) {
	case *ast.SelectorExpr:
		if e.Sel.Name == "C" {
			return e.X
		}
	case *ast.CallExpr:
		if method, ok := e.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Done" {
			return method.X
		}
	}
	return ast.Unparen(channel)
}

// isCall reports whether an expression calls one of the named functions of a package.
func (t timers) isCall(e ast.Expr, importPath string, functions ...string) bool {
	call, ok := e.(*ast.CallExpr)
	if !ok {
		return false
	}
	function, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := function.X.(*ast.Ident)
	return ok && t.names[pkg.Name] == importPath && slices.Contains(functions, function.Sel.Name)
}

func TestTheTestsOfTheOtherModulesDoNotSleep(t *testing.T) {
	root, _ := module(t)
	for _, dir := range []string{"runners/s3", "test/s3server"} {
		sources, err := walk(filepath.Join(root, dir))
		if err != nil || !slices.ContainsFunc(sources, source.test) {
			t.Fatalf("no tests were found in %s: %v", dir, err)
		}
		for _, s := range sources {
			s.path = path.Join(dir, s.path)
			for _, found := range noSleep(s) {
				t.Errorf("%s\n\twhy: %s", found, find(t, "tests do not sleep").reason)
			}
		}
	}
}

func TestEverySpellingOfASleepIsFound(t *testing.T) {
	count := func(file, body string) int {
		const imports = `import ("context"; clock "time")`
		s, err := parse(file, []byte("package p\n"+imports+"\nfunc f() {\n"+body+"\n}\n"))
		if err != nil {
			t.Fatal(err)
		}
		return len(noSleep(s))
	}
	for _, sleep := range []string{
		"<-clock.After(d)",
		"_ = <-(clock.After(d))",
		"<-clock.Tick(d)",
		"<-clock.NewTimer(d).C",
		"for { <-clock.NewTicker(d).C }",
		"for ; !done(); <-clock.After(d) {}",
		"defer func() { <-clock.After(d) }()",
		"timer := clock.NewTimer(d); <-timer.C",
		"var late = clock.After(d); <-late",
		"tick := clock.NewTicker(d); <-tick.C",
		"select { case <-clock.After(d): }",
		"tick, late := clock.Tick(d), clock.After(d); for !done() { select { case <-tick: case <-late: return } }",
		"ctx, cancel := context.WithTimeout(t.Context(), d); defer cancel(); <-ctx.Done()",
		"ctx, _ := context.WithDeadline(t.Context(), d); select { case <-ctx.Done(): }",
	} {
		for file, want := range map[string]int{
			"internal/linux/mnt/a_test.go":    1,
			"internal/linux/mnt/mnttest/a.go": 1,
			"test/node/a.go":                  1,
			"test/await/a.go":                 0,
			"internal/linux/mnt/a.go":         0,
		} {
			if got := count(file, sleep); got != want {
				t.Errorf("%s: %q has %d findings, want %d", file, sleep, got, want)
			}
		}
	}
	for _, wait := range []string{
		"select { case <-done: case <-clock.After(d): t.Fatal() }",
		"late := clock.After(d); select { case <-late: default: }",
		"pace := clock.NewTicker(d); for range rounds { <-pace.C; work() }",
		"ctx, cancel := context.WithTimeout(t.Context(), d); go work(ctx); <-ctx.Done()",
		"ctx, cancel := context.WithCancel(t.Context()); go work(cancel); <-ctx.Done()",
		"<-fake.After(d)",
	} {
		if count("internal/linux/mnt/a_test.go", wait) != 0 {
			t.Errorf("%q is reported as a sleep", wait)
		}
	}
}
