package buckets

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
	"github.com/datalayer/node-mounts/test/textlog"
)

const hour = time.Hour

// sessionLength is how long the sessions of these tests last.
const sessionLength = 8 * time.Second

//soak:also filesystems
func TestAnOpenFileStaysReadableAcrossSessionExpiry(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	content := bytes.Repeat([]byte("0123456789abcdef"), 64<<10) // 1 MiB
	w.s3.Put(bucketName, "large", content)
	const unread = 4000 // objects that the containers' reader takes, and as many for the load
	for i := range 2 * unread {
		w.s3.Put(bucketName, "unread/"+itoa(i), []byte("unread"))
	}
	ends := soak.Size(5, 20)
	const each = 2 << 20 // is read by one session, and no other
	w.s3.Put(bucketName, "long", bytes.Repeat(content, (ends+1)*each/len(content)))
	p, c := w.grantedForAWhile("pod", bucketName, grant.ReadOnly)
	held, err := c.Hold(in + "data/large")
	must(t, err)
	long, err := os.Open(fmt.Sprintf("/proc/%d/root%sdata/long", c.PID(), in))
	must(t, err)
	defer long.Close()
	pid, mounts := w.supervisor.PID(p.UID+"/data"), w.mountIDs(p)

	w.renewing(p) // in the background, so that a slow read does not let the session expire
	began, ended := time.Now(), 0
	load := w.readers(c, func(i int) string { return "unread/" + itoa(unread+i%unread) })
	reads := 0
	for ended < ends {
		got, err := c.HeldRead(held)
		if err != nil || !bytes.HasPrefix(content, got) || len(got) == 0 {
			t.Fatalf("read %d: %d bytes, %v", reads, len(got), err)
		}
		// What is in no cache.
		if got, err := c.ReadFile(in + "data/unread/" + itoa(reads%unread)); err != nil || string(got) != "unread" {
			t.Fatalf("read %d of another object: %q, %v", reads, got, err)
		}
		if time.Since(began) > time.Duration(ended+1)*sessionLength {
			asked := w.s3.Stats()["get"]
			got := make([]byte, 4<<10)
			if _, err := long.ReadAt(got, int64(ended+1)*each); err != nil || !bytes.HasPrefix(content, got) {
				t.Fatalf("after %d sessions: %.20q, %v", ended+1, got, err)
			}
			if w.s3.Stats()["get"] == asked {
				t.Error("what was read came from no server")
			}
			ended++
		}
		reads++
	}
	reads += load()
	if got := w.supervisor.PID(p.UID + "/data"); got != pid || w.mountIDs(p) != mounts {
		t.Errorf("it was remounted: pid %d, was %d; mounts %s, were %s", got, pid, w.mountIDs(p), mounts)
	}
	t.Logf("%d reads over %d sessions", reads, ends)
}

// readers reads objects, whose content is "unread", through the container's mount until
// end is called, which fails the test where a read failed and returns how many there were.
func (w *world) readers(c *simnode.Container, object func(int) string) (end func() int) {
	w.t.Helper()
	ctx, stop := context.WithCancel(w.t.Context())
	w.t.Cleanup(stop)
	dir := fmt.Sprintf("/proc/%d/root%sdata", c.PID(), in)
	var reads atomic.Int64
	var group errgroup.Group
	for range 3 {
		group.Go(func() error {
			for ctx.Err() == nil {
				name := filepath.Join(dir, object(int(reads.Add(1))))
				got, err := os.ReadFile(name)
				if err == nil && string(got) != "unread" {
					err = fmt.Errorf("it has %q", got)
				}
				if err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
			}
			return nil
		})
	}
	return func() int {
		w.t.Helper()
		stop()
		if err := group.Wait(); err != nil {
			w.t.Errorf("under load: %v", err)
		}
		return int(reads.Load())
	}
}

func TestASessionThatIsNotRefreshedIsAnErrorAndNoHang(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.s3.Put(bucketName, "a.txt", []byte("a"))
	events := &eventLog{}
	w.Events = events
	w.restart()
	p, c := w.grantedForAWhile("pod", bucketName, grant.ReadWrite)
	st := p.AwaitStatus(failedWith("MOUNT_DEAD"))
	if text := events.String(); !strings.Contains(text, agent.ReasonDegraded) || !strings.Contains(text, "expired") {
		t.Errorf("the events are %s", text)
	}
	if !strings.Contains(st.Messages["data"], "expired") || st.State != grant.StateDegraded {
		t.Errorf("the status is %+v", st)
	}
	var hasReturned atomic.Bool
	var readErr error
	go func() { _, readErr = c.ReadFile(in + "data/a.txt"); hasReturned.Store(true) }()
	await.Until(t, "a read has returned without a new session", hasReturned.Load)
	if readErr == nil {
		t.Error("the read succeeded")
	}
	w.secrets.Put(p, "session", w.s3.Session(hour).Data())
	p.AwaitStatus(isReady)
	await.Until(w.t, "it is read again", func() bool {
		got, err := c.ReadFile(in + "data/a.txt")
		return err == nil && string(got) == "a"
	})
}

func TestADeletedSecretIsReportedAndARotatedOneIsUsed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.s3.Put(bucketName, "a.txt", []byte("a"))
	p, c := w.granted("pod", bucketName, grant.ReadOnly, w.s3.Session(20*time.Second))
	w.secrets.Delete(p, "session")
	st := p.AwaitStatus(failedWith("MOUNT_DEAD"))
	if !strings.Contains(st.Messages["data"], "does not exist") {
		t.Errorf("deleted: %+v", st)
	}
	w.secrets.Set(p, "session", secret.Object{
		Owners: []secret.OwnerReference{{APIVersion: "v1", Kind: "Pod", UID: "another"}}, Data: secret.NewData(w.s3.Key().Data()),
	})
	st = p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["data"], "does not belong") })
	if st.State != grant.StateDegraded {
		t.Errorf("re-owned: %+v", st)
	}
	w.secrets.Put(p, "session", w.s3.Key().Data())
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a" {
		t.Errorf("rotated: %q, %v", got, err)
	}
}

// eventLog records the Events of a node as text.
type eventLog struct{ textlog.Log }

// Event implements agent.Events.
func (e *eventLog) Event(_ plan.Pod, _ bool, reason, message string) {
	fmt.Fprintln(&e.Log, reason, message)
}

// mountIDs returns the IDs of the mounts at the Pod's target.
func (w *world) mountIDs(p *agenttest.Pod) string {
	w.t.Helper()
	ms, err := new(mnt.Kernel).List()
	must(w.t, err)
	var ids []string
	for _, m := range ms {
		if m.Point == filepath.Join(w.Root, "pods", p.UID, "data") {
			ids = append(ids, itoa(m.ID))
		}
	}
	return strings.Join(ids, " ")
}
