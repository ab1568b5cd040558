package checkout

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/confined"
)

// RunForTest runs the configured program as git is run, and returns what it said.
func RunForTest(t *testing.T, c Config, args ...string) string {
	t.Helper()
	if err := c.complete(); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), c.Git, args...)
	cmd.Dir, cmd.Env = "/", environment("/nonexistent", os.DevNull, "/nonexistent", noProtocols)
	stderr, err := c.run(t.Context(), cmd, confined.Isolation{Read: []string{filepath.Dir(c.Git)}}, nil)
	if err == nil {
		t.Fatal("the program was expected to fail")
	}
	return stderr
}

// RunJobForTest runs the store's program as a job runs git, and returns what it
// printed.
func RunJobForTest(t *testing.T, s *Store, args ...string) string {
	t.Helper()
	j := &job{store: s, remote: remote{overHTTPS, "https://127.0.0.1/r", "127.0.0.1", 443}}
	var err error
	if j.path, err = os.MkdirTemp(filepath.Join(s.config.Root, jobsDir), "job-"); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := j.discard(); err != nil {
			t.Error(err)
		}
	}()
	if err := j.writeFiles(); err != nil {
		t.Fatal(err)
	}
	var out tailBuffer
	if err := j.git(t.Context(), &out, args...); err != nil {
		t.Errorf("%v: %s", err, out.buf)
	}
	return string(out.buf)
}

// GetForTest is Get of what is not there, with something that happens when it has been
// made and nobody has claimed it.
func GetForTest(t *testing.T, s *Store, r Request, between func()) (*Checkout, error) {
	t.Helper()
	repo, err := parseRemote(r.URL)
	if err != nil {
		t.Fatal(err)
	}
	f, err := s.joinFlight(repo, r)
	if err != nil {
		t.Fatal(err)
	}
	<-f.done
	between()
	return s.awaitFlight(t.Context(), f, r)
}

// ConfinedName is the first argument of the process that becomes git.
const ConfinedName = confined.Argv0
