// Package bridge tests the relay, the sharing client and the mount together, as
// docs/reference/bridge.md describes them.
package bridge

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgecmd"
	"github.com/datalayer/node-mounts/internal/bridge/relaycmd"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/supervisor/supervisortest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/textlog"
)

// TestMain acts as the relay, the bridge or the CLI if the binary is called by that program's name.
func TestMain(m *testing.M) {
	supervisortest.Main()
	simnode.Main()
	switch filepath.Base(os.Args[0]) {
	case "node-mounts-relay":
		os.Exit(relaycmd.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	case "node-mounts-bridge":
		os.Exit(bridgecmd.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	case "node-mounts":
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
		defer stop()
		os.Exit(cli.Run(ctx, cli.Invocation{Args: os.Args, In: os.Stdin, Out: os.Stdout, Err: os.Stderr}))
	}
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// program is one that runs, and the lines that it prints.
type program struct {
	t     *testing.T
	cmd   *exec.Cmd
	lines *bufio.Scanner
}

// run starts a script that calls the programs by their names.
func run(t *testing.T, script string, env ...string) *program {
	t.Helper()
	bin := t.TempDir()
	self, err := os.Executable()
	must(t, err)
	for _, name := range []string{"node-mounts", "node-mounts-relay", "node-mounts-bridge"} {
		must(t, os.Symlink(self, filepath.Join(bin, name)))
	}
	cmd := exec.Command("sh", "-c", "exec "+script)
	cmd.Env = append(append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH")), env...)
	out, in, err := os.Pipe()
	must(t, err)
	cmd.Stdout, cmd.Stderr = in, in
	must(t, cmd.Start())
	_ = in.Close()
	var log textlog.Log
	p := &program{t, cmd, bufio.NewScanner(io.TeeReader(out, &log))}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_, _ = io.Copy(&log, out)
		_ = out.Close()
		textlog.FailOnCrash(t, log.String())
	})
	return p
}

// until returns the lines up to one that has a text in it.
func (p *program) until(text string) string {
	p.t.Helper()
	var all []string
	for p.lines.Scan() {
		if all = append(all, p.lines.Text()); strings.Contains(p.lines.Text(), text) {
			return strings.Join(all, "\n")
		}
	}
	p.t.Fatalf("it ends without %q:\n%s", text, strings.Join(all, "\n"))
	return ""
}

// mountCommand waits for the command that `node-mounts share` prints for the sandbox.
func (p *program) mountCommand() string {
	p.t.Helper()
	_, command, _ := strings.Cut(p.until("node-mounts-bridge"), "\n\n")
	return "env " + strings.TrimSpace(command)
}

// ends waits for the program to exit, and returns its exit status.
func (p *program) ends() int {
	p.t.Helper()
	late := time.AfterFunc(20*time.Second, func() { _ = p.cmd.Process.Kill() })
	defer late.Stop()
	_ = p.cmd.Wait()
	return p.cmd.ProcessState.ExitCode()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const token = "NODE_MOUNTS_RELAY_TOKEN=a-token-that-is-long-enough"

// addresses are where a relay listens.
type addresses struct{ Address, Metrics string }

func startRelay(t *testing.T, flags string) (*program, addresses) {
	t.Helper()
	r := run(t, "node-mounts-relay --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0 "+flags, token, "NODE_MOUNTS_RELAY_KEY=a-key-that-is-long-enough")
	var at addresses
	must(t, json.Unmarshal([]byte(r.until(`"msg":"listening"`)), &at))
	return r, at
}

func relayAt(t *testing.T) (variable string) {
	t.Helper()
	_, at := startRelay(t, "")
	return "NODE_MOUNTS_RELAY=http://" + at.Address
}

func TestAFolderCanBeSharedAsDocumented(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	thesis := filepath.Join(t.TempDir(), "thesis")
	must(t, os.Mkdir(thesis, 0o755))
	must(t, os.WriteFile(filepath.Join(thesis, "chapter"), []byte("one"), 0o644))
	must(t, os.Mkdir("/mnt/thesis", 0o755))

	at := relayAt(t)
	share := run(t, "node-mounts share --writable "+thesis, at, token)
	bridge := run(t, share.mountCommand())
	if first := bridge.until("status"); first != `{"status":"connected"}` {
		t.Fatal(first)
	}
	share.until("mounted in 1 sandbox")
	if text, err := os.ReadFile("/mnt/thesis/chapter"); err != nil || string(text) != "one" {
		t.Errorf("the sandbox reads %q, %v", text, err)
	}
	must(t, os.WriteFile("/mnt/thesis/figure", []byte("two"), 0o644))
	if text, err := os.ReadFile(filepath.Join(thesis, "figure")); err != nil || string(text) != "two" {
		t.Errorf("the laptop reads %q, %v", text, err)
	}

	must(t, share.cmd.Process.Signal(os.Interrupt))
	if status := bridge.ends(); status != 5 {
		t.Errorf("the sandbox's side ends with %d", status)
	}
	if status := share.ends(); status != 0 {
		t.Errorf("share ends with %d", status)
	}
	// Later writes must not land in the directory beneath the mount, where they would be lost.
	if err := os.WriteFile("/mnt/thesis/late", nil, 0o644); err == nil {
		t.Error("what is written after the end lands somewhere")
	}

	must(t, os.WriteFile(filepath.Join(thesis, ".gitignore"), []byte("*.key\n"), 0o644))
	for _, name := range []string{".env", "a.key", "public.key"} {
		must(t, os.WriteFile(filepath.Join(thesis, name), nil, 0o644))
	}
	share = run(t, "node-mounts share --writable "+thesis+" --exclude .env --exclude-from "+thesis+"/.gitignore --exclude '!public.key'", at, token)
	run(t, share.mountCommand()).until("connected")
	if text, err := os.ReadFile("/mnt/thesis/figure"); err != nil || string(text) != "two" {
		t.Errorf("mounted again, the sandbox reads %q, %v", text, err)
	}
	names, err := filepath.Glob("/mnt/thesis/*")
	if want := "[/mnt/thesis/.gitignore /mnt/thesis/chapter /mnt/thesis/figure /mnt/thesis/public.key]"; err != nil || fmt.Sprint(names) != want {
		t.Errorf("with excludes there is %v, want %s", names, want)
	}
}

func TestARelayWithAPrivateCAIsTrusted(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	thesis, cert, key := filepath.Join(t.TempDir(), "thesis"), filepath.Join(t.TempDir(), "relay.crt"), filepath.Join(t.TempDir(), "relay.key")
	must(t, errors.Join(os.Mkdir(thesis, 0o755), os.Mkdir("/mnt/thesis", 0o755)))
	other := httptest.NewTLSServer(nil)
	other.Close()
	private, err := x509.MarshalPKCS8PrivateKey(other.TLS.Certificates[0].PrivateKey)
	must(t, err)
	must(t, os.WriteFile(cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: other.Certificate().Raw}), 0o644))
	must(t, os.WriteFile(key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))

	_, relay := startRelay(t, "--tls-cert "+cert+" --tls-key "+key)
	at := "NODE_MOUNTS_RELAY=https://" + relay.Address
	run(t, "node-mounts share --writable "+thesis, at, token).until("pass its certificate with --relay-ca-file")
	run(t, "node-mounts share --writable --relay-ca-file "+key+" "+thesis, at, token).until("no certificate found in")
	share := run(t, "node-mounts share --writable "+thesis, at, token, "NODE_MOUNTS_RELAY_CA_FILE="+cert)
	run(t, share.mountCommand()).until("connected")
}

func TestMountingNeedsAnEmptyDirectoryAndUnmountingWorksWhileBusy(t *testing.T) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP) // under nohup, the programs would ignore it
	defer signal.Reset(syscall.SIGHUP)
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	must(t, os.MkdirAll("/mnt/my thesis/full", 0o755))
	thesis := filepath.Join(t.TempDir(), "my thesis")
	must(t, os.Mkdir(thesis, 0o755))
	share := run(t, "node-mounts share --writable '"+thesis+"'", relayAt(t), token)
	command := share.mountCommand()
	bridge := run(t, command)
	if output := bridge.until("status"); !strings.Contains(output, "is not empty") {
		t.Error(output)
	}
	if status := bridge.ends(); status != 1 {
		t.Errorf("it ends with %d", status)
	}

	must(t, os.Remove("/mnt/my thesis/full"))
	bridge = run(t, "setpriv --bounding-set -sys_admin "+command)
	if output := bridge.until("error:"); !strings.Contains(output, "cannot mount a FUSE filesystem here: mount on /mnt/my thesis: operation not permitted") {
		t.Error(output)
	}
	if status := bridge.ends(); status != 3 {
		t.Errorf("without the right to mount it ends with %d", status)
	}
	bridge = run(t, command)
	bridge.until("connected")
	open, err := os.Create("/mnt/my thesis/open")
	must(t, err)
	defer open.Close()
	written := make([]byte, 32<<20)
	_, err = open.Write(written)
	must(t, err)
	must(t, bridge.cmd.Process.Signal(syscall.SIGHUP))
	if status := bridge.ends(); status != 0 {
		t.Errorf("it ends with %d", status)
	}
	if _, err := os.ReadDir("/mnt/my thesis"); err != nil {
		t.Errorf("after the end: %v", err)
	}
	if is, err := os.Stat(filepath.Join(thesis, "open")); err != nil || is.Size() != int64(len(written)) {
		t.Errorf("the laptop has %v of a file that was open, %v", is, err)
	}
}

