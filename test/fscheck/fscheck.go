// Package fscheck is a model-based checker for filesystems. It runs random operations in a
// directory, and compares every result with its model:
//
//   - data that fsync or close acknowledged is never lost, altered or found in another file;
//   - no partial file appears in the backend;
//   - a read returns the correct data or an error.
//
// To check a new filesystem, call [Main] first in TestMain, mount the filesystem, and pass [Check]
// an empty directory on it. Start with only Dir and Duration. Then declare unsupported operations
// with MayRefuse, give access to the backend with ReadBackend, and inject faults with InjectFault
// and Restart:
//
//	func TestMain(m *testing.M) {
//		fscheck.Main()
//		os.Exit(m.Run())
//	}
//
//	func TestFilesystemKeepsItsFiles(t *testing.T) {
//		fscheck.Check(t, fscheck.Options{Dir: mounted(t), Seed: soak.Seed(t), Duration: time.Minute})
//	}
//
// A failure prints the seed and the history of the file. Every 8 bytes written encode their
// operation and offset, so the message names the operation whose data was misplaced.
//
// Beyond POSIX, the model assumes that fsync and close upload the whole file. A failed upload may
// still be applied until the next one is acknowledged. After a failed write, the file may fail
// every operation until it is truncated to 0 or reopened, and data that was not uploaded may be
// lost.
package fscheck

