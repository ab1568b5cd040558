package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/demo"
	"github.com/datalayer/node-mounts/test/await"
)

// mainEnv makes the test binary the program.
const mainEnv = "NODE_MOUNTS_TEST_MAIN"

func TestMain(m *testing.M) {
	demo.Main()
	if os.Getenv(mainEnv) != "" {
		main()
	}
	os.Exit(m.Run())
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// process is a run of the demo. Its temporary folders are in temp.
type process struct {
	*exec.Cmd
	temp string
	errs bytes.Buffer
}

func newProcess(t *testing.T, args ...string) *process {
	t.Helper()
	p := &process{temp: t.TempDir()}
	p.Cmd = &exec.Cmd{Path: "/proc/self/exe", Args: append([]string{"demo"}, args...)}
	p.Env = append(os.Environ(), mainEnv+"=1", "TMPDIR="+p.temp)
	p.Stderr = &p.errs
	return p
}

// left are the folders that the program has in temp.
func (p *process) left(t *testing.T) []string {
	t.Helper()
	left, err := filepath.Glob(filepath.Join(p.temp, "*"))
	must(t, err)
	return left
}

// mustEnd waits for the program, and holds its end against what is wanted.
func (p *process) mustEnd(t *testing.T, status int, errs string) {
	t.Helper()
	var exit *exec.ExitError
	if err := p.Wait(); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	if got := p.ProcessState; got.ExitCode() != status || p.errs.String() != errs {
		t.Errorf("%v with %q, want %d with %q", got, p.errs.String(), status, errs)
	}
	if left := p.left(t); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

// startHalfway starts a demo whose output stops in its first step, because the
// pipe is full, and waits until it has made its node.
func startHalfway(t *testing.T, p *process) (output *os.File) {
	t.Helper()
	output, in, err := os.Pipe()
	must(t, err)
	t.Cleanup(func() { output.Close() })
	const page = 4096
	size, err := unix.FcntlInt(in.Fd(), unix.F_SETPIPE_SZ, page)
	must(t, err)
	const room = 400 // for the output before the first step
	_, err = in.Write(make([]byte, size-room))
	must(t, err)
	p.Stdout = in
	must(t, p.Start())
	t.Cleanup(func() { _ = p.Process.Kill() })
	in.Close()
	await.Until(t, "the demo has made its node", func() bool {
		if len(p.left(t)) > 0 {
			return true
		}
		var info unix.Siginfo
		err := unix.Waitid(unix.P_PID, p.Process.Pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
		if must(t, err); info.Signo != 0 {
			_ = p.Wait()
			t.Fatalf("%v: %s", p.ProcessState, p.errs.String())
		}
		return false
	})
	return output
}

func TestASignalStopsTheDemoAndNothingIsLeftBehind(t *testing.T) {
	// Under nohup the tests ignore a hangup, and the program would inherit that. A signal
	// that is caught here has its default again there.
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, syscall.SIGHUP)
	defer signal.Stop(caught)
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM} {
		t.Run(unix.SignalName(sig), func(t *testing.T) {
			p := newProcess(t)
			output := startHalfway(t, p)
			must(t, p.Process.Signal(sig))
			_, err := io.Copy(io.Discard, output)
			must(t, err)
			p.mustEnd(t, 1, "error: interrupted\n")
		})
	}
}

func TestAnIgnoredSIGHUPDoesNotStopTheDemo(t *testing.T) {
	p := newProcess(t)
	exe, err := os.Executable()
	must(t, err)
	p.Path, p.Args = "/bin/sh", []string{"sh", "-c", `trap "" HUP; exec "$0"`, exe}
	output := startHalfway(t, p)
	must(t, p.Process.Signal(syscall.SIGHUP))
	shown, err := io.ReadAll(output)
	must(t, err)
	p.mustEnd(t, 0, "")
	if !strings.HasSuffix(string(shown), "Nothing is left behind.\n") {
		t.Errorf("it ends with %q", shown)
	}
}

func TestAClosedPipeStopsTheDemoQuietlyAndNothingIsLeftBehind(t *testing.T) {
	p := newProcess(t)
	startHalfway(t, p).Close()
	p.mustEnd(t, 1, "")
	// The document is written at the end.
	p = newProcess(t, "-o", "json")
	output, in, err := os.Pipe()
	must(t, err)
	output.Close()
	p.Stdout = in
	must(t, p.Start())
	in.Close()
	p.mustEnd(t, 1, "")
}

func TestAFailedWriteOfTheOutputIsAnError(t *testing.T) {
	for _, form := range []string{"text", "json"} {
		full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
		must(t, err)
		p := newProcess(t, "-o", form)
		p.Stdout = full
		must(t, p.Start())
		full.Close()
		p.mustEnd(t, 1, "error: write the demo's output: write /dev/stdout: no space left on device\n")
	}
}

func TestAStartupFailureIsReportedOnce(t *testing.T) {
	p := newProcess(t)
	p.Env = append(p.Env, "TMPDIR=/nowhere")
	must(t, p.Start())
	p.mustEnd(t, 1, "error: creating a node: stat /nowhere: no such file or directory\n")

	// Built under a strict umask, only root could run it.
	must(t, os.Chmod("/proc/self/exe", 0o755))
	p = newProcess(t)
	cache := t.TempDir() // a library of the tests makes a folder there
	must(t, errors.Join(os.Chmod(filepath.Dir(cache), 0o755), os.Chmod(cache, 0o777)))
	p.Env = append(p.Env, "XDG_CACHE_HOME="+cache)
	p.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	must(t, p.Start())
	p.mustEnd(t, 1, "error: a mount namespace needs root's CAP_SYS_ADMIN: unshare: operation not permitted\n"+
		"hint: run it as root, in a container with --privileged\n")
}

// A fake id simulates a user who is not root, and a fake compiler detects being run.
func TestMakeDemoChecksForRootBeforeItCompiles(t *testing.T) {
	bin := t.TempDir()
	must(t, os.WriteFile(filepath.Join(bin, "id"), []byte("#!/bin/sh\necho 1000\n"), 0o755))
	must(t, os.WriteFile(filepath.Join(bin, "go"), []byte("#!/bin/sh\necho compiled\n"), 0o755))
	cmd := exec.CommandContext(t.Context(), "make", "-C", "../../../..", "demo")
	cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "needs root") || strings.Contains(string(out), "compil") {
		t.Errorf("%v: %s", err, out)
	}
}