func TestAMountRecoversAfterTheRelayIsReplaced(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	thesis := filepath.Join(t.TempDir(), "thesis")
	must(t, os.Mkdir(thesis, 0o755))
	must(t, os.WriteFile(filepath.Join(thesis, "chapter"), []byte("one"), 0o644))
	must(t, os.Mkdir("/mnt/thesis", 0o755))
	flags := "--state " + filepath.Join(t.TempDir(), "bridges.json") + " --listen 127.0.0.1:" + ports.Reserve(t)

	first, at := startRelay(t, flags)
	share := run(t, "node-mounts share --writable "+thesis, "NODE_MOUNTS_RELAY=http://"+at.Address, token)
	run(t, share.mountCommand()).until("connected")
	share.until("mounted in 1 sandbox")
	must(t, first.cmd.Process.Signal(syscall.SIGTERM))
	if status := first.ends(); status != 0 {
		t.Errorf("the relay ends with %d", status)
	}
	share.until("no sandbox is connected")
	startRelay(t, flags)
	share.until("mounted in 1 sandbox")
	// The sandbox's side knows it a moment later.
	await.Until(t, "the sandbox reads the file", func() bool {
		text, _ := os.ReadFile("/mnt/thesis/chapter")
		return string(text) == "one"
	})
}

