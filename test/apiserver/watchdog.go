package apiserver

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// withWatchdog returns a directory of wrappers that record their PID and exec the binaries in
// assets. It also starts a watchdog that kills them if this process dies: they run in their own
// process groups, so Ctrl-C does not reach them. The wrappers raise GOGC to trade memory for CPU.
func withWatchdog(t testing.TB, assets string, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	pids := filepath.Join(dir, "pids")
	if err := os.WriteFile(pids, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		script := fmt.Sprintf("#!/bin/sh\necho $$ >>%s\nGOGC=400 exec %s \"$@\"\n", quote(pids), quote(filepath.Join(assets, name)))
		if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	// A line on standard input means a clean shutdown. EOF without one means that the test process
	// died.
	cmd := exec.Command("/bin/sh", "-c", `read -r _ || kill -9 $(cat "$1")`, "watchdog", pids)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if noted, err := os.ReadFile(pids); err != nil || len(noted) == 0 {
			t.Errorf("the watchdog knows of no server: %v", err)
		}
		if _, err := fmt.Fprintln(in, "ended"); err != nil {
			t.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("the watchdog: %v", err)
		}
	})
	return dir
}

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }
