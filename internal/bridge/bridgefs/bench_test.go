package bridgefs_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
)

// benchContent fills the shared folder. Each mount has its own repository, because git writes to it.
// core.checkStat keeps git from hashing every file again because its owner or inode number differs.
const benchContent = `head -c 32M /dev/urandom >large
	mkdir parallel small repo; for i in $(seq 16); do head -c 24M /dev/urandom >parallel/$i; done
	for i in $(seq 100); do head -c 3000 /dev/urandom >small/$i; done
	for d in $(seq 20); do mkdir repo/$d; for i in $(seq 50); do echo $i >repo/$d/$i; done; done
	tar cf "$ARCHIVE" -C repo 1 2 3 4 5 6; touch -d '1 minute ago' repo/*/*
	cd repo; git init -q; git config core.checkStat minimal; git add .; git commit -qm all; cd ..
	for side in notified polled sshfs; do cp -a repo repo-$side; git -C repo-$side status >/dev/null; done`

const (
	benchRTT           = 40 * time.Millisecond
	benchRate          = 100_000_000 / 8 // bytes per second
	benchParallelBytes = 16 * 24 << 20
)

// benchJobs run once on each mount, in this order.
var benchJobs = []struct{ name, command string }{
	{"read", "cat large >/dev/null"},
	{"read-parallel", `test "$(for f in parallel/*; do cat $f & done | wc -c)" = ` + strconv.Itoa(benchParallelBytes)},
	{"write", "head -c 32M /dev/zero >new-$SIDE"},
	{"read-small", "tar cf - small | wc -c"},
	{"status", "git -C repo-$SIDE status --short"},
	{"status-again", "git -C repo-$SIDE status --short"},
	{"untar", `mkdir untar-$SIDE; tar xf "$ARCHIVE" -C untar-$SIDE`},
}

// BenchmarkBridge measures this filesystem with and without a watcher, and sshfs if that and sshd are
// installed, on the same link. For parallel reads it also reports the share of the link that the data
// fills, and the bytes on the link for each byte of data.
func BenchmarkBridge(b *testing.B) {
	laptop := b.TempDir()
	b.Setenv("ARCHIVE", filepath.Join(b.TempDir(), "files.tar"))
	shell(b, laptop, "SIDE=", benchContent)
	type side struct {
		name, dir string
		link      *bridgetest.Proxy
	}
	notified, polled := startIn(b, laptop, benchRTT, manyCachedFiles), startIn(b, laptop, benchRTT, manyCachedFiles, polling)
	sides := []side{{"notified", notified.mount, notified.far}, {"polled", polled.mount, polled.far}}
	if dir, link := sshfs(b, laptop, benchRTT); dir != "" {
		sides = append(sides, side{"sshfs", dir, link})
	}
	for _, s := range sides {
		s.link.Throttle(benchRate)
		for _, job := range benchJobs {
			b.Run(s.name+"/"+job.name, func(b *testing.B) {
				before := s.link.Bytes()
				seconds := shell(b, s.dir, "SIDE="+s.name, job.command).Seconds()
				b.ReportMetric(seconds, "s")
				if job.name == "read-parallel" {
					b.ReportMetric(benchParallelBytes/seconds/benchRate, "of-link")
					b.ReportMetric(float64(s.link.Bytes()-before)/benchParallelBytes, "sent/data")
				}
			})
		}
	}
}

// shell runs a script in a directory, and returns its duration.
func shell(b *testing.B, dir, variable, script string) time.Duration {
	b.Helper()
	ctx, cancel := context.WithTimeout(b.Context(), 5*time.Minute)
	defer cancel()
	cmd := shellIn(ctx, dir, script)
	cmd.Env = append(shellEnv(), variable)
	begun := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%s: %v\n%s", script, err, out)
	}
	return time.Since(begun)
}

// sshfs mounts a folder over an sshd of its own, "" where one of them is not installed.
func sshfs(b *testing.B, folder string, distance time.Duration) (mount string, link *bridgetest.Proxy) {
	b.Helper()
	program, err := exec.LookPath("sshfs")
	server, err2 := exec.LookPath("/usr/sbin/sshd")
	if err != nil || err2 != nil {
		b.Log("without sshfs and sshd there is nothing to compare with")
		return "", nil
	}
	dir := b.TempDir()
	shell(b, dir, "", `mkdir -p /run/sshd mnt; for k in host user; do ssh-keygen -q -t ed25519 -N '' -f $k; done`)
	address := "127.0.0.1:" + ports.Reserve(b)
	config := fmt.Sprintf("ListenAddress %[2]s\nHostKey %[1]s/host\nAuthorizedKeysFile %[1]s/user.pub\nStrictModes no\nSubsystem sftp internal-sftp\nUsePAM no\nPidFile none\n", dir, address)
	if err := os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600); err != nil {
		b.Fatal(err)
	}
	d := exec.Command(server, "-D", "-f", filepath.Join(dir, "config"))
	if err := d.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = d.Process.Kill(); _ = d.Wait() })
	link = bridgetest.NewProxy(b, address, distance/2)
	_, port, _ := strings.Cut(link.Address(), ":")
	at := filepath.Join(dir, "mnt")
	await.NoError(b, "sshd listens, and sshfs mounts", func() error {
		options := "StrictHostKeyChecking=no,UserKnownHostsFile=/dev/null,IdentityFile=" + dir + "/user"
		if out, err := exec.Command(program, "-p", port, "-o", options, "root@127.0.0.1:"+folder, at).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	b.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_DETACH) })
	return at, link
}
