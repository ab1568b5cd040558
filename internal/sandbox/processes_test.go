package sandbox_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/thread"
	"github.com/datalayer/node-mounts/test/await"
)

// runHolder is a program that uses a directory in a way that a shell cannot. It closes its output once it does.
func runHolder(how, dir string) error {
	return thread.RunDisposable(func() (err error) {
		switch how {
		case "thread":
			err = errors.Join(unix.Unshare(unix.CLONE_FS), unix.Chdir(dir))
		case "mapping":
			fd, openErr := unix.Open(dir+"/file", unix.O_RDONLY|unix.O_CREAT, 0o644)
			_, err = unix.Mmap(fd, 0, 1, unix.PROT_READ, unix.MAP_SHARED)
			err = errors.Join(openErr, err, unix.Close(fd))
		case "sandboxd":
			err = actAsEndingSandboxd(dir)
		}
		if err := errors.Join(err, os.Stdout.Close()); err != nil {
			return err
		}
		for { // until it is killed
			_ = unix.Pause()
		}
	})
}

// actAsEndingSandboxd sends SIGTERM to the launcher, which it never exits on. With a path, it first completes an upload.
func actAsEndingSandboxd(upload string) error {
	signal.Ignore(unix.SIGTERM)
	file, _ := os.Create(upload) // there is none for ""
	defer file.Close()
	if err := errors.Join(os.WriteFile("/proc/self/comm", []byte("sandboxd"), 0), unix.Kill(1, unix.SIGTERM)); err != nil {
		return err
	}
	if file != nil {
		await.SimulatedLatency(300 * time.Millisecond)
		fmt.Println("uploaded")
	}
	return nil
}

// startRuntime runs a script in place of sandboxd, in a PID namespace whose volume contains the mount "app". The script
// can call `run COMMAND [FLAG...]` and `pause [FLAG...]`, as the client would.
func startRuntime(t *testing.T, script string) process {
	t.Helper()
	volume, dir := volumeWith(t, statusfile.Status{Mounted: []string{"app"}}), t.TempDir()
	self, err := os.Executable()
	must(t, errors.Join(err, os.Symlink(self, dir+"/node-mounts-sandbox"), os.Symlink(self, dir+"/holder")))
	must(t, errors.Join(os.Mkdir(volume+"/app", 0o755), os.WriteFile(dir+"/token.sha256", []byte("digest"), 0o644)))
	must(t, os.WriteFile(dir+"/sandboxd", []byte(`#!/bin/sh -e
run() { script=$1; shift; NODE_MOUNTS_COMMAND=$script node-mounts-sandbox runtime run --workdir=app "$@"; }
pause() { node-mounts-sandbox runtime pause app "$@"; }
`+script), 0o755))
	start := fmt.Sprintf("node-mounts-sandbox runtime start --volume=%s --dir=%s --state-dir=%s -- sandboxd", volume, dir, t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "sh", "-c", "mount -t proc proc /proc && exec "+start)
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID, Unshareflags: unix.CLONE_NEWNS}
	output, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = cmd.Stdout
	must(t, cmd.Start())
	return process{cmd, t, bufio.NewReader(output)}
}

func TestAPauseEndsOnlyTheUsersOfItsMount(t *testing.T) {
	startRuntime(t, `
run 'mkdir ../app2; cd ..; trap "" TERM
	for use in "thread app" "mapping app" "mapping app2"; do (holder $use &) | cat; done
	cd app; sleep 1000 >/dev/null 2>&1 &'
pause --stop --grace=0 >report
pause >>report
grep -o -E '"(stopped|running|holder[^"]*)"|\{\}' report | xargs
until test "$(cat /proc/[0-9]*/comm 2>&- | grep -e node -e holder -e sleep)" = holder; do :; done # zombies too
`).exits(0, "stopped holder thread app holder mapping app {}\n")
}

func TestTheLauncherEndsSandboxdAsSoonAsThatHasNoWorkLeft(t *testing.T) {
	startRuntime(t, `exec holder sandboxd ""`).exits(0, "")
	startRuntime(t, `exec holder sandboxd upload`).exits(0, "uploaded\n")
	startRuntime(t, `(sleep 0.3; echo cleaned up) & exec holder sandboxd ""`).exits(0, "cleaned up\n")
}

func TestABackgroundProcessOutlivesItsCommandAndItsOutput(t *testing.T) {
	startRuntime(t, `
run 'mkfifo go done; (cat go; seq 100000 && seq 100000 >&2; echo status $? >done) & echo returned' 2>&1 | cat
run ': >go; cat done'
`).exits(0, "returned\nstatus 0\n")
}

func TestATruncatedOutputKeepsItsEndsAndFitsOneMessage(t *testing.T) {
	startRuntime(t, `
run 'seq 1000000; seq 1000000 >&2; exit 3' --truncate >out 2>err || echo status $?
test $(cat out err | wc -c) -lt 4190000
head -n1 out; tail -qn1 out err; cat out err | grep -c omitted
run 'seq 1000000' | wc -l
`).exits(0, "status 3\n1\n1000000\n1000000\n2\n1000000\n")
}
