package checkout

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/confined"
)

// RunForTest runs the configured program as git is run, and returns its output.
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
	j := &job{store: s, space: s.config.Disk.NewAllocation(""), content: content{remote: remote{overHTTPS, "https://127.0.0.1/r", "127.0.0.1", 443, "", "/r"}}}
	var err error
	if j.path, err = s.cache.TempDir(); err != nil {
		t.Fatal(err)
	}
	defer j.discard()
	if err := j.writeFiles(); err != nil {
		t.Fatal(err)
	}
	var out tailBuffer
	if err := j.gitTo(t.Context(), &out, args...); err != nil {
		t.Errorf("%v: %s", err, out.buf)
	}
	return string(out.buf)
}

// GetForTest creates and acquires a checkout that is not cached yet. It calls between after the checkout is created and
// before it is acquired.
func GetForTest(t *testing.T, s *Store, r Request, between func()) (*Checkout, error) {
	t.Helper()
	want, err := s.parseRequest(r)
	if err != nil {
		t.Fatal(err)
	}
	flight, leave, err := s.join(want, r)
	if err != nil {
		t.Fatal(err)
	}
	defer leave()
	s.workers.Wait()
	between()
	key, dir, err := flight.Wait(t.Context(), r.Consumer)
	if dir == "" {
		return nil, err
	}
	return &Checkout{Path: dir, Key: key}, err
}

// ConfinedName is the first argument of the process that becomes git.
const ConfinedName = confined.Argv0

// Job describes a clone in progress.
type Job struct {
	URL, Revision, Phase string
	Waiters              int // number of Get calls waiting for it
}

// Jobs returns the clones in progress.
func (s *Store) Jobs() (all []Job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.jobs {
		p := Job{URL: j.remote.url, Revision: j.revision, Phase: *j.phase.Load()}
		for _, n := range j.ticket.pods {
			p.Waiters += n
		}
		all = append(all, p)
	}
	return all
}
