package bridgefs_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
)

// what a folder has that is measured, and what is done with it. SIDE is another one for each
// program: git writes down what it has seen.
const content = `head -c 32M /dev/urandom >large
	mkdir many small
	for d in $(seq 20); do mkdir many/$d; for i in $(seq 50); do echo $i >many/$d/$i; done; done
	for i in $(seq 100); do head -c 3000 /dev/urandom >small/$i; done
	mkdir repo1; cp -r small repo1/a; git -C repo1 init -q; git -C repo1 add .
	git -C repo1 -c user.name=a -c user.email=a@example.org commit -qm a; cp -r repo1 repo2`

var benchJobs = []struct{ name, command string }{
	{"read", "cat large >/dev/null"},
	{"write", "head -c 32M /dev/zero >new$SIDE"},
	{"find", "find many -size +100 | wc -l"},
	{"status", "git -c safe.directory='*' -C repo$SIDE status --short; git -c safe.directory='*' -C repo$SIDE status --short"},
	{"read-small", "tar cf - small | wc -c"},
	{"write-small", "mkdir n$SIDE; for i in $(seq 50); do echo $i >n$SIDE/$i; done; rm -r n$SIDE"},
}

// BenchmarkBridge measures this filesystem and sshfs, if that and sshd are installed, at two
// distances. They take turns, three each; numbers are the sums. speed/sshfs is how many times
// as fast this one is.
func BenchmarkBridge(b *testing.B) {
	for _, distance := range []time.Duration{0, 40 * time.Millisecond} {
		b.Run(fmt.Sprintf("%dms", distance.Milliseconds()), func(b *testing.B) {
			c := start(b, distance)
			shell(b, c.laptop, "", content)
			peer := sshfs(b, c.laptop, distance)
			for _, job := range benchJobs {
				b.Run(job.name, func(b *testing.B) { compare(b, c.mount, peer, job.command) })
			}
		})
	}
}

func compare(b *testing.B, mount, peer, command string) {
	var ours, theirs time.Duration
	for range 3 {
		ours += shell(b, mount, "SIDE=1", command)
		if peer != "" {
			theirs += shell(b, peer, "SIDE=2", command)
		}
	}
	b.ReportMetric(ours.Seconds(), "s")
	if peer != "" {
		b.ReportMetric(theirs.Seconds()/ours.Seconds(), "speed/sshfs")
	}
}

// shell says how long a script took in a folder.
func shell(b *testing.B, dir, variable, script string) time.Duration {
	b.Helper()
	ctx, cancel := context.WithTimeout(b.Context(), 2*time.Minute)
	defer cancel()
	cmd := shellIn(ctx, dir, script)
	cmd.Env = append(os.Environ(), variable)
	begun := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%s: %v\n%s", script, err, out)
	}
	return time.Since(begun)
}

// sshfs mounts a folder over an sshd of its own, "" where one of them is not installed.
func sshfs(b *testing.B, folder string, distance time.Duration) string {
	b.Helper()
	program, err := exec.LookPath("sshfs")
	server, err2 := exec.LookPath("/usr/sbin/sshd")
	if err != nil || err2 != nil {
		b.Log("without sshfs and sshd there is nothing to compare with")
		return ""
	}
	dir := b.TempDir()
	shell(b, dir, "", `mkdir -p /run/sshd mnt; for k in host user; do ssh-keygen -q -t ed25519 -N '' -f $k; done`)
	config := fmt.Sprintf("Port 22022\nListenAddress 127.0.0.1\nHostKey %[1]s/host\nAuthorizedKeysFile %[1]s/user.pub\nStrictModes no\nSubsystem sftp internal-sftp\nUsePAM no\nPidFile none\n", dir)
	if err := os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600); err != nil {
		b.Fatal(err)
	}
	d := exec.Command(server, "-D", "-f", filepath.Join(dir, "config"))
	if err := d.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = d.Process.Kill(); _ = d.Wait() })
	_, port, _ := strings.Cut(bridgetest.NewProxy(b, "127.0.0.1:22022", distance/2).Address(), ":")
	at := filepath.Join(dir, "mnt")
	var out []byte
	for range 50 {
		options := "StrictHostKeyChecking=no,UserKnownHostsFile=/dev/null,IdentityFile=" + dir + "/user"
		if out, err = exec.Command(program, "-p", port, "-o", options, "root@127.0.0.1:"+folder, at).CombinedOutput(); err == nil {
			b.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_DETACH) })
			return at
		}
		<-time.After(100 * time.Millisecond) // it does not listen yet
	}
	b.Fatalf("sshfs does not mount: %s", out)
	return ""
}
