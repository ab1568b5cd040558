package buckets

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/test/await"
)

func TestACacheGoesToTheNextDaemonOfItsMountAndIsRemovedWithTheMount(t *testing.T) {
	w := newWorld(t)
	key := w.s3.Key()
	p, _ := w.granted("pod", bucketName, grant.ReadWrite, key)
	use := p.UID + "/data"
	cache := w.setting(use, "cmdline", "--cache-dir")
	must(t, os.WriteFile(filepath.Join(cache, "marker"), nil, 0o644))
	kill := func() { must(t, unix.Kill(w.supervisor.PID(use), unix.SIGKILL)) }
	inherited := func(when string) {
		t.Helper()
		p.AwaitStatus(isReady)
		if _, err := os.Stat(filepath.Join(w.setting(use, "cmdline", "--cache-dir"), "marker")); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
	}

	wrong := key
	wrong.SecretAccessKey = "wrong"
	w.secrets.Put(p, "session", wrong.Data())
	kill()
	p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["data"], "remounting failed") })
	w.secrets.Put(p, "session", key.Data())
	w.restart() // ends the backoff
	inherited("after a daemon that failed to start, and a restart of the agent")

	kill()
	p.AwaitStatus(agenttest.Remounted("data", 2))
	inherited("after kill -9")

	w.API.TakeQueued(p.UID)
	kill()
	await.Until(w.t, "the exit is noticed", func() bool { return w.API.TakeQueued(p.UID) })
	p.Grant(bucketGrant(bucketName+"/other", grant.ReadWrite))
	p.AwaitStatus(isReady)
	other := w.setting(use, "cmdline", "--cache-dir")
	if other == cache {
		t.Error("another source at the same target has the same cache")
	}
	p.Grant()
	p.AwaitStatus(isReady)
	await.Within(20*time.Second).Until(w.t, "the caches are removed", func() bool {
		_, first := os.Stat(cache)
		_, second := os.Stat(other)
		return errors.Is(first, os.ErrNotExist) && errors.Is(second, os.ErrNotExist)
	})
}

func TestTheMultipartUploadOfAKilledDaemonIsAborted(t *testing.T) {
	w := newWorld(t)
	const cacheSize = 64 << 20 // the smallest that the agent accepts
	w.set = func(s *bucket.Settings) { s.CacheSize = cacheSize }
	w.restart()
	p, _ := w.granted("pod", bucketName, grant.ReadWrite, w.s3.Key())
	uploads := func() int {
		found, err := filepath.Glob(filepath.Join(w.s3.Dir, bucketName, ".sgwtmp/multipart/*/*"))
		must(t, err)
		return len(found)
	}
	f, err := os.Create(filepath.Join(w.Root, "pods", p.UID, "data", "checkpoint"))
	must(t, err)
	defer f.Close()
	_, err = f.Write(make([]byte, cacheSize+cacheSize/2))
	must(t, err)
	if n := uploads(); n != 1 {
		t.Fatalf("the server has %d open uploads", n)
	}
	must(t, unix.Kill(w.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
	p.AwaitStatus(agenttest.Remounted("data", 1))
	await.Until(w.t, "the upload is aborted", func() bool { return uploads() == 0 })
}
