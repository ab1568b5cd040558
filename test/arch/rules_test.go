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
			"components do not import each other",
			"internal/node runs as root on every node, internal/controller holds cluster-wide permissions, and internal/cli runs on a user's machine; " +
				"the directory tree shows which code has which privileges only as long as they stay separate. Move common code to a shared package",
			separateComponents,
		},
		{
			"shared packages import no component",
			"a shared package that imports internal/node, internal/controller or internal/cli links that component into the other two",
			sharedPackages,
		},
		{
			"mounts and unmounts happen only in internal/linux/mnt",
			"that package guarantees that flags are set before a mount is attached and that each step unmounts exactly one mount " +
				"(exempt: tests; internal/dev/simnode, test/node and test/vm, which simulate machines; internal/bridge/bridgefs, which mounts itself when there is no agent)",
			mountCalls,
		},
		{
			"trees are removed only by internal/linux/beneath",
			"os.RemoveAll and os.Root's hold a descriptor for each level, so a tenant's deep tree exhausts those of the process, and they cross mount points; " +
				"use beneath.RemoveAll (exempt: internal/bridge/sandboxonly, which serves one mount and whose directory is flat)",
			unboundedRemovals,
		},
		{
			"Kubernetes libraries are imported only by the packages that call the API",
			"the agent's logic must be testable without a cluster, and an API type in the core would force every test to build one",
			kubernetes,
		},
		{
			"Helm is imported only by the chart and end-to-end tests",
			"the library doubles the size of a binary, and every node pulls the agent's image",
			helmImports,
		},
		{
			"the AWS SDK is imported only by internal/controller/sts, which only the controller uses, and by the store's bucket",
			"the agent runs as root on its node and must not link a library that discovers credentials on its own",
			awsSDK,
		},
		{
			"grant and internal/bridge/wire import only the standard library",
			"other projects import them to write grants or implement the protocol, and must not inherit our dependencies",
			standardLibraryOnly,
		},
		{
			"plan and grant do no I/O and do not read the clock",
			"their results must depend only on their arguments, so that tests can replay every decision",
			pure,
		},
		{
			"internal/node/agent does not import a Kubernetes client",
			"it reconciles against interfaces; internal/node/kube implements them",
			agentWithoutClient,
		},
		{
			"the agent names no concrete mounter",
			"a new delivery must need no change in internal/node/agent: add what the agent has to know to delivery.Mounter or its Traits",
			agentWithoutMounters,
		},
		{
			"kinds are named neither by the agent nor by copy-on-write",
			"a new source must need no change in them: add what they have to know to delivery.Traits or delivery.Mount",
			withoutKinds,
		},
		{
			"a copy knows no store, and a workspace knows no format",
			"the store and its format can then be replaced without touching mounts or the order of a workspace's steps: " +
				"use overlay.Layers and overlay.Draft, or extend stored.Store",
			withoutStore,
		},
		{
			"no copy imports a source",
			"delivery.Overlay connects the two, and a package that both need belongs directly in internal/node",
			withoutSources,
		},
		{
			"the controllers do not start the manager's cache",
			"one object or namespace can stop that cache, and with it all revocations (docs/design/tenancy.md#the-cache); use internal/controller/informers",
			withoutManagerCache,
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
			"there is no init function",
			"registration is explicit: importing a package must have no side effects",
			noInit,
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

// components returns the directories of the three components.
func components() []string { return []string{"internal/node", "internal/controller", "internal/cli"} }

// foreignComponentImports lists the imports of components that s is not part of.
func foreignComponentImports(s source) []string {
	return importsOf(s, func(p string) bool {
		return slices.ContainsFunc(components(), func(dir string) bool { return under(p, modulePath+"/"+dir) && !s.in(dir) })
	})
}

func separateComponents(s source) []string {
	if s.test() || !s.in(components()...) {
		return nil
	}
	return foreignComponentImports(s)
}

// sharedPackages checks every package that is not a component, a command or development code.
func sharedPackages(s source) []string {
	if s.test() || s.in(components()...) || s.in("cmd", "internal/dev", "test") {
		return nil
	}
	return foreignComponentImports(s)
}

var mountNames = regexp.MustCompile(`\A(Mount|Unmount|OpenTree|OpenTreeAttr|MoveMount|MountSetattr|Fsopen|Fspick|Fsconfig.*|Fsmount|` +
	`SYS_(MOUNT|UMOUNT|UMOUNT2|OPEN_TREE|OPEN_TREE_ATTR|MOVE_MOUNT|MOUNT_SETATTR|FSOPEN|FSPICK|FSCONFIG|FSMOUNT))\z`)

func mountCalls(s source) []string {
	if s.test() || s.in("internal/linux/mnt", "internal/dev/simnode", "test/node", "test/vm", "internal/bridge/bridgefs") {
		return nil
	}
	var found []string
	s.selects(func(importPath, name string, pos token.Pos) {
		if (importPath == "golang.org/x/sys/unix" || importPath == "syscall") && mountNames.MatchString(name) {
			found = append(found, fmt.Sprintf("%s: %s.%s", s.at(pos), path.Base(importPath), name))
		}
	})
	found = append(found, mountCommands(s)...)
	for p, pos := range s.imports() {
		if s.names["."] == p && (p == "golang.org/x/sys/unix" || p == "syscall") {
			found = append(found, fmt.Sprintf("%s: a dot import of %s hides its calls", s.at(pos), p))
		}
	}
	return found
}

// mountCommands finds exec.Command("mount", …): the same system calls by way of a
// program that sets the flags afterwards.
func mountCommands(s source) []string {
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

// unboundedRemovals recognizes the standard library's functions by their single argument.
func unboundedRemovals(s source) (found []string) {
	if !s.isProduction() || s.in("internal/bridge/sandboxonly") {
		return nil
	}
	ast.Inspect(s.file, func(n ast.Node) bool {
		if call, isCall := n.(*ast.CallExpr); isCall && lastName(call) == "RemoveAll" && len(call.Args) == 1 {
			found = append(found, s.at(call.Pos())+": RemoveAll")
		}
		return true
	})
	return found
}

func kubernetes(s source) []string {
	if s.in("internal/node/kube", "internal/cli/agentclient", "internal/contract/agentconfig", "client", "internal/k8s", "internal/dev/kubetest", "test/apiserver", "test/crowd", "internal/cli/verify", "internal/dev/demo", "internal/cli", "api", "internal/controller/access", "internal/controller/bindings", "internal/controller/catalog", "internal/controller/checks", "internal/controller/retention", "internal/controller/snapshots", "internal/controller/workers", "internal/controller/workspaces", "internal/controller/exports", "internal/controller/holders", "internal/k8s/policy", "internal/controller/informers", "internal/controller/controllercmd", "test/chart", "test/clients", "test/teams", "test/system", "test/bench", "test/node", "test/e2e", "cmd") {
		return nil
	}
	return importsOf(s, func(p string) bool {
		return under(p, "k8s.io/client-go", "k8s.io/api", "k8s.io/apimachinery")
	})
}

// helmImports keeps Helm's library, with its 67 modules, out of every binary.
func helmImports(s source) []string {
	if s.in("test/chart", "test/teams", "test/e2e", "charts") {
		return nil
	}
	return importsOf(s, func(p string) bool { return under(p, "helm.sh/helm") })
}

func awsSDK(s source) []string {
	return importsOf(s, func(p string) bool {
		sdk := under(p, "github.com/aws") && !s.in("internal/controller/sts", "internal/store/storage/bucket")
		return sdk || under(p, modulePath+"/internal/controller/sts") && !s.test() && !s.in("internal/controller/sts", "internal/controller/controllercmd")
	})
}

func agentWithoutClient(s source) []string {
	if !s.in("internal/node/agent") {
		return nil
	}
	return importsOf(s, func(p string) bool {
		return under(p, "k8s.io/client-go", modulePath+"/internal/node/kube")
	})
}

// mounterContract matches the names in package delivery that are common to all mounters.
var mounterContract = regexp.MustCompile(`\A(Mounters?|Traits|Status|Recover.*|Host|Fetcher|Used|Retention|BusyError|Copy|Grant|Credential|Mount|Attachment|` +
	`Explain|ExplainSave|Backoff|ErrShared|ErrCutOffDelayed|ErrCopyWritable|WarningPrefix)\z`)

func agentWithoutMounters(s source) []string {
	const sources = modulePath + "/internal/node/source"
	if s.test() || path.Dir(s.path) != "internal/node/agent" {
		return nil
	}
	found := importsOf(s, func(p string) bool { return under(p, sources) && p != sources+"/delivery" })
	s.selects(func(importPath, name string, pos token.Pos) {
		isDeliveryConstant := importPath == modulePath+"/grant" && strings.HasPrefix(name, "Delivery") && name != "Delivery"
		if isDeliveryConstant || importPath == sources+"/delivery" && !mounterContract.MatchString(name) {
			found = append(found, fmt.Sprintf("%s: %s.%s", s.at(pos), path.Base(importPath), name))
		}
	})
	return found
}

// kindNames matches the constants of package grant for kinds, and for the mode cow.
var kindNames = regexp.MustCompile(`\A(Kind[A-Z].*|CopyOnWrite)\z`)

func withoutKinds(s source) (found []string) {
	covered := s.in("internal/node/tree", "internal/node/held", "internal/node/copy/overlay", "internal/node/copy/unpacked", "internal/node/copy/workspace/stored") ||
		path.Dir(s.path) == "internal/node/copy/workspace" ||
		path.Dir(s.path) == "internal/node/agent" || s.path == "internal/node/source/delivery/overlay.go"
	if s.test() || !covered {
		return nil
	}
	s.selects(func(importPath, name string, pos token.Pos) {
		if importPath == modulePath+"/grant" && kindNames.MatchString(name) && name != "KindInfo" {
			found = append(found, fmt.Sprintf("%s: grant.%s", s.at(pos), name))
		}
	})
	return found
}

// storelessNames matches what packages overlay and workspace may use of the packages in internal/store: the
// directories of a copy, its freeze, errors, and the session, which is opaque and must live as long as the copy.
var storelessNames = regexp.MustCompile(`\A(Stack|Freeze|Slack|Session|Err[A-Z].*)\z`)

func withoutStore(s source) []string {
	const formats = modulePath + "/internal/store"
	forbidden := []string{modulePath + "/internal/contract/storedir", modulePath + "/internal/node/store", modulePath + "/internal/node/copy/unpacked"}
	switch {
	case s.test():
		return nil
	case s.in("internal/node/copy/overlay"):
		forbidden = append(forbidden, formats+"/records", formats+"/checkpoints", formats+"/storage", modulePath+"/internal/node/copy/workspace")
	case path.Dir(s.path) != "internal/node/copy/workspace":
		return nil
	}
	found := importsOf(s, func(p string) bool { return under(p, forbidden...) })
	s.selects(func(importPath, name string, pos token.Pos) {
		if under(importPath, formats) && !storelessNames.MatchString(name) {
			found = append(found, fmt.Sprintf("%s: %s.%s", s.at(pos), path.Base(importPath), name))
		}
	})
	return found
}

func withoutSources(s source) []string {
	if s.test() || !s.in("internal/node/copy") {
		return nil
	}
	return importsOf(s, func(p string) bool { return under(p, modulePath+"/internal/node/source") })
}

func standardLibraryOnly(s source) []string {
	if !s.in("grant", "internal/bridge/wire") {
		return nil
	}
	return importsOf(s, func(p string) bool {
		first, _, _ := strings.Cut(p, "/")
		// A package's outside tests and examples import the package itself.
		own := s.test() && p == modulePath+"/"+path.Dir(s.path)
		return strings.Contains(first, ".") && !own
	})
}

func pure(s source) []string {
	if s.test() || !s.in("grant", "internal/plan") {
		return nil
	}
	found := importsOf(s, func(p string) bool {
		// Addresses and URLs are values; everything else of net is I/O.
		if p == "net/netip" || p == "net/url" {
			return false
		}
		return under(p, "os", "syscall", "net", "golang.org/x/sys")
	})
	s.selects(func(importPath, name string, pos token.Pos) {
		clock := []string{"Now", "Since", "Until", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick", "Sleep"}
		if importPath == "time" && slices.Contains(clock, name) {
			found = append(found, fmt.Sprintf("%s: time.%s", s.at(pos), name))
		}
	})
	return found
}

// importsOf lists the imports for which bad returns true.
func importsOf(s source, bad func(importPath string) bool) []string {
	var found []string
	for p, pos := range s.imports() {
		if bad(p) {
			found = append(found, fmt.Sprintf("%s: imports %s", s.at(pos), p))
		}
	}
	slices.Sort(found)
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

func noInit(s source) []string {
	var found []string
	for _, decl := range s.file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == "init" {
			found = append(found, s.at(f.Pos())+": func init")
		}
	}
	return found
}

// withoutManagerCache finds the methods of controller-runtime's builder and manager that start a watch.
func withoutManagerCache(s source) []string {
	if s.test() || !s.in("internal/controller") {
		return nil
	}
	var found []string
	ast.Inspect(s.file, func(n ast.Node) bool {
		if e, ok := n.(*ast.SelectorExpr); ok && slices.Contains([]string{"For", "Watches", "WatchesMetadata", "GetCache", "GetFieldIndexer"}, e.Sel.Name) {
			found = append(found, s.at(e.Sel.Pos())+": "+e.Sel.Name)
		}
		return true
	})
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
