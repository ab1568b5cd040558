package main

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/fscheck"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// sample returns how many iterations a probabilistic test runs: all of them only in make soak.
func sample[N int | time.Duration](all N) N {
	return soak.Size(all/5, all)
}

// checkTime is how long a check runs: seconds, 45 minutes in make soak, or NODE_MOUNTS_CHECK_TIME.
func checkTime(t *testing.T) time.Duration {
	if text := os.Getenv("NODE_MOUNTS_CHECK_TIME"); text != "" {
		d, err := time.ParseDuration(text)
		must(t, err)
		return d
	}
	return soak.Size(15*time.Second, 45*time.Minute)
}

// sharedRand returns a generator with the test's seed that is safe for concurrent use.
func sharedRand(t *testing.T) *rand.Rand { return newSharedRand(soak.Seed(t)) }

func newSharedRand(seed uint64) *rand.Rand {
	return rand.New(&lockedSource{source: rand.NewPCG(seed, 0)})
}

type lockedSource struct {
	mu     sync.Mutex // guards source
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}

// refuses reports whether an error is expected because a bucket does not support the operation.
func refuses(operation string, err syscall.Errno) bool {
	if operation == "link" || operation == "symlink" {
		return err == syscall.EPERM
	}
	// The object has been deleted, and with it the parts that are not cached.
	return strings.HasSuffix(operation, " removed") && (err == syscall.EIO || err == syscall.ESTALE)
}

// Random operations of several processes are compared with a model.
//
//soak:also filesystems
func TestNoByteIsLostAlteredOrInAnotherFile(t *testing.T) {
	for _, c := range []struct {
		name                          string
		flat, faults, killed, streams bool
	}{
		{name: "a server that works", flat: true},
		{name: "a server with faults", faults: true},
		{name: "a runner that is killed", faults: true, killed: true},
		{name: "streams and evictions", flat: true, streams: true},
		{name: "streams with faults", flat: true, faults: true, streams: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			stored := func(name string) ([]byte, error) { return os.ReadFile(filepath.Join(s.dir, name)) }
			disturb := s.disturb
			var fake *fakeS3
			if c.flat {
				s, fake = startFakeS3(t)
				stored, disturb = fake.object, fake.disturb
			}
			e := startEndpoint(t, s.Credentials)
			m := prepare(t, s, e)
			if c.streams {
				m.command.Args = append(m.command.Args, "--cache-size", strconv.Itoa(24*smallPart))
				m.command.Env = append(m.command.Env, smallPartsVariable+"=1", fullCacheVariable+"=1")
			}
			m.begin()
			m.names("")
			o := fscheck.Options{
				Dir: m.dir, Seed: soak.Seed(t), Duration: checkTime(t), UID: owner, GID: group, MayRefuse: refuses,
				ReadBackend: stored, CloseNeedsWrite: true, LargeFiles: c.streams,
				// versitygw lists what it is about to rename.
				IsTemporary: func(name string) bool { return strings.Contains(name, ".sgwtmp.") },
			}
			for dir := m.dir; dir != os.TempDir(); dir = filepath.Dir(dir) {
				if dir != m.dir {
					must(t, os.Chmod(dir, 0o755))
				}
			}
			if c.faults {
				o.InjectFault = disturb
				// Small files often have equal contents here, and so equal ETags.
				o.MayFail = func(operation string, err syscall.Errno) bool {
					return err == syscall.EIO && slices.Contains([]string{"close", "fsync", "truncate", "rename", "mkdir", "rename folder"}, operation) ||
						err == syscall.EBUSY && operation == "rename folder"
				}
				// An equal object under that name may still be removed by a late request.
				o.MayRefuse = func(operation string, err syscall.Errno) bool {
					return refuses(operation, err) || operation == "rename" && err == syscall.EXDEV
				}
			}
			if c.killed {
				o.Restart = func() { m = m.replace(s, e) }
			}
			if c.streams {
				allowFullCache(&o)
			}
			fscheck.Check(t, o)
			if c.streams && o.Duration >= time.Minute && fake.completedUploads() == 0 {
				t.Error("no file was streamed")
			}
		})
	}
}

