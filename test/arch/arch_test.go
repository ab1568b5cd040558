package arch

import (
	"fmt"
	"strings"
	"testing"
)

func TestModuleFollowsItsRules(t *testing.T) {
	dir, name := module(t)
	if name != modulePath {
		t.Fatalf("the rules name packages of %s, and this is %s", modulePath, name)
	}
	sources, err := walk(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rules() {
		t.Run(r.name, func(t *testing.T) {
			for _, s := range sources {
				for _, found := range r.check(s) {
					t.Errorf("%s\n\twhy: %s", found, r.reason)
				}
			}
		})
	}
}

// A walk that finds nothing keeps every rule. It must have seen its own file, and
// must not have left the module.
func TestWalkSeesTheModuleAndNothingElse(t *testing.T) {
	dir, _ := module(t)
	sources, err := walk(dir)
	if err != nil {
		t.Fatal(err)
	}
	var own bool
	for _, s := range sources {
		own = own || s.path == "test/arch/arch_test.go"
		if s.in("tools", "runners") || strings.Contains(s.path, "testdata/") {
			t.Errorf("%s is not part of this module", s.path)
		}
	}
	if !own {
		t.Errorf("the walk over %s did not find this file among %d", dir, len(sources))
	}
}

// example is one small file. Broken ones must be found at the line that holds
// "<-", or at line 1 when none does; the others must pass.
type example struct {
	rule   string // the start of the rule's name
	path   string
	broken bool
	text   string
}

func TestEveryRuleReportsViolationsAndNothingElse(t *testing.T) {
	broken := map[string]int{}
	for i, e := range examples() {
		t.Run(fmt.Sprintf("%d %s %s", i, e.rule, e.path), func(t *testing.T) {
			s, err := parse(e.path, []byte(e.text))
			if err != nil {
				t.Fatal(err)
			}
			s.root, _ = module(t)
			r := find(t, e.rule)
			found := r.check(s)
			if !e.broken {
				if len(found) != 0 {
					t.Errorf("nothing here breaks the rule %q, but it reports %q", r.name, found)
				}
				return
			}
			broken[r.name]++
			line := 1
			for i, l := range strings.Split(e.text, "\n") {
				if strings.Contains(l, "<-") {
					line = i + 1
					break
				}
			}
			if len(found) != 1 || !strings.HasPrefix(found[0], fmt.Sprintf("%s:%d: ", e.path, line)) {
				t.Errorf("the rule %q should find line %d and nothing else, and finds %q", r.name, line, found)
			}
		})
	}
	for _, r := range rules() {
		if broken[r.name] == 0 {
			t.Errorf("no example breaks the rule %q: it may be unable to fail", r.name)
		}
	}
}

func find(t *testing.T, start string) rule {
	t.Helper()
	for _, r := range rules() {
		if strings.HasPrefix(r.name, start) {
			return r
		}
	}
	t.Fatalf("no rule starts with %q", start)
	return rule{}
}

func examples() []example {
	long := func(head string, lines int, tail string) string {
		return head + strings.Repeat("\n", lines) + tail
	}
	const unix = "import \"golang.org/x/sys/unix\"\n"
	return []example{
		{"a condition", "grant/a.go", true, "package p\nvar x = a || b && c // <-\n"},
		{"a condition", "grant/a.go", true, "package p\nvar x = a && !(b || c) // <-\n"},
		{"a condition", "grant/a.go", true, "package p\nvar x = a || b || c || d || e // <-\n"},
		{"a condition", "grant/a.go", false, "package p\nvar x = a || b || c || f(d && e)\n"},
		{"a condition", "grant/a_test.go", false, "package p\nvar x = a || b && c\n"},
		{"an assignment", "grant/a.go", true, "package p\nfunc f() { a, b := g(), x.h() } // <-\n"},
		{"an assignment", "grant/a.go", false, "package p\nfunc f() { a, b := g(), len(x) }\n"},
		{"cmp.Or", "grant/a.go", true, "package p\nimport \"cmp\"\nvar e = cmp.Or(f(), file.Close()) // <-\n"},
		{"cmp.Or", "grant/a.go", true, "package p\nimport c \"cmp\"\nvar e = c.Or(err, f()) // <-\n"},
		{"cmp.Or", "grant/a.go", false, "package p\nimport \"cmp\"\nvar s = cmp.Or(name, \"default\")\n"},

		{"no code runs", "internal/node/agent/a.go", true, "package agent\nimport \"os/exec\"\nvar c = exec.Command(\"/bin/umount\", \"-l\", \"/\") // <-\n"},
		{"no code runs", "internal/node/agent/a.go", false, "package agent\nimport \"os/exec\"\nvar c = exec.Command(\"git\", \"fetch\")\n"},
		{"no code runs", "test/node/a.go", false, "package node\nimport \"os/exec\"\nvar c = exec.Command(\"mount\", \"-a\")\n"},

		{"the agent names", "internal/node/agent/a.go", true, "package agent\nimport \"" + modulePath + "/internal/node/source/delivery\"\nvar b delivery.Bind // <-\n"},
		{"the agent names", "internal/node/agent/a.go", false, "package agent\nimport \"" + modulePath + "/internal/node/source/delivery\"\nvar m delivery.Mounter\n"},

		{"a copy knows", "internal/node/copy/overlay/a.go", true, "package overlay\nimport \"" + modulePath + "/internal/store/layer/upperdir\"\nvar o upperdir.SaveOptions // <-\n"},
		{"a copy knows", "internal/node/copy/overlay/a.go", false, "package overlay\nimport \"" + modulePath + "/internal/store/layer/upperdir\"\nvar s upperdir.Stack\n"},
		{"a copy knows", "internal/node/copy/workspace/a.go", true, "package workspace\nimport \"" + modulePath + "/internal/store/records\"\nvar r records.Record // <-\n"},
		{"a copy knows", "internal/node/copy/workspace/stored/a.go", false, "package stored\nimport \"" + modulePath + "/internal/store/records\"\nvar r records.Record\n"},

		{"package names", "internal/util/a.go", true, "package util\n"},
		{"package names", "internal/common/a.go", true, "package mounts\n"},
		{"package names", "pkg/mnt/a.go", true, "package mnt\n"},
		{"package names", "internal/linux/mnt/utility.go", false, "package mnt\n"},

		{"files", "internal/linux/mnt/a.go", true, long("package mnt", 500, "")},
		{"files", "cmd/node-mounts/main.go", true, long("package main", 100, "")},
		{"files", "internal/linux/mnt/a.go", false, long("package mnt", 499, "")},
		{"files", "internal/linux/mnt/a_test.go", false, long("package mnt", 900, "")},
		{"files", "cmd/node-mounts/main.go", false, long("package main", 99, "")},

		{"functions", "internal/linux/mnt/a.go", true, long("package mnt\nfunc f() { // <-", 69, "}\n")},
		{"functions", "internal/linux/mnt/a.go", false, long("package mnt\nfunc f() {", 68, "}\n")},
		{"functions", "internal/linux/mnt/a_test.go", false, long("package mnt\nfunc f() {", 200, "}\n")},

		{"tests do not sleep", "internal/linux/mnt/a_test.go", true, "package mnt\nimport clock \"time\"\nfunc f() { <-clock.After(1) } // <-\n"},
		{"tests do not sleep", "internal/linux/mnt/a.go", false, "package mnt\nimport \"time\"\nfunc f() { <-time.After(1) }\n"},

		{"no package-level", "internal/linux/mnt/a.go", true, "package mnt\nvar f func() // <-\n"},
		{"no package-level", "internal/linux/mnt/a.go", true, "package mnt\nvar f = func() {} // <-\n"},
		{"no package-level", "internal/linux/mnt/a.go", true, "package mnt\nfunc g() {}\nvar f = g // <-\n"},
		{"no package-level", "internal/linux/mnt/a.go", true, "package mnt\nimport \"time\"\nvar now = time.Now // <-\n"},
		{"no package-level", "internal/linux/mnt/a.go", true, "package mnt\n" + unix + "var sync = unix.Sync // <-\n"},
		{"no package-level", "internal/linux/mnt/a.go", false, "package mnt\nimport \"io\"\nvar errEnd = io.EOF\nfunc g() int { return 1 }\nvar v = g()\n"},
		{"no package-level", "internal/linux/mnt/a.go", false, "package mnt\nfunc g() { var f = func() {}; f() }\n"},

		{"plan.Mount", "internal/plan/a.go", true, "package plan\ntype Mount struct {\n\tsource string\n\tTarget string // <-\n}\n"},
		{"plan.Mount", "internal/linux/beneath/a.go", true, "package beneath\nimport \"os\"\ntype Dir struct {\n\tos.File // <-\n}\n"},
		{"plan.Mount", "internal/plan/a.go", true, "package plan\ntype Mount = map[string]string // <-\n"},
		{"plan.Mount", "internal/plan/a.go", false, "package plan\ntype Mount struct{ source string }\ntype Step struct{ Target string }\n"},
	}
}
