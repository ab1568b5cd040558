package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// count runs a script with tools/count, and returns what follows gotestsum's output.
func count(t *testing.T, script string) (summary string, err error) {
	cmd := exec.Command("../count", "run", "sh", "-c", script)
	cmd.Env = append(os.Environ(), "NODE_MOUNTS_LOGS="+t.TempDir())
	out, err := cmd.Output()
	_, summary, _ = strings.Cut(string(out), "\nDONE ")
	_, summary, _ = strings.Cut(summary, "\n")
	return summary, err
}

func TestTheCountOfTestsAgreesWithTheExitStatus(t *testing.T) {
	events := func(test, action string) string {
		return fmt.Sprintf(`echo '{"Action":"run","Package":"p","Test":%q}'; echo '{"Action":%q,"Package":"p","Test":%[1]q}'; `, test, action)
	}
	passed, failed, skipped := events("TestA", "pass"), events("TestB", "fail"), events("TestC", "skip")
	const noTestFiles = `echo '{"Action":"skip","Package":"q"}'; `
	for name, c := range map[string]struct{ script, want string }{
		"a build prints on stderr": {passed + noTestFiles + "echo '? q [no test files]' >&2", "1 passed, 0 failed"},
		"a test fails":             {passed + failed + "exit 1", "1 passed, 1 failed"},
		"the status is lost":       {passed + failed, "1 passed, 1 failed"},
		"a test is skipped":        {passed + skipped, "1 passed, 1 failed"},
		"a build fails":            {passed + "exit 2", "1 passed, 1 failed"},
		"the first build fails":    {"exit 2", "0 passed, 1 failed"},
		"no test runs":             {noTestFiles, "0 passed, 1 failed"},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := count(t, c.script)
			if !strings.HasSuffix("\n"+out, "\n"+c.want+"\n") || (err == nil) != strings.HasSuffix(c.want, " 0 failed") {
				t.Errorf("got %q and %v, want %q", out, err, c.want)
			}
		})
	}
}

const failingTests = `package a
import ("strings"; "testing")
func seed(t *testing.T) { t.Helper(); t.Log("NODE_MOUNTS_SEED=42") }
func TestPasses(t *testing.T) { t.Log("noise") }
func TestParent(t *testing.T) {
	seed(t)
	t.Run("child", func(t *testing.T) {
		t.Cleanup(func() { t.Logf("the server's log:\n%s", strings.Repeat("noise\n", 100)) })
		t.Log("noise")
		t.Fatalf("the program has failed:\n%sits error", strings.Repeat("output\n", 100))
	})
}
func TestAssertsAfterItsChild(t *testing.T) { t.Run("child", func(t *testing.T) { t.Fail() }); t.Error("a file is lost") }
func TestPanics(t *testing.T) { panic("out of range") }
`

func TestAFailureIsShownWithItsSeedAndAssertion(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"go.mod": "module a\ngo 1.26\n", "a_test.go": failingTests} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, _ := count(t, "go -C "+dir+" test -json -fullpath -vet=off")
	for _, want := range []string{
		"FAILED a TestParent/child NODE_MOUNTS_SEED=42\n    a_test.go:10: the program has failed:\n",
		"    its error\n", "FAILED a TestPanics\n    panic: out of range", "\n1 passed, 4 failed\n",
		"FAILED a TestAssertsAfterItsChild\n    a_test.go:13: a file is lost\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from:\n%s", want, got)
		}
	}
	if strings.Contains(got, "noise") || strings.Count(got, "\n") > totalLines+5 {
		t.Errorf("the summary has logs:\n%s", got)
	}
}

func TestEachOfManyFailuresKeepsItsAssertion(t *testing.T) {
	var cases []testCase
	for i := range 2 * totalLines {
		cases = append(cases, testCase{Package: "a", Name: fmt.Sprint("Test", i), Failure: &problem{Text: "    a_test.go:1: wrong\n        details\n"}})
	}
	var out strings.Builder
	summarize(&out, cases, 1)
	if got := out.String(); strings.Count(got, "\n    a_test.go:1: wrong\n") != len(cases) || strings.Contains(got, "details") {
		t.Errorf("got:\n%s", got)
	}
}

// testdata/pytest.xml is a report of pytest, with the options of `make check-python`.
func TestAFailureOfPytestIsShownWithItsSeedAndAssertion(t *testing.T) {
	cases, err := readReport("testdata/pytest.xml")
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	summarize(&out, cases, 1)
	const want = `FAILED test_a test_fails NODE_MOUNTS_SEED=7
    test_a.py:6: AssertionError
    assert (1 + 1) == 3
FAILED test_a test_has_no_server
    test_a.py:9: RuntimeError
    failed on setup with "RuntimeError: no server"
1 passed, 2 failed
`
	if out.String() != want {
		t.Errorf("got:\n%s", &out)
	}
}