func TestTheJSONReportShowsThatAllChecksPassed(t *testing.T) {
	p := newProcess(t, "-o", "json")
	var out bytes.Buffer
	p.Stdout = &out
	must(t, p.Start())
	p.mustEnd(t, 0, "")
	var report demo.Report
	if err := json.Unmarshal(out.Bytes(), &report); err != nil || !report.OK || len(report.Steps) == 0 {
		t.Errorf("%v: %s", err, out.String())
	}
	for _, step := range report.Steps {
		if step.Skipped != "" || len(step.Checks) == 0 {
			t.Errorf("a step has checked nothing: %+v", step)
		}
	}
}

func TestWithoutMkfsTheDemoSkipsTheWritableCopiesAndNamesTheRemedy(t *testing.T) {
	p := newProcess(t)
	exe, err := os.Executable()
	must(t, err)
	p.Path, p.Args = "/bin/sh", []string{"sh", "-c", `mount -t tmpfs empty /sbin/ && exec "$0"`, exe}
	p.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS} // os/exec also makes all mounts private
	var out strings.Builder
	p.Stdout = &out
	must(t, p.Start())
	p.mustEnd(t, 0, "")
	if !regexp.MustCompile(`skipped: .*install e2fsprogs`).MatchString(out.String()) {
		t.Errorf("the output is %s", out.String())
	}
}
