package bench

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// process is a program that serves Pods: the agent, or what it is compared with.
type process struct {
	b     *testing.B
	cmd   *exec.Cmd
	begun chan struct{} // closed when it logs that it has started
	done  chan struct{} // it has ended

	unpacks atomic.Int64 // unpacked layers, counted from its log

	mu   sync.Mutex
	last bytes.Buffer // its log
}

// build compiles a program as it is shipped: this binary, with everything that tests
// need in it, would be larger in memory and slower to start.
func build(b *testing.B, program string, flags ...string) string {
	b.Helper()
	path := filepath.Join(b.TempDir(), filepath.Base(program))
	args := slices.Concat([]string{"build", "-o", path}, flags, []string{"github.com/datalayer/node-mounts/" + program})
	out, err := exec.Command("go", args...).CombinedOutput()
	if err != nil {
		b.Fatalf("building %s: %v\n%s", program, err, out)
	}
	return path
}

// agentStarted is in the log of an agent that serves Pods.
const agentStarted = "watching the node's pods"

// startAgent starts the agent of a node. Its cap of mounts is raised: the
// benchmark has other mounts and Pods beside those it measures.
func startAgent(b *testing.B, path string, n *simnode.Node, config string, more ...agenttest.Configure) *process {
	b.Helper()
	args := agenttest.Flags(b, n, nodeName, namespace, config, append(more, func(c *agentconfig.Config) { c.Agent.MaxMountsPerNode = 4096 })...)
	return startProcess(b, exec.Command(path, args...), agentStarted)
}

// startBare starts the responder that mounts nothing.
func startBare(b *testing.B, config string) *process {
	b.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleEnv+"="+config)
	return startProcess(b, cmd, watching)
}

// startProcess starts cmd and waits until it prints begun on standard error.
func startProcess(b *testing.B, cmd *exec.Cmd, begun string) *process {
	b.Helper()
	p := &process{b: b, cmd: cmd, begun: make(chan struct{}), done: make(chan struct{})}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go p.run(begun, started)
	must(b, <-started)
	b.Cleanup(p.end)
	select {
	case <-p.begun:
	case <-p.done:
		b.Fatalf("%s ended:\n%s", cmd.Path, p.output())
	case <-time.After(timeout):
		b.Fatalf("%s did not start:\n%s", cmd.Path, p.output())
	}
	return p
}

// logHeld limits the bytes kept of a process's log. The beginning is kept, because it is more useful than the end.
const logHeld = 64 << 10

// run starts the process and follows it to its end. It keeps its thread: the death
// signal of a child is that of the thread which started it.
func (p *process) run(begun string, started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	pipe, err := p.cmd.StderrPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	started <- err
	if err != nil {
		return
	}
	defer close(p.done)
	waiting := true
	lines := bufio.NewScanner(pipe)
	for lines.Scan() {
		if waiting && strings.Contains(lines.Text(), begun) {
			waiting = false
			close(p.begun)
		}
		if strings.Contains(lines.Text(), `"msg":"unpacking a layer"`) {
			p.unpacks.Add(1)
		}
		// The agent logs every grant; only what went wrong is worth keeping.
		if strings.Contains(lines.Text(), `"level":"INFO"`) {
			continue
		}
		p.mu.Lock()
		if p.last.Len() < logHeld {
			p.last.WriteString(lines.Text() + "\n")
		}
		p.mu.Unlock()
	}
	_ = p.cmd.Wait() // how it ended is of no interest: end kills it
}

func (p *process) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last.String()
}

// end kills it. What it mounted stays.
func (p *process) end() {
	_ = p.cmd.Process.Kill() // it may have been ended before
	<-p.done
	if text := p.output(); p.b.Failed() && text != "" {
		p.b.Logf("output of %s:\n%s", p.cmd.Path, text)
	}
}

// memory is what the process has in memory, in bytes: now, and at most so far.
func (p *process) memory() (now, peak int64) {
	p.b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	must(p.b, err)
	value := func(name string) int64 {
		_, after, ok := strings.Cut(string(text), "\n"+name+":")
		number, _, kb := strings.Cut(strings.TrimLeft(after, " \t"), " kB")
		n, err := strconv.ParseInt(number, 10, 64)
		if !ok || !kb || err != nil {
			p.b.Fatalf("no %s in:\n%s", name, text)
		}
		return n << 10
	}
	return value("VmRSS"), value("VmHWM")
}

// cpu is the processor time that the process has used, to 10 ms.
func (p *process) cpu() time.Duration {
	p.b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.cmd.Process.Pid))
	must(p.b, err)
	// Fields 14 and 15 of proc_pid_stat(5), counted behind the name. The unit is
	// USER_HZ, which is 100 on every architecture that Go runs Linux on.
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	var ticks int64
	for _, f := range fields[11:13] {
		n, err := strconv.ParseInt(f, 10, 64)
		must(p.b, err)
		ticks += n
	}
	return time.Duration(ticks) * 10 * time.Millisecond
}

// kill ends it as a crash does.
func (p *process) kill() {
	p.b.Helper()
	must(p.b, p.cmd.Process.Signal(syscall.SIGKILL))
	<-p.done
}
