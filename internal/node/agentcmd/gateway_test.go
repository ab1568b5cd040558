package agentcmd

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// answering is a port on which something answers so.
func answering(t *testing.T, answer http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(answer)
	t.Cleanup(s.Close)
	_, port, err := net.SplitHostPort(s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return port
}

func TestGatewayPrintsTheLocalAgentsDocument(t *testing.T) {
	t.Setenv("HTTP_PROXY", "http://127.0.0.1:1") // it is not for this
	const document = `{"node": "node-a", "pods": []}` + "\n"
	port := answering(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/gateway" || !strings.HasPrefix(r.Host, "127.0.0.1:") {
			http.Error(w, r.Host+r.URL.Path, http.StatusForbidden)
			return
		}
		_, _ = w.Write([]byte(document))
	})
	status, stdout, stderr := execute(1000, "gateway", "--config", configFile(t, "agent: {healthPort: "+port+"}"))
	if status != 0 || stdout != document || stderr != "" {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

func TestGatewayExplainsItsFailures(t *testing.T) {
	refuses := answering(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "not to you", http.StatusForbidden) })
	other := answering(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<html>")) })
	for _, c := range []struct {
		name, port, error string
		status            int
	}{
		{"nobody listens", "1", "connection refused", 1},
		{"it refuses", refuses, "403 Forbidden: not to you", 1},
		{"something else answers", other, "not JSON", 1},
		{"an invalid port", "x", "agent.healthPort", 2},
	} {
		status, stdout, stderr := execute(0, "gateway", "--config", configFile(t, "agent: {healthPort: "+c.port+"}"))
		if status != c.status || stdout != "" || !strings.HasPrefix(stderr, "error: ") || !strings.Contains(stderr, c.error) || !strings.Contains(stderr, "\nhint: ") {
			t.Errorf("%s: status %d, stdout %q, stderr %q", c.name, status, stdout, stderr)
		}
	}
	if status, _, stderr := execute(0, "gateway", "now"); status != 2 || !strings.Contains(stderr, "hint: see node-mounts-agent gateway --help") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

func TestHostMountsAreReadFromPID1(t *testing.T) {
	proc := t.TempDir()
	write(t, proc, map[string]string{"1/mountinfo": "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"})
	if hostMounts(proc) != nil {
		t.Error("a process that may not be looked at tells of its mounts")
	}
	if err := os.Symlink("/", filepath.Join(proc, "1/root")); err != nil {
		t.Fatal(err)
	}
	if mounts, err := hostMounts(proc)(); err != nil || len(mounts) != 1 || mounts[0].FSType != "ext4" {
		t.Errorf("%+v, %v", mounts, err)
	}
}
