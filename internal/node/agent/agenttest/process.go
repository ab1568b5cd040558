package agenttest

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
)

// Process is a node-mounts-agent process.
type Process struct {
	PID  int
	Done <-chan struct{} // closed when the process has exited
	// State is set once the process has exited.
	State *os.ProcessState

	t       testing.TB
	log     output
	timeout time.Duration
}

// Configure modifies an agent's configuration.
type Configure = func(*agentconfig.Config)

// Flags returns the command line for an agent on n, which names a new configuration file. name is
// the node's name in the API. A nil item of changes is skipped.
func Flags(t testing.TB, n *simnode.Node, name, namespace, kubeconfig string, changes ...Configure) []string {
	t.Helper()
	c := agentconfig.Default()
	c.Namespaces = []string{namespace}
	c.SharedVolume.ClaimName, c.SharedVolume.MountPath = "shared", n.SharedVolume
	c.Agent.Root, c.Agent.KubeletDir, c.Agent.HealthPort = n.Root, n.Kubelet, 0
	c.Agent.EvictionThreshold = 0 // the machine's disk may be nearly full
	for _, change := range changes {
		if change != nil {
			change(&c)
		}
	}
	file := filepath.Join(t.TempDir(), "config.yaml")
	data, err := json.Marshal(c)
	if err := errors.Join(err, os.WriteFile(file, data, 0o600)); err != nil {
		t.Fatal(err)
	}
	return []string{"--config", file, "--node-id", name, "--kubeconfig", kubeconfig}
}

// HealthPort enables the HTTP endpoints.
func HealthPort(port string) Configure {
	return func(c *agentconfig.Config) { c.Agent.HealthPort, _ = strconv.Atoi(port) }
}

// Git enables the kind git for one server. caFile may be empty.
func Git(server netip.AddrPort, caFile string) Configure {
	return func(c *agentconfig.Config) {
		c.Kinds.Git.Enabled, c.Kinds.Git.Allow, c.Kinds.Git.CAFile = true, []netip.AddrPort{server}, caFile
	}
}

// CopyOnWrite enables that mode.
func CopyOnWrite(c *agentconfig.Config) { c.CopyOnWrite.Enabled = true }

// StartProcess starts cmd, which is killed at the latest when the test binary exits. timeout
// applies to the methods that wait.
func StartProcess(t testing.TB, cmd *exec.Cmd, timeout time.Duration) *Process {
	t.Helper()
	done, started := make(chan struct{}), make(chan error)
	p := &Process{Done: done, t: t, timeout: timeout}
	cmd.Stderr = &p.log
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	go func() {
		// The parent-death signal is tied to the forking thread (prctl(2)), so that thread must
		// stay alive.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		if err == nil {
			p.PID = cmd.Process.Pid
		}
		started <- err
		if err != nil {
			return
		}
		_ = cmd.Wait() // ProcessState has the result
		p.State = cmd.ProcessState
		close(done)
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	return p
}

// Alive reports whether the process is still running.
func (p *Process) Alive() bool {
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// Kill sends SIGKILL and waits. It does nothing if the process has exited.
func (p *Process) Kill() {
	p.t.Helper()
	p.signal(unix.SIGKILL)
	<-p.Done
}

// Stop sends SIGTERM, as kubelet does, and returns the exit status.
func (p *Process) Stop() int {
	p.t.Helper()
	p.signal(unix.SIGTERM)
	p.WaitExited()
	return p.State.ExitCode()
}

// WaitExited waits until the process has exited.
func (p *Process) WaitExited() {
	p.t.Helper()
	select {
	case <-p.Done:
	case <-time.After(p.timeout):
		p.t.Fatal("the agent does not exit")
	}
}

func (p *Process) signal(s unix.Signal) {
	p.t.Helper()
	if !p.Alive() {
		return
	}
	// The process may have been reaped just before Done is closed.
	if err := unix.Kill(p.PID, s); err != nil && !errors.Is(err, unix.ESRCH) {
		p.t.Fatal(err)
	}
}

// Killed reports whether the process died of SIGKILL.
func (p *Process) Killed() bool {
	status, ok := p.State.Sys().(syscall.WaitStatus)
	return ok && status.Signaled() && status.Signal() == syscall.SIGKILL
}

// Log returns the process's standard error so far.
func (p *Process) Log() string {
	log, _ := p.log.snapshot()
	return log
}

// WaitForLog waits until the log contains text.
func (p *Process) WaitForLog(text string) {
	p.t.Helper()
	end := time.After(p.timeout)
	for {
		log, changed := p.log.snapshot()
		if strings.Contains(log, text) {
			return
		}
		select {
		case <-changed:
		case <-p.Done:
			if !strings.Contains(p.Log(), text) {
				p.t.Fatalf("the agent exited before it logged %q", text)
			}
		case <-end:
			p.t.Fatalf("the agent did not log %q", text)
		}
	}
}

// output collects a process's output and notifies waiters.
type output struct {
	mu      sync.Mutex
	text    bytes.Buffer
	changed chan struct{} // closed at the next write
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.changed != nil {
		close(o.changed)
		o.changed = nil
	}
	return o.text.Write(p)
}

func (o *output) snapshot() (string, <-chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.changed == nil {
		o.changed = make(chan struct{})
	}
	return o.text.String(), o.changed
}
