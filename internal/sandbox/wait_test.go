package sandbox_test

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/savedtext"
)

// process is the program, running on the node with a volume.
type process struct {
	*exec.Cmd
	t      *testing.T
	output *bufio.Reader
}

func startProcess(t *testing.T, volume string, env []string, args ...string) process {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", append([]string{"--volume", volume}, args...)...)
	cmd.Args[0], cmd.Env, cmd.Dir = program, append(env, "PATH="+os.Getenv("PATH")), "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as sandboxd starts its commands
	output, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = cmd.Stdout
	must(t, cmd.Start())
	return process{cmd, t, bufio.NewReader(output)}
}

// logs reads lines until one is want.
func (p process) logs(want string) {
	p.t.Helper()
	for {
		line, err := p.output.ReadString('\n')
		if err != nil {
			p.t.Fatalf("it did not log %q: %v", want, err)
		}
		if line == want+"\n" {
			return
		}
	}
}

// exits checks the exit status, and that the remaining output contains text.
func (p process) exits(status int, text string) {
	p.t.Helper()
	if out, got := p.finish(); got != status || !strings.Contains(out, text) {
		p.t.Errorf("it exits with %d, want %d and %q:\n%s", got, status, text, out)
	}
}

// finish returns the remaining output and the exit status.
func (p process) finish() (string, int) {
	out, _ := io.ReadAll(p.output)
	_ = p.Wait() // the caller checks the status
	return string(out), p.ProcessState.ExitCode()
}

func TestWaitReturnsOnceTheAgentHasPreparedTheVolume(t *testing.T) {
	s := start(t, t.TempDir())
	wait := startProcess(t, s.VolumePath(), nil, "wait")
	wait.logs("waiting: the agent has not prepared " + s.VolumePath())
	s.N.API.Update(s.UID, func(p *plan.Pod) { p.Pooled = true })
	s.Reconcile()
	wait.exits(0, "")
}

func TestWaitReturnsOnlyOnceThePodHasItsReservation(t *testing.T) {
	s := start(t, t.TempDir())
	s.N.API.Update(s.UID, func(p *plan.Pod) { p.Pooled, p.Reserve = true, new("16Mi") })
	s.Reconcile()
	startProcess(t, s.VolumePath(), nil, "wait", "--timeout=1ms").exits(4, "disk space is not reserved: its containers must request")
	s.N.API.Update(s.UID, func(p *plan.Pod) { p.EphemeralStorage = 16 << 20 })
	s.Reconcile()
	startProcess(t, s.VolumePath(), nil, "wait").exits(0, "")
}

func TestWaitFailsWithTheAgentsCodeAlsoIfNothingIsMounted(t *testing.T) {
	s := start(t, t.TempDir())
	s.N.API.Update(s.UID, func(p *plan.Pod) { p.Pooled = true })
	s.Grant(grant.Mount{Kind: grant.KindSecret, Source: "keys", Target: "keys"})
	s.Reconcile()
	log := filepath.Join(t.TempDir(), "termination-log")
	must(t, os.WriteFile(log, nil, 0o600))
	startProcess(t, s.VolumePath(), nil, "wait", "keys", "--termination-log", log).exits(1, "keys: "+string(grant.CodeUnsupportedKind))
	if text, _ := os.ReadFile(log); !strings.Contains(string(text), string(grant.CodeUnsupportedKind)) {
		t.Errorf("the termination message is %q", text)
	}
}

func TestWaitInterpretsTheStatus(t *testing.T) {
	type codes = map[string]grant.Code
	for name, c := range map[string]struct {
		status statusfile.Status
		exit   int
		output string
	}{
		"mounted":                     {statusfile.Status{Mounted: []string{"a"}}, 0, ""},
		"another target has failed":   {statusfile.Status{Mounted: []string{"a"}, Failed: codes{"b": grant.CodeMountFailed}}, 0, ""},
		"further mounts are refused":  {statusfile.Status{Mounted: []string{"a"}, Failed: codes{"*": grant.CodeTooManyMounts}}, 0, ""},
		"its previous mount is held":  {statusfile.Status{Mounted: []string{"a"}, Failed: codes{"a": grant.CodeHeld}}, 0, ""},
		"never granted":               {statusfile.Status{Mounted: []string{"b"}}, 4, "timed out after 1ms: not mounted: a (mounted: b)"},
		"revoked":                     {statusfile.Status{Failed: codes{"a": grant.CodeHeld}}, 4, "not mounted: a"},
		"the agent waits for kubelet": {statusfile.Status{Failed: codes{"*": grant.CodeNotReady}}, 4, "not mounted: a"},
		"the set is refused":          {statusfile.Status{Failed: codes{"*": grant.CodeTooManyMounts}}, 1, string(grant.CodeTooManyMounts)},
		"not writable":                {statusfile.Status{Mounted: []string{"a"}, Failed: codes{"a": grant.CodeNotWritable}}, 1, string(grant.CodeNotWritable)},
		"a code of a newer agent":     {statusfile.Status{Failed: codes{"a": "NEW"}}, 1, "a: NEW"},
	} {
		t.Run(name, func(t *testing.T) {
			startProcess(t, volumeWith(t, c.status), nil, "wait", "a", "--timeout=1ms").exits(c.exit, c.output)
		})
	}
}

