package agentcmd

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/journal"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func TestASecondAgentOfANodeIsRefused(t *testing.T) {
	root := filepath.Join(t.TempDir(), "root")
	first, err := journal.Open(filepath.Join(mkdir(t, root), "journal"))
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	status, _, stderr := execute(0, nil, "--node-id", "a", "--health-port", "0", "--kubeconfig", kubeconfig(t, "http://127.0.0.1:1"),
		"--root", root, "--log-level", "error")
	if status != 1 || !strings.HasPrefix(stderr, "error: another agent, or the recover command, is running on this node") || !strings.Contains(stderr, "\nhint: stop the other process") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

func mkdir(t *testing.T, dir string) string {
	t.Helper()
	write(t, dir, map[string]string{"there": ""})
	return dir
}

func TestAnErrorHasAHintAndTheRightExitStatus(t *testing.T) {
	for want, err := range map[int]error{cmdline.ExitUsage: usageError(errors.New("e"), "do"), cmdline.ExitError: withHint(errors.New("e"), "do")} {
		if cmdline.Hint(err) != "do" || cmdline.ExitCode(err) != want {
			t.Errorf("%#v", err)
		}
	}
	if n := len(offlineOptions()); n != 3 {
		t.Errorf("%d settings count without an agent", n)
	}
}
