package main

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheCountOfTestsAgreesWithTheExitStatus(t *testing.T) {
	const (
		passed      = `{"Action":"pass","Package":"p","Test":"TestA"}` + "\n"
		failed      = `{"Action":"fail","Package":"p","Test":"TestB"}` + "\n" + `{"Action":"fail","Package":"p"}` + "\n"
		skipped     = `{"Action":"skip","Package":"p","Test":"TestC"}` + "\n"
		noTestFiles = `{"Action":"skip","Package":"q"}` + "\n"
	)
	for name, c := range map[string]struct{ events, script, want string }{
		"a build prints on stderr": {passed + noTestFiles, "echo '? q [no test files]' >&2", "1 passed, 0 failed"},
		"a test fails":             {passed + failed, "exit 1", "1 passed, 1 failed"},
		"the status is lost":       {passed + failed, "exit 0", "1 passed, 1 failed"},
		"a test is skipped":        {passed + skipped, "exit 0", "1 passed, 1 failed"},
		"a build fails":            {passed, "exit 2", "1 passed, 1 failed"},
		"no test runs":             {noTestFiles, "exit 0", "0 passed, 1 failed"},
	} {
		t.Run(name, func(t *testing.T) {
			events := filepath.Join(writeFiles(t, map[string]string{"events": c.events}), "events")
			out, err := exec.Command(filepath.Join(root, "tools/count"), events, "sh", "-c", c.script).Output()
			if !strings.HasSuffix("\n"+string(out), "\n"+c.want+"\n") || (err == nil) != strings.HasSuffix(c.want, " 0 failed") {
				t.Errorf("got %q and %v, want %q", out, err, c.want)
			}
		})
	}
}
