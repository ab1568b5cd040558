package main

import (
	"os"
	"os/exec"
	"testing"
)

// mainEnv makes the test binary run main.
const mainEnv = "NODE_MOUNTS_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(mainEnv) != "" {
		main()
	}
	os.Exit(m.Run())
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newProcess returns a command that runs node-mounts with args.
func newProcess(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	return &exec.Cmd{
		Path: "/proc/self/exe", Args: append([]string{"node-mounts"}, args...),
		Env: append(os.Environ(), mainEnv+"=1", "TMPDIR="+t.TempDir()),
	}
}