// allowFullCache adds the errors of files that do not fit into the cache. They may fail, but must not be
// stored or read with a wrong byte.
func allowFullCache(o *fscheck.Options) {
	mayRefuse, mayFail := o.MayRefuse, o.MayFail
	o.MayRefuse = func(operation string, err syscall.Errno) bool {
		isRead := slices.Contains([]string{"read", "look"}, operation) && (err == syscall.EFBIG || err == syscall.EIO)
		return isRead || mayRefuse(operation, err)
	}
	o.MayFail = func(operation string, err syscall.Errno) bool {
		isMappedWrite := operation == "map" || err == syscall.EIO && (operation == "close" || operation == "fsync") // the kernel reports its error
		return err == syscall.EFBIG || err == syscall.ENOSPC || isMappedWrite || mayFail != nil && mayFail(operation, err)
	}
}

// disturb injects a fault that affects some of the requests.
func (s *server) disturb(r *rand.Rand) (end func()) {
	kinds := []string{"hang", "late", "lost", "unavailable", "page", "cut", "slow", "stall", "refuse"}
	kind := kinds[r.IntN(len(kinds))]
	query := kind
	if kind != "stall" && kind != "refuse" {
		query += "&share=" + []string{"0.1", "0.5", "1"}[r.IntN(3)]
	}
	s.fault(query)
	return s.clearFaults
}

// replace kills the runner and has another one serve the same directory.
func (m *mount) replace(s *server, e *endpoint) *mount {
	m.t.Helper()
	must(m.t, m.command.Process.Kill())
	<-m.ended
	// The next runner does not know the requests that this one abandoned, and no S3 condition
	// distinguishes equal contents. So those requests are executed now.
	s.clearFaults()
	must(m.t, syscall.Unmount(m.dir, 0x2)) // MNT_DETACH
	next := prepareAt(m.t, m.dir, s, e)
	next.begin()
	if _, err := os.ReadDir(m.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.t.Logf("the next runner: %v", err)
	}
	return next
}

// Two nodes write the same files: each object is always one writer's, whole.
//
//soak:also filesystems
func TestTwoNodesThatWriteTheSameFiles(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	keys := []string{"one", "two", "three"}
	for _, key := range keys {
		s.put(key, []byte("0"))
	}
	mounts := map[string]*mount{"a": start(t, s, e), "b": start(t, s, e)}
	end := time.Now().Add(soak.Size(0, time.Minute))
	random := sharedRand(t)
	const minWrites = 20
	var isProven atomic.Bool
	var finished atomic.Int32
	var writers sync.WaitGroup
	defer writers.Wait()
	defer isProven.Store(true)
	for writer, m := range mounts {
		for _, key := range keys {
			writers.Go(func() {
				defer finished.Add(1)
				for i := 0; i < minWrites || !isProven.Load(); i++ {
					size := 1 + random.IntN(100_000)
					if i%minWrites == minWrites/2 {
						size += objectstore.PartSize // stored in parts
					}
					if err := os.WriteFile(m.path(key), bytes.Repeat([]byte(writer), size), 0o644); err != nil {
						t.Errorf("%s writes %s: %v", writer, key, err)
						return
					}
				}
			})
		}
	}
	seen := map[byte]int{}
	await.Within(10*time.Minute).Every(time.Millisecond).Until(t, "both nodes have written", func() bool {
		for _, key := range keys {
			content := s.object(key)
			if len(content) == 0 || bytes.Count(content, content[:1]) != len(content) {
				t.Fatalf("%s has %d bytes of more than one writer", key, len(content))
			}
			seen[content[0]]++
		}
		isProven.Store(seen['a'] > 0 && seen['b'] > 0 && time.Now().After(end))
		return int(finished.Load()) == len(mounts)*len(keys)
	})
	t.Logf("objects seen of each: %d and %d", seen['a'], seen['b'])
}