import (
	"cmp"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// Options configure [Check], and declare what the filesystem is allowed to do.
type Options struct {
	Dir        string        // an empty directory on the filesystem
	Seed       uint64        // the same seed gives the same operations, as long as the results are the same
	Duration   time.Duration // excluding the final check of all files
	Processes  int           // how many processes make system calls; 0 means 3
	Workers    int           // how many sets of files are worked on concurrently; 0 means 3
	LargeFiles bool          // make half of all reads and writes megabytes long
	UID, GID   int           // their identity, which needs access to all parents of Dir; 0 means this process's

	// Command, if not nil, returns the command for such a process, for example one that enters a
	// container. It must run a program that calls [Main], with the variables env, and pass on standard
	// input and output. Dir is then a path of that program.
	Command func(env []string) *exec.Cmd

	// MayRefuse reports whether an operation may fail with err at any time, without effect. If nil,
	// none may. The operations are open, read, write, truncate, fsync, close, map, stat, look
	// (open, read and close a whole file), unlink, rename, link, symlink, readdir, mkdir, rmdir and
	// "rename folder". Operations on a descriptor of an unlinked file have the suffix " removed",
	// as in "read removed".
	MayRefuse func(operation string, err syscall.Errno) bool

	// MayFail reports whether an operation may fail with err at any time, although it may have taken effect.
	MayFail func(operation string, err syscall.Errno) bool

	// InjectFault, if not nil, starts a fault such as a hanging server or truncated responses. end
	// is called a few seconds later. Any operation may fail from the start until [GracePeriod]
	// after end.
	InjectFault func(r *rand.Rand) (end func())

	// Restart, if not nil, kills the filesystem's process, and returns once a new one serves Dir.
	// It invalidates all descriptors.
	Restart func()

	// ReadBackend, if not nil, reads a file directly from the backend. name is relative to Dir. It
	// returns fs.ErrNotExist for a missing file, and must be safe for concurrent use.
	ReadBackend func(name string) ([]byte, error)

	// InPlace declares that the backend is modified in place, not by whole-file uploads. Writes are
	// applied by fsync or close, partially if those fail, and other operations when they return.
	// Nothing is applied later. A fault may lose writes that were not yet applied, but the next
	// fsync must then fail, however late it is called.
	InPlace bool

	// CloseNeedsWrite declares that closing a descriptor acknowledges nothing, and need not upload, unless
	// the file was created, truncated or written through it.
	CloseNeedsWrite bool

	// WriteBackend, if not nil, changes a file directly in the backend, in place or by renaming a
	// new file over it. It returns once the filesystem must show the change.
	WriteBackend func(name string, content []byte, inPlace bool) error

	// IsTemporary, if not nil, reports whether a name is a temporary file of the backend, which
	// listings may include.
	IsTemporary func(name string) bool
}

// GracePeriod is how long after a fault operations may still fail, and abandoned uploads may still
// be applied.
const GracePeriod = 5 * time.Second

// caller makes system calls, one after the other.
type caller interface {
	do(q call) (response, error)
}

// checker is what the workers share.
type checker struct {
	Options
	t         testing.TB
	processes []caller
	second    time.Duration // shorter in tests of the checker itself
	history   *history
	faults    faultWindow
	gate      sync.RWMutex  // held by calls that name a path, so that none meets the folder below the mount
	served    atomic.Int64  // how often the filesystem has been restarted
	stop      chan struct{} // closed when the time is up or something failed
	stopOnce  sync.Once
	failed    atomic.Bool
	known     map[string]bool // every name that can be in Dir
}

// Check runs random operations in o.Dir for o.Duration, and fails t at the first incorrect result.
func Check(t testing.TB, o Options) {
	t.Helper()
	if o.Processes == 0 {
		o.Processes = 3
	}
	var processes []caller
	for range o.Processes {
		p, err := startProcess(o.command())
		if err != nil {
			t.Errorf("fscheck: start a process: %v", err)
			return
		}
		defer p.end()
		processes = append(processes, p)
	}
	check(t, o, processes, time.Second)
}

func check(t testing.TB, o Options, processes []caller, second time.Duration) {
	t.Helper()
	t.Logf("fscheck: seed %d, %s for %s", o.Seed, o.Dir, o.Duration)
	o.Workers = cmp.Or(o.Workers, 3)
	c := &checker{
		Options: o, t: t, processes: processes, second: second, history: newHistory(), stop: make(chan struct{}),
		faults: faultWindow{grace: GracePeriod * second / time.Second}, known: map[string]bool{shared: true},
	}
	if o.LargeFiles {
		c.history.limit = rememberedLarge
	}
	if a, err := processes[0].do(call{Do: "mkdir", Path: filepath.Join(o.Dir, shared)}); err != nil || a.Errno != 0 {
		t.Errorf("fscheck: make a first folder: %v, %v", a.Errno, err)
		return
	}
	all := make([]*worker, c.Workers)
	for i := range all {
		all[i] = newWorker(c, i)
		all[i].addNames(c.known)
	}
	timer := time.AfterFunc(o.Duration, c.end)
	defer timer.Stop()
	var injector sync.WaitGroup
	injector.Go(c.injectFaults)
	c.together(all, (*worker).work)
	c.end()
	injector.Wait()
	if !c.failed.Load() {
		c.together(all, (*worker).finish)
	}
	t.Logf("fscheck: %d operations", c.history.operations())
}

func (c *checker) end() {
	c.stopOnce.Do(func() { close(c.stop) })
}

func (c *checker) stopped() bool {
	select {
	case <-c.stop:
		return true
	default:
		return false
	}
}

func (c *checker) together(all []*worker, do func(*worker)) {
	var group sync.WaitGroup
	for _, one := range all {
		group.Go(func() { do(one) })
	}
	group.Wait()
}

// fail reports the first failure and ends the calling goroutine.
func (c *checker) fail(about *name, f *file, format string, args ...any) {
	c.t.Helper()
	c.failOnNames([]*name{about}, f, format, args...)
}

// failOnNames is fail for a call whose result depends on several names, such as a rename. It prints the history of all.
func (c *checker) failOnNames(about []*name, f *file, format string, args ...any) {
	c.t.Helper()
	if c.failed.CompareAndSwap(false, true) {
		c.t.Errorf("fscheck: seed %d: "+format+"\n%s", append(append([]any{c.Seed}, args...), c.history.of(about, f))...)
	}
	c.end()
	runtime.Goexit()
}

// injectFaults injects faults and restarts the filesystem at random intervals. No fault is active when
// it returns.
func (c *checker) injectFaults() {
	if c.InjectFault == nil && c.Restart == nil {
		return
	}
	r := rand.New(rand.NewPCG(c.Seed, uint64(c.Workers)))
	pause := min(c.Duration/8, 15*c.second)
	for c.wait(pause/2 + time.Duration(r.Int64N(int64(pause)+1))) {
		if c.Restart != nil && (c.InjectFault == nil || r.IntN(3) == 0) {
			c.restart()
			continue
		}
		c.faults.begin()
		c.history.event("a disturbance begins")
		end := c.InjectFault(r)
		c.wait(c.second + time.Duration(r.Int64N(int64(8*c.second))))
		c.faults.beginRecovery()
		end()
		c.history.event("the disturbance ends")
		c.faults.end(true)
	}
	if c.InjectFault != nil && !c.failed.Load() {
		await.Expiry(c.faults.grace)
	}
}

func (c *checker) restart() {
	c.faults.begin()
	c.history.event("the filesystem is restarted")
	c.gate.Lock()
	c.Restart()
	c.served.Add(1)
	c.faults.end(false)
	c.gate.Unlock()
	c.history.event("the filesystem is there again")
}

// wait returns false when the check ends first.
func (c *checker) wait(d time.Duration) bool {
	select {
	case <-c.stop:
		return false
	case <-time.After(d):
		return true
	}
}

// faultWindow tracks when operations may fail, and when an abandoned upload may still be applied.
type faultWindow struct {
	grace          time.Duration
	mu             sync.Mutex
	bad            bool
	errors, stores time.Time // possible until then
	isRecovering   bool      // the fault is being ended, so operations may already succeed
	recoveredAt    time.Time // when the last fault ended
}

func (w *faultWindow) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bad = true
}

func (w *faultWindow) beginRecovery() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isRecovering = true
}

// mayHaveRecoveredSince reports whether the filesystem may have recovered from a fault after t.
func (w *faultWindow) mayHaveRecoveredSince(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.isRecovering || t.Before(w.recoveredAt)
}

func (w *faultWindow) end(grace bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bad, w.isRecovering = false, false
	w.recoveredAt = time.Now()
	w.stores = time.Now().Add(w.grace)
	if now := time.Now(); grace {
		w.errors = w.stores
	} else if w.errors.Before(now) {
		w.errors = now
	}
}

// mayFail reports whether an operation that began at start is allowed to fail.
func (w *faultWindow) mayFail(start time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bad || start.Before(w.errors)
}

// settled reports whether no abandoned request can be applied after start.
func (w *faultWindow) settled(start time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.bad && start.After(w.stores)
}
