package agent_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// workTree is a directory in which the Pods' user runs git.
type workTree struct {
	t       testing.TB
	dir, ca string
}

func (n *gitNode) workTree(dir string) workTree {
	ca := filepath.Join(publicDir(n.T), "ca.pem")
	must(n.T, os.WriteFile(ca, n.server.CA(), 0o644))
	return workTree{n.T, dir, ca}
}

func (n *gitNode) copyIn(p *agenttest.Pod) workTree {
	return n.workTree(filepath.Join(p.VolumePath(), "app"))
}

// publicDir returns a temporary directory of the Pods' user.
func publicDir(t testing.TB) string {
	dir, err := os.MkdirTemp("", "git")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	must(t, os.Chown(dir, userID, groupID))
	return dir
}

// run returns the standard output of a script that must succeed. Equal commits get equal IDs.
func (w workTree) run(script string) string {
	w.t.Helper()
	cmd := exec.CommandContext(w.t.Context(), "sh", "-ec", script)
	cmd.Dir, cmd.SysProcAttr = w.dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: userID, Gid: groupID}}
	cmd.Env = []string{"PATH=/usr/bin:/bin", "GIT_CONFIG_NOSYSTEM=1", "GIT_SSL_CAINFO=" + w.ca}
	for _, role := range []string{"GIT_AUTHOR", "GIT_COMMITTER"} {
		cmd.Env = append(cmd.Env, role+"_NAME=Ada", role+"_EMAIL=ada@example.org", role+"_DATE=2026-01-03T00:00:00Z")
	}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		w.t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return string(out)
}

func (w workTree) expect(script, want string) {
	w.t.Helper()
	if got := w.run(script); got != want {
		w.t.Errorf("%s\nprinted\n%swant\n%s", script, got, want)
	}
}

// newCopyNodes returns two nodes that serve copies of one repository.
func newCopyNodes(t *testing.T, server *gitserver.HTTPS) (first, second *gitNode) {
	first = newGitNode(t, server)
	second = first.neighbor()
	enableCopyOnWrite(first.Node)
	enableCopyOnWrite(second.Node)
	return first, second
}

func TestGitNoticesAChangeThatKeepsTheSizeAndTheModificationTime(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	first.commit = first.repo.CommitFiles("main", map[string]string{"next": "new\n", "moved": "old\n", "copied": "old\n", "edited": "old\n"})
	app := copyOf(first.repository("app"))
	origin, copied := first.RunningPod("origin"), second.RunningPod("copied")
	const edit = `edit() { time=$(stat -c %y $1); echo $2 >$1; touch -d "$time" $1; }; `
	const commit = "; git add -A; git commit -qm change; git show HEAD:moved HEAD:copied HEAD:edited"

	mustMount(origin, newWorkspace(first.Node, app))
	first.copyIn(origin).expect(edit+"git status -s; edit edited new; cp -p next copied; mv next moved"+commit, "new\nnew\nnew\n")
	mustSnapshot(origin, "app", "changed@1")
	mustMount(copied, fromSnapshot(app, "changed@1"))
	second.copyIn(copied).expect(edit+"git status -s; edit edited one; edit copied two; edit moved six"+commit, "six\ntwo\none\n")
}
