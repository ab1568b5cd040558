package agentcmd

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/test/ports"
)

func write(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

func configFile(t *testing.T, text string) string {
	t.Helper()
	dir := t.TempDir()
	write(t, dir, map[string]string{"config.yaml": text})
	return filepath.Join(dir, "config.yaml")
}

func parse(t *testing.T, text string) settings {
	t.Helper()
	s := settings{file: configFile(t, text)}
	if err := s.load(); err != nil {
		t.Fatal(err)
	}
	return s
}

// execute runs the command as the user uid.
func execute(uid int, args ...string) (status int, stdout, stderr string) {
	var out, errs bytes.Buffer
	cmd := newCommand("v1.2.3", func() int { return uid })
	cmd.SetArgs(args)
	cmd.SetOut(&out)
	cmd.SetErr(&errs)
	status = printError(&errs, cmd.Execute())
	return status, out.String(), errs.String()
}

func TestAFailedStartHasOneErrorAndOneHint(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	t.Setenv("KUBERNETES_SERVICE_PORT", "")
	with := func(config string, more ...string) []string {
		return append([]string{"--node-id", "a", "--config", configFile(t, config)}, more...)
	}
	invalid, unreachable, lockedRoot := configFile(t, "\tnot: [yaml\n"), kubeconfig(t, "http://127.0.0.1:"+ports.Reserve(t)), t.TempDir()
	first, err := journal.Open(filepath.Join(lockedRoot, "journal"))
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	idle := with("nodeMountGateway: {enabled: false}\nagent: {logLevel: error, root: "+t.TempDir()+", healthPort: "+listener(t)+"}",
		"--kubeconfig", unreachable, "--watch-interval", "0.5", "--relay-host", "relay.test")
	driverAlone := with("nodeMountGateway: {enabled: false}\ndriver: {gatewayOnly: false}\nsupervisor: /nonexistent.sock\n"+
		"agent: {logLevel: error, root: "+t.TempDir()+", healthPort: "+listener(t)+"}",
		"--kubeconfig", unreachable, "--endpoint", "unix://"+filepath.Join(lockedRoot, "csi.sock"))
	for _, c := range []struct {
		name        string
		uid         int
		args        []string
		status      int
		error, hint string
	}{
		{"no node", 0, nil, 2, "--node-id is not set", "name of this node"},
		{"an unknown flag", 0, []string{"--nonsense"}, 2, "--nonsense", "--help"},
		{"an argument", 0, with("", "start"), 2, `"start"`, "--help"},
		{"no file", 0, []string{"--node-id", "a", "--config", "/nonexistent"}, 2, "/nonexistent", "--config"},
		{"an unknown key", 0, with("agent: {rot: /x}"), 2, `"rot"`, "--config"},
		{"an invalid value", 0, with("pods: {owner: me}"), 2, "pods.owner", "Helm value"},
		{"an invalid NFS server", 0, with("kinds: {nfs: {servers: [10.0.0.1/8]}}", "--kubeconfig", unreachable), 2, "kinds.nfs.servers", "CIDRs"},
		{"not root", 1000, with(""), 1, "uid 1000", "privileged"},
		{"no cluster", 0, with(""), 1, "no kubeconfig", "--kubeconfig"},
		{"an invalid kubeconfig", 0, with("", "--kubeconfig", invalid), 1, invalid, "--kubeconfig"},
		{"a port in use", 0, with("agent: {logLevel: error, root: "+t.TempDir()+", healthPort: "+listener(t)+"}", "--kubeconfig", unreachable), 1, "in use", "agent.healthPort"},
		{"a port in use without the gateway", 0, driverAlone, 1, "in use", "agent.healthPort"},
		{"a port in use with nothing to serve", 0, idle, 1, "in use", "agent.healthPort"},
		{"a URL as the relay's host", 0, with("", "--relay-host", "wss://relay.test"), 2, "HOST:PORT", "--relay-host"},
		{"a second agent", 0, with("agent: {logLevel: error, root: "+lockedRoot+"}", "--kubeconfig", unreachable), 1, "another agent", "agent.root"},
	} {
		t.Run(c.name, func(t *testing.T) {
			status, stdout, stderr := execute(c.uid, c.args...)
			lines := strings.Split(strings.TrimSuffix(stderr, "\n"), "\n")
			if status != c.status || stdout != "" || len(lines) != 2 {
				t.Fatalf("status %d, stdout %q, stderr %q", status, stdout, stderr)
			}
			if !strings.HasPrefix(lines[0], "error: ") || !strings.Contains(lines[0], c.error) {
				t.Errorf("the first line is %q", lines[0])
			}
			if !strings.HasPrefix(lines[1], "hint: ") || !strings.Contains(lines[1], c.hint) {
				t.Errorf("the second line is %q", lines[1])
			}
		})
	}
}