func TestARelayServesHealthAndMetrics(t *testing.T) {
	_, at := startRelay(t, "")
	for path, want := range map[string]string{"healthz": "ok\n", "readyz": "ok\n", "metrics": "\ndatalayer_mount_relay_bridges 0\n"} {
		a, err := http.Get("http://" + at.Metrics + "/" + path)
		must(t, err)
		text, err := io.ReadAll(a.Body)
		must(t, errors.Join(err, a.Body.Close()))
		if a.StatusCode != http.StatusOK || !strings.Contains(string(text), want) {
			t.Errorf("%s: %s\n%s", path, a.Status, text)
		}
	}
}

func TestErrorsExplainTheProblem(t *testing.T) {
	at := relayAt(t)
	dir := t.TempDir()
	for _, c := range []struct {
		script, want string
		status       int
		env          []string
	}{
		{"node-mounts share " + dir, "no relay is configured", 2, []string{token}},
		{"node-mounts share " + dir, "NODE_MOUNTS_RELAY_TOKEN is not set", 2, []string{at}},
		{"node-mounts share " + dir + "/none", "no such file", 1, []string{at, token}},
		{"node-mounts share " + dir, "admin token", 1, []string{at, token + "-not"}},
		{"node-mounts share --exclude '[a-' " + dir, "[a-", 2, []string{at, token}},
		{"node-mounts share --exclude .env,id.key " + dir, "looks like a list", 2, []string{at, token}},
		{"node-mounts share --sandbox-only .venv " + dir, "--sandbox-only requires --writable", 2, []string{at, token}},
		{"node-mounts share --exclude-from /dev/null " + dir, "is empty", 2, []string{at, token}},
		{"node-mounts share --exclude-from none " + dir, "open none", 1, []string{at, token}},
		{"node-mounts-relay", "NODE_MOUNTS_RELAY_TOKEN is not set", 2, nil},
		{"node-mounts-bridge --relay-url ws://h/bridges/b --bridge-uid b " + dir, "NODE_MOUNTS_BRIDGE_TOKEN is not set", 2, nil},
		{"node-mounts-bridge --relay-url ws://h/bridges/b --bridge-uid c " + dir, "does not match --bridge-uid", 2, nil},
		{"node-mounts-bridge --relay-url ws://127.0.0.1:" + ports.Reserve(t) + "/bridges/b --bridge-uid b --wait 1s " + dir, "the relay cannot be reached: dial tcp", 1, []string{"NODE_MOUNTS_BRIDGE_TOKEN=x#" + strings.Repeat("A", 43)}},
	} {
		p := run(t, c.script, c.env...)
		p.until(c.want)
		if status := p.ends(); status != c.status {
			t.Errorf("%s ends with %d, want %d", c.script, status, c.status)
		}
	}
}

