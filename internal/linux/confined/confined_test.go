package confined

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) {
	if os.Args[0] == Argv0 {
		// A heap that is collected at any moment: what nothing refers to is gone.
		go func() {
			for {
				runtime.GC()
			}
		}()
	}
	if code, ours := Main(os.Args); ours {
		os.Exit(code)
	}
	os.Exit(m.Run())
}

// run runs a shell's script confined and returns what it prints.
func run(t *testing.T, s Spec, script string, files ...*os.File) string {
	t.Helper()
	var out strings.Builder
	cmd := &exec.Cmd{
		Path: "/bin/sh", Args: []string{"sh", "-c", script}, Env: []string{"PATH=/usr/bin:/bin", "OWN=\xff"}, Dir: "/usr",
		Stdout: &out, Stderr: &out, ExtraFiles: files,
	}
	wait, err := Start(t.Context(), cmd, s)
	if err != nil {
		t.Fatal(err)
	}
	if err := wait(); err != nil {
		t.Errorf("%v: %s", err, out.String())
	}
	return out.String()
}

func TestAConfinedProcessInheritsNothingFromItsParent(t *testing.T) {
	t.Setenv("PARENTS_OWN", "canary")
	leak, err := unix.Open(os.DevNull, unix.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(leak)
	given, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer given.Close()
	for name, fence := range map[string]*Isolation{"without a fence": nil, "with a fence": {}} {
		t.Run(name, func(t *testing.T) {
			out := run(t, Spec{UID: 2000, GID: 3000, Limits: map[int]uint64{unix.RLIMIT_NOFILE: 77}, Isolation: fence}, `
				cat /proc/self/status; env; pwd; umask; ulimit -n; cat /proc/self/oom_score_adj
				for n in $(seq 0 50); do [ -e /proc/$$/fd/$n ] && echo open $n; done
				echo processes: /proc/[0-9]*`, given)
			for _, line := range []string{
				"Uid:\t2000\t2000\t2000\t2000", "Gid:\t3000\t3000\t3000\t3000", "Groups:\t ", "NoNewPrivs:\t1",
				"CapInh:\t0000000000000000", "CapPrm:\t0000000000000000", "CapEff:\t0000000000000000", "CapBnd:\t0000000000000000", "CapAmb:\t0000000000000000",
				"OWN=\xff", "/usr", "0022", "77", "1000", "open 3",
			} {
				if !slices.Contains(strings.Split(out, "\n"), line) {
					t.Errorf("not %q:\n%s", line, out)
				}
			}
			if strings.Contains(out, "canary") || strings.Count(out, "open ") != 4 {
				t.Errorf("it has something of its parent:\n%s", out)
			}
			if alone := strings.Contains(out, "processes: /proc/1\n"); alone != (fence != nil) {
				t.Errorf("it sees:\n%s", out)
			}
		})
	}
}

func TestStartRefusesToRunAsRoot(t *testing.T) {
	for _, s := range []Spec{{UID: 0, GID: 1}, {UID: 1, GID: 0}, {UID: -1, GID: 1}} {
		if _, err := Start(t.Context(), &exec.Cmd{Path: "/bin/true"}, s); err == nil || !strings.Contains(err.Error(), "root") {
			t.Errorf("%+v: %v", s, err)
		}
	}
}

func TestStartReportsWhyExecFailed(t *testing.T) {
	for path, childErr := range map[string]string{"/nowhere": "no such file", "/etc/passwd": "no permission to execute"} {
		if _, err := Start(t.Context(), &exec.Cmd{Path: path, Dir: "/"}, Spec{UID: 1, GID: 1}); err == nil || !strings.Contains(err.Error(), childErr) {
			t.Errorf("%s: %v", path, err)
		}
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	why := errors.New("it is too late")
	cancel(why)
	if _, err := Start(ctx, &exec.Cmd{Path: "/bin/true", Dir: "/"}, Spec{UID: 1, GID: 1}); !errors.Is(err, why) {
		t.Errorf("after the end of its time: %v", err)
	}
}

func TestTheHelperDetectsThatItsParentHasExited(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer func() { _ = unix.Prctl(unix.PR_SET_PDEATHSIG, 0, 0, 0, 0) }()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	if err := setParentDeathSignal(read); err != nil {
		t.Errorf("while it is there: %v", err)
	}
	write.Close()
	if err := setParentDeathSignal(read); err == nil {
		t.Error("no error, although the parent has exited")
	}
}
