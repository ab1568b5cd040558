package buckets

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

func itoa(n int) string { return strconv.Itoa(n) }

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return string(b)
}

func wants(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

func TestRestartingTheAgentDoesNotDisruptMounts(t *testing.T) {
	w := newWorld(t)
	content := bytes.Repeat([]byte("x"), 1<<20)
	w.s3.Put(bucketName, "a", content)
	for i := range 3 {
		w.s3.Put(bucketName, "n"+itoa(i), []byte("n"))
	}
	p, c := w.grantedForAWhile("pod", bucketName, grant.ReadWrite)
	held, err := c.Hold(in + "data/a")
	must(t, err)
	pid := w.supervisor.PID(p.UID + "/data")
	for i := range 3 {
		w.StopAgent()
		if got, err := c.HeldRead(held); err != nil || !bytes.Equal(got, content) {
			t.Fatalf("without an agent: %d bytes, %v", len(got), err)
		}
		must(t, c.WriteFile(in+"data/w"+itoa(i), []byte("w"), 0o644))
		end := w.renewing(p)
		w.restart()
		p.AwaitStatus(isReady)
		// The new agent serves the session of a process that it did not start.
		if got, err := c.ReadFile(in + "data/n" + itoa(i)); err != nil || string(got) != "n" {
			t.Fatalf("after %d restarts: %q, %v", i+1, got, err)
		}
		end()
	}
	if got := w.supervisor.PID(p.UID + "/data"); got != pid {
		t.Errorf("the process was replaced: %d, was %d", got, pid)
	}
}

//soak:also filesystems
func TestAProcessThatIsKilledIsReplacedWhileItsCachesAreWarm(t *testing.T) {
	w := newWorld(t)
	w.s3.Put(bucketName, "a.txt", []byte("a"))
	p, c := w.granted("pod", bucketName, grant.ReadWrite, w.s3.Key())
	mounts, point := w.mounts(c), filepath.Join(w.Root, "pods", p.UID, "data")
	for i := range soak.Size(10, 50) {
		_, err := c.ReadDir(in + "data")
		must(t, err)
		end := func() {}
		if mnttest.SupportsMountBeneath() {
			end = neverEmpty(t, point, c)
		}
		must(t, unix.Kill(w.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
		p.AwaitStatus(func(st *grant.Status) bool {
			if strings.Contains(st.Messages["data"], "remounting failed") { // which costs a backoff
				t.Fatalf("kill %d: %s", i, st.Messages["data"])
			}
			return agenttest.Remounted("data", i+1)(st)
		})
		if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a" {
			t.Fatalf("kill %d: %q, %v", i, got, err)
		}
		end()
		if got := w.mounts(c); got != mounts {
			t.Fatalf("kill %d: %d mounts, were %d", i, got, mounts)
		}
		if i == 0 {
			// Another container, between two kills.
			must(t, p.Ctr.Stop())
			c = p.Start(simnode.ContainerOptions{}).AsUser(userID, groupID)
			p.AwaitStatus(isReady)
			mounts = w.mounts(c)
		}
	}
}

// neverEmpty reads a non-empty directory in a loop, on the node and in a container, until end is
// called. Each read must return an error or the entries.
func neverEmpty(t *testing.T, point string, c *simnode.Container) (end func()) {
	t.Helper()
	stop := make(chan struct{})
	var group sync.WaitGroup
	for where, read := range map[string]func() (int, error){
		"on the node": func() (int, error) {
			entries, err := os.ReadDir(point)
			return len(entries), err
		},
		"in the container": func() (int, error) {
			names, err := c.ReadDir(in + "data")
			return len(names), err
		},
	} {
		group.Go(func() {
			for {
				if n, err := read(); err == nil && n == 0 {
					t.Errorf("%s: an empty directory", where)
					return
				}
				select {
				case <-stop:
					return
				default:
				}
			}
		})
	}
	end = sync.OnceFunc(func() {
		close(stop)
		group.Wait()
	})
	t.Cleanup(end)
	return end
}

// mounts is how many a container has.
func (w *world) mounts(c *simnode.Container) int {
	w.t.Helper()
	ms, err := c.Mounts()
	must(w.t, err)
	return len(ms)
}

func TestPendingWritesAreUploadedWhenThePodTerminates(t *testing.T) {
	w := newWorld(t)
	p, c := w.granted("pod", bucketName, grant.ReadWrite, w.s3.Key())
	content := bytes.Repeat([]byte("y"), 8<<20)
	must(t, c.WriteFile(in+"data/last", content, 0o644))
	must(t, p.Ctr.Stop())
	w.API.Delete(p.UID)
	p.Reconcile()
	await.Until(w.t, "the process has ended", func() bool { return len(w.supervisor.Children()) == 0 })
	if got, err := os.ReadFile(filepath.Join(w.s3.Dir, bucketName, "last")); err != nil || !bytes.Equal(got, content) {
		t.Errorf("the server has %d bytes, %v", len(got), err)
	}
	if left := w.RemainingMounts(); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

func TestRestartingTheSupervisorBreaksOnlyOpenHandles(t *testing.T) {
	w := newWorld(t)
	w.s3.Put(bucketName, "a.txt", []byte("a"))
	p, c := w.granted("pod", bucketName, grant.ReadWrite, w.s3.Key())
	held, err := c.Hold(in + "data/a.txt")
	must(t, err)
	w.supervisor.Kill()
	p.AwaitStatus(failedWith("MOUNT_DEAD"))
	w.supervisor.Start()
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a" {
		t.Errorf("%q, %v", got, err)
	}
	if _, err := c.HeldRead(held); err == nil {
		t.Error("an old handle reads on")
	}
}