// The laptop's battery ran out, and the folder was shared and mounted again. Then the user stops the old
// command.
func TestStoppingAnOldMountLeavesTheNewOne(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount("/mnt", unix.MNT_DETACH) })
	thesis := filepath.Join(t.TempDir(), "thesis")
	must(t, errors.Join(os.Mkdir(thesis, 0o755), os.Mkdir("/mnt/thesis", 0o755)))
	at := relayAt(t)
	mount := func() (share, bridge *program) {
		t.Helper()
		share = run(t, "node-mounts share --writable --stall-timeout 0 "+thesis, at, token)
		bridge = run(t, share.mountCommand())
		if output := bridge.until("status"); !strings.Contains(output, "connected") {
			t.Fatal(output)
		}
		return share, bridge
	}
	share, old := mount()
	must(t, share.cmd.Process.Kill())
	await.Until(t, "reads fail without the laptop", func() bool { _, err := os.ReadDir("/mnt/thesis"); return err != nil })
	mount()
	must(t, old.cmd.Process.Signal(os.Interrupt))
	old.ends()
	must(t, os.WriteFile("/mnt/thesis/chapter", []byte("one"), 0o644))
	if text, err := os.ReadFile(filepath.Join(thesis, "chapter")); string(text) != "one" {
		t.Errorf("the laptop has %q, %v", text, err)
	}
}

func TestAHungMountIsReportedAndCanBeUnmounted(t *testing.T) {
	must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount("/mnt", unix.MNT_DETACH) })
	thesis := filepath.Join(t.TempDir(), "thesis")
	must(t, errors.Join(os.Mkdir(thesis, 0o755), os.Mkdir("/mnt/thesis", 0o755)))
	share := run(t, "node-mounts share --writable "+thesis, relayAt(t), token)
	command := share.mountCommand()
	hung := run(t, command)
	hung.until("connected")
	must(t, hung.cmd.Process.Signal(syscall.SIGSTOP))

	second := run(t, command)
	if output := second.until("status"); !strings.Contains(output, "umount -f /mnt/thesis") {
		t.Error(output)
	}
	second.ends()
	if out, err := exec.Command("umount", "-f", "/mnt/thesis").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	run(t, command).until("connected")
	must(t, hung.cmd.Process.Signal(syscall.SIGCONT))
	hung.ends()
}
