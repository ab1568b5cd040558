package lockfile

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// pathEnv makes the test binary a process that takes this file and is killed.
const pathEnv = "LOCKFILE_TEST_TAKE"

func TestMain(m *testing.M) {
	if path := os.Getenv(pathEnv); path != "" {
		f, err := Acquire(path)
		if err == nil {
			defer Release(f) // or it is garbage, and collected with its lock
		}
		fmt.Println(err)
		_, _ = os.Stdin.Read(make([]byte, 1))
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestOneProcessHoldsTheLockAtATime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), pathEnv+"="+path)
	out, err := cmd.StdoutPipe()
	must(t, err)
	_, err = cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	output, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || output != "<nil>\n" {
		t.Errorf("the child printed %q, %v", output, err)
	}
	if _, err := Acquire(path); !errors.Is(err, ErrLocked) {
		t.Errorf("while it runs: %v", err)
	}
	if pid := holderPID(path); pid != cmd.Process.Pid {
		t.Errorf("process %d holds it, want %d", pid, cmd.Process.Pid)
	}
	if isKilled(cmd.Process.Pid) {
		t.Error("it runs")
	}
	must(t, cmd.Process.Kill())
	f, err := Acquire(path) // it may take a moment to end
	must(t, err)
	_ = cmd.Wait() // it was killed
	if _, err := Acquire(path); !errors.Is(err, ErrLocked) {
		t.Errorf("while this process has it: %v", err)
	}
	Release(f)
	f, err = Acquire(path)
	must(t, err)
	Release(f)
}

// What a hanging call does to a process shows in test/system. Here the other process is
// one that runs, whose file is taken from it.
func TestAFileThatIsReplacedKeepsItsContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	old, err := Acquire(path)
	must(t, err)
	defer Release(old)
	_, err = old.WriteString("a word")
	must(t, err)
	f, err := replace(path)
	must(t, err)
	defer Release(f)
	if content, err := os.ReadFile(path); err != nil || string(content) != "a word" {
		t.Errorf("it has %q, %v", content, err)
	}
	if _, err := Acquire(path); !errors.Is(err, ErrLocked) {
		t.Errorf("the file in its place: %v", err)
	}
}

func TestIsExitingRecognizesExitedAndKilledThreads(t *testing.T) {
	const running = "Name:\tnode-mounts\nState:\tS (sleeping)\nSigPnd:\t0000000000000000\nShdPnd:\t0000000000004000\n"
	for status, want := range map[string]bool{
		running: false,
		"State:\tD (disk sleep)\nSigPnd:\t0000000000000100\nShdPnd:\t0000000000000000\n": true,
		"State:\tD (disk sleep)\nSigPnd:\t0000000000000000\nShdPnd:\t0000000000000100\n": true,
		"State:\tZ (zombie)\n": true,
		"":                     false,
		"SigPnd:\tnothing\n":   false,
	} {
		if got := isExiting(status); got != want {
			t.Errorf("%q: %t", status, got)
		}
	}
	own, err := os.ReadFile("/proc/self/status")
	if err != nil || isExiting(string(own)) {
		t.Errorf("this process ends (%v):\n%s", err, own)
	}
	if isKilled(-1) {
		t.Error("an invalid PID counts as killed")
	}
	dead := exec.Command("/proc/self/exe", "-test.run", "^$")
	must(t, dead.Start())
	for !isKilled(dead.Process.Pid) {
		continue // a zombie until it is waited for
	}
	must(t, dead.Wait())
}
