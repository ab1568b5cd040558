package sandbox_test

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/sandbox"
)

const (
	program     = "/usr/local/bin/node-mounts-sandbox" // this binary's path in a container
	testTimeout = 20 * time.Second
)

func TestMain(m *testing.M) {
	// Without arguments it is a helper of the simulated node, which executes the program later.
	isProgram := filepath.Base(os.Args[0]) == filepath.Base(program) || os.Args[0] == "sandbox-helper"
	if len(os.Args) > 1 && isProgram {
		os.Exit(sandbox.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	}
	if os.Args[0] == "holder" {
		log.Fatal(runHolder(os.Args[1], os.Args[2]))
	}
	simnode.Main()
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pod is a container on a node with an agent. home is its home directory as seen from outside.
type pod struct {
	*agenttest.Pod
	t    *testing.T
	home string
}

// start starts a Pod of the user 1000 with this home directory. The agent has not seen it yet.
func start(t *testing.T, home string) pod {
	t.Helper()
	must(t, os.Chown(home, 1000, 100))
	self, err := os.Executable()
	must(t, err)
	n := agenttest.NewNode(t)
	n.MakeSharedDir("home/users/ada", 0o755)
	p := n.NewPod("sandbox")
	must(t, p.SetUpVolume(false))
	p.Start(simnode.ContainerOptions{ExtraBinds: map[string]string{self: program, home: "/home/jovyan"}})
	return pod{p, t, home}
}

// run runs the program as the Pod's user, and returns its exit status and output.
func (s pod) run(args ...string) (status int, out string) {
	s.t.Helper()
	status, out, err := s.Ctr.AsUser(1000, 100).Exec(append([]string{program}, args...)...)
	must(s.t, err)
	return status, out
}

// mounts has the agent mount ada's folder at these targets, and nothing else.
func (s pod) mounts(targets ...string) {
	s.t.Helper()
	var all []grant.Mount
	for _, target := range targets {
		all = append(all, grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: target})
	}
	s.Grant(all...)
	s.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateReady })
}

// emptyVolume returns a new tmpfs.
func emptyVolume(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, unix.Mount("test", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// volumeWith returns a volume that has only a status file.
func volumeWith(t *testing.T, status statusfile.Status) string {
	t.Helper()
	dir := emptyVolume(t)
	must(t, os.WriteFile(filepath.Join(dir, statusfile.Name), status.Encode(), 0o644))
	return dir
}
