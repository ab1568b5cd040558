package holders

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/test/await"
)

func TestTheScriptOutlivesSIGTERMUntilItIsUnpinned(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	pins, attempts := filepath.Join(dir, "pins"), filepath.Join(dir, "attempts")
	// The function records each failed attempt to exit.
	script := `rmdir() { command rmdir "$1" || { echo >>` + attempts + `; false; }; }` + "\n" + strings.ReplaceAll(holder.Script, holder.PinDir, pins)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	sh := exec.CommandContext(ctx, "/bin/sh", "-c", script)
	sh.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	must(sh.Start())
	defer func() { _ = syscall.Kill(-sh.Process.Pid, syscall.SIGKILL) }() // its sleep

	pin := filepath.Join(pins, "a")
	await.NoError(t, "the holder can be pinned", func() error { return os.WriteFile(pin, nil, 0o600) })
	must(sh.Process.Signal(syscall.SIGTERM))
	await.Until(t, "two attempts to exit", func() bool { lines, _ := os.ReadFile(attempts); return len(lines) >= 2 })
	must(os.Remove(pin))
	must(sh.Wait())
	if err := os.WriteFile(pin, nil, 0o600); err == nil {
		t.Error("a holder that has exited can be pinned")
	}
}