// gVisor keeps showing kubelet's tmpfs after the tree has been published on it.
func TestWaitFailsIfItCannotSeeThePublishedTree(t *testing.T) {
	volume := emptyVolume(t)
	wait := startProcess(t, volume, nil, "wait", "--timeout=0")
	must(t, os.WriteFile(filepath.Join(volume, statusfile.CoveredName), nil, 0o444))
	wait.exits(1, string(grant.CodeStartedEarly))
}

func TestWaitCopiesItself(t *testing.T) {
	dir := t.TempDir()
	for range 2 { // an init container may run again
		startProcess(t, volumeWith(t, statusfile.Status{}), nil, "wait", "--copy-to", dir).exits(0, "")
	}
	if out, err := (&exec.Cmd{Path: filepath.Join(dir, "node-mounts-sandbox"), Args: []string{program, "--version"}}).Output(); err != nil {
		t.Errorf("the copy fails with %v: %s", err, out)
	}
}

func TestExecStartsInTheMountedHomeWithTheKeysInItsEnvironment(t *testing.T) {
	s, secrets := start(t, t.TempDir()), &agenttest.Secrets{}
	s.N.Secrets, s.N.Policy.Credentials, s.N.Policy.EnabledKinds[grant.KindSecret] = &secret.Reader{Source: secrets}, true, true
	s.N.Restart()
	secrets.Put(s.Pod, "ada-keys", map[string][]byte{"API_KEY": []byte("two\nlines"), "EMPTY": nil, "SAVED": savedtext.PowerShell("key")})
	volume := s.VolumePath()
	env := []string{"HOME=" + volume + "/ada", "API_KEY=placeholder"}
	app := startProcess(t, volume, env, "exec", "--env-from=keys", "ada", "--", "sh", "-c", `echo "$$ $(pwd) $API_KEY [${EMPTY-unset}] [$SAVED]"; exit 7`)
	app.logs("waiting: the agent has not prepared " + volume)
	home := grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "ada"}
	s.Grant(home)
	s.Reconcile()
	app.logs("waiting: not mounted: keys (mounted: ada)")
	s.Grant(home, grant.Mount{Kind: grant.KindSecret, Source: "ada-keys", Target: "keys"})
	s.Reconcile()
	app.exits(7, strconv.Itoa(app.Process.Pid)+" "+volume+"/ada two\nlines [] [key]")

	startProcess(t, volume, env, "exec", "--chdir=/tmp", "ada", "--", "pwd").exits(0, "/tmp\n")
	startProcess(t, volume, env, "exec", "--env-from=ada", "--", "true").exits(1, "no Secret is mounted there")
	startProcess(t, volume, env, "exec", "--", "no-such-program").exits(1, "no-such-program")
	secrets.Put(s.Pod, "ada-keys", map[string][]byte{"key.der": {1, 0, 1}})
	must(t, s.N.Agent.Resync(t.Context()))
	startProcess(t, volume, env, "exec", "--env-from=keys", "--", "true").exits(1, "the value of key.der is binary")
}

func TestExecStartsOnItsWholeRequestOrNotAtAll(t *testing.T) {
	s := start(t, t.TempDir())
	volume := s.VolumePath()
	home := grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "home", Request: "ada"}
	data := grant.Mount{Source: "typo", Target: "data", Request: "ada"}
	optional := grant.Mount{Source: "typo", Target: "optional", Request: "other"}
	app := startProcess(t, volume, nil, "exec", "home", "--", "ls", volume)
	const waiting = "waiting: home was requested together with "
	incomplete := home
	incomplete.Missing = "keys"
	s.Grant(incomplete)
	s.Reconcile()
	app.logs(waiting + "keys, which is pending, or was not granted")

	s.Grant(home, data, optional)
	s.Reconcile()
	app.logs(waiting + "data, which reports " + string(grant.CodeMountFailed))
	s.Annotate(new("{"))
	s.Reconcile()
	startProcess(t, volume, nil, "wait", "home", "--timeout=1ms").exits(4, "together with data")
	s.Annotate(new(`[{"kind":"files","source":"home/users/ada","target":"home"},{"target":"../invalid"}]`))
	s.Reconcile()
	app.logs(waiting + "#1, which reports " + string(grant.CodeInvalidTarget))

	data.Source = home.Source
	s.Grant(home, data, optional)
	s.Reconcile()
	app.exits(0, "data\nhome\n")
}

// As the first process of a container, it has no default action for signals.
func TestExecStopsWaitingAtASignal(t *testing.T) {
	app := startProcess(t, volumeWith(t, statusfile.Status{}), nil, "exec", "a", "--", "true")
	app.logs("waiting: not mounted: a")
	must(t, app.Process.Signal(syscall.SIGTERM))
	app.exits(1, "interrupted")
}

func TestInvalidCommandLinesAreUsageErrors(t *testing.T) {
	volume := volumeWith(t, statusfile.Status{})
	for args, want := range map[string]string{
		"":                   "a command is required",
		"dance":              "unexpected argument",
		"wait /home/jovyan":  "jovyan, not /home/jovyan",
		"wait --timeout=-1s": "negative",
		"exec a":             "a command is required after --",
		"exec a --":          "a command is required after --",
		"link":               "$HOME is not set",
	} {
		startProcess(t, volume, nil, strings.Fields(args)...).exits(2, want)
	}
}
