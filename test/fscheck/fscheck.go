// Package fscheck is the first test of any filesystem this project writes. It runs
// random operations on a folder and holds every answer against what it remembers:
//
//   - no byte that fsync or close acknowledged is ever lost, altered or in another file;
//   - no half file appears in the store;
//   - a read is the truth or an error.
//
// To use it for a new filesystem, call [Main] first in TestMain, mount the filesystem,
// and give [Check] an empty folder of it. Start with Dir and For alone. Then say with
// Refuses what the filesystem cannot do, let Stored read the store, and make things go
// wrong with Disturb and Restart:
//
//	func TestMain(m *testing.M) {
//		fscheck.Main()
//		os.Exit(m.Run())
//	}
//
//	func TestFilesystemKeepsItsFiles(t *testing.T) {
//		fscheck.Check(t, fscheck.Options{Dir: mounted(t), Seed: rand.Uint64(), For: time.Minute})
//	}
//
// A failure prints the seed and the story of the file. Every 8 bytes that are written
// say by which operation and for which offset, so the message names the operation whose
// bytes were found in the wrong place.
//
// What is taken to be right, beyond POSIX: a store is made at fsync and at close, of the
// whole file. One that failed may still arrive until the next one is acknowledged. After a
// failed write the file may refuse everything until it is truncated to nothing or opened
// anew, and what was not stored may be gone by then.
package fscheck

import (
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Options say what is checked, and what the filesystem may do.
type Options struct {
	Dir       string        // an empty folder of the filesystem
	Seed      uint64        // the same seed makes the same choices, as long as the answers are the same
	Duration  time.Duration // without the look at everything at the end
	Processes int           // how many make the system calls; 0: 3
	UID, GID  int           // whom they run as, who must be let into all folders above Dir; 0: as this process

	// MayRefuse says what the filesystem may refuse at any time; nil: nothing. A refused
	// operation has done nothing. The operations are open, read, write, truncate, fsync,
	// close, map, stat, look (open, read and close a whole file), unlink, rename, link,
	// symlink, readdir, mkdir, rmdir and "rename folder". Those on a descriptor whose file
	// has been removed since end in " removed": "read removed".
	MayRefuse func(operation string, err syscall.Errno) bool

	// MayFail says what may fail at any time, and may be done all the same; nil: nothing.
	// Operations are as in Refuses.
	MayFail func(operation string, err syscall.Errno) bool

	// InjectFault makes something go wrong: a server that hangs, answers that are cut. end is
	// called some seconds later. From its start until [Grace] after end any operation may
	// fail. nil: nothing goes wrong.
	InjectFault func(r *rand.Rand) (end func())

	// Restart kills the process that serves the filesystem and has another one serve the
	// same Dir before it returns. Every descriptor is dead after it. nil: never.
	Restart func()

	// ReadBackend reads a file from behind the filesystem; name is relative to Dir. Its error is
	// fs.ErrNotExist where there is none. It is asked by several goroutines. nil: nobody
	// looks there.
	ReadBackend func(name string) ([]byte, error)

	// InPlace is that changes are made in the store one by one: what was written is there
	// at fsync or close, in part if they fail, and everything else when the call returns.
	// Nothing arrives later.
	InPlace bool

	// WriteBackend changes a file behind the filesystem, in place or by a new one that takes its
	// name. It returns when the filesystem must show it. nil: nobody does.
	WriteBackend func(name string, content []byte, inPlace bool) error

	// IsTemporary says which names in folders are of the server behind, for a moment; nil: none.
	IsTemporary func(name string) bool
}

// GracePeriod is how long after a disturbance operations may still fail, and stores that
// were given up may still arrive.
const GracePeriod = 5 * time.Second

// crews is how many sets of files are worked on at the same time.
const crews = 3

// caller makes system calls, one after the other.
type caller interface {
	do(q call) (answer, error)
}

// checker is what the crews share.
type checker struct {
	Options
	t         testing.TB
	processes []caller
	second    time.Duration // shorter in tests of the checker itself
	story     *story
	weather   weather
	gate      sync.RWMutex  // held by calls that name a path, so that none meets the folder below the mount
	served    atomic.Int64  // how often the filesystem has been restarted
	stop      chan struct{} // closed when the time is up or something failed
	stopOnce  sync.Once
	failed    atomic.Bool
	known     map[string]bool // every name that can be in Dir
}

// Check runs random operations on a folder until the time is up, and fails t at the
// first lie.
func Check(t testing.TB, o Options) {
	t.Helper()
	if o.Processes == 0 {
		o.Processes = 3
	}
	var processes []caller
	for range o.Processes {
		p, err := startProcess(o.UID, o.GID)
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
	c := &checker{
		Options: o, t: t, processes: processes, second: second, story: newStory(), stop: make(chan struct{}),
		weather: weather{grace: GracePeriod * second / time.Second}, known: map[string]bool{shared: true},
	}
	if a, err := processes[0].do(call{Do: "mkdir", Path: filepath.Join(o.Dir, shared)}); err != nil || a.Errno != 0 {
		t.Errorf("fscheck: make a first folder: %v, %v", a.Errno, err)
		return
	}
	all := make([]*crew, crews)
	for i := range all {
		all[i] = newCrew(c, i)
		all[i].tell(c.known)
	}
	timer := time.AfterFunc(o.Duration, c.end)
	defer timer.Stop()
	var troubles sync.WaitGroup
	troubles.Go(c.troubles)
	c.together(all, (*crew).work)
	c.end()
	troubles.Wait()
	if !c.failed.Load() {
		c.together(all, (*crew).finish)
	}
	t.Logf("fscheck: %d operations", c.story.operations())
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

func (c *checker) together(all []*crew, do func(*crew)) {
	var group sync.WaitGroup
	for _, one := range all {
		group.Go(func() { do(one) })
	}
	group.Wait()
}

// fail reports the first failure and ends the calling goroutine.
func (c *checker) fail(about *name, f *file, format string, args ...any) {
	c.t.Helper()
	if c.failed.CompareAndSwap(false, true) {
		c.t.Errorf("fscheck: seed %d: "+format+"\n%s", append(append([]any{c.Seed}, args...), c.story.of(about, f))...)
	}
	c.end()
	runtime.Goexit()
}

// troubles disturbs and restarts the filesystem now and then. At its end nothing is
// disturbed any more.
func (c *checker) troubles() {
	if c.InjectFault == nil && c.Restart == nil {
		return
	}
	r := rand.New(rand.NewPCG(c.Seed, crews))
	pause := min(c.Duration/8, 15*c.second)
	for c.wait(pause/2 + time.Duration(r.Int64N(int64(pause)+1))) {
		if c.Restart != nil && (c.InjectFault == nil || r.IntN(3) == 0) {
			c.restart()
			continue
		}
		c.weather.begin()
		c.story.event("a disturbance begins")
		end := c.InjectFault(r)
		c.wait(c.second + time.Duration(r.Int64N(int64(8*c.second))))
		end()
		c.story.event("the disturbance ends")
		c.weather.end(true)
	}
	if c.InjectFault != nil && !c.failed.Load() {
		<-time.After(c.weather.grace)
	}
}

func (c *checker) restart() {
	c.weather.begin()
	c.story.event("the filesystem is restarted")
	c.gate.Lock()
	c.Restart()
	c.served.Add(1)
	c.weather.end(false)
	c.gate.Unlock()
	c.story.event("the filesystem is there again")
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

// weather knows when operations may fail, and when a store that was given up may arrive.
type weather struct {
	grace          time.Duration
	mu             sync.Mutex
	bad            bool
	errors, stores time.Time // possible until then
}

func (w *weather) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bad = true
}

func (w *weather) end(grace bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bad = false
	w.stores = time.Now().Add(w.grace)
	if now := time.Now(); grace {
		w.errors = w.stores
	} else if w.errors.Before(now) {
		w.errors = now
	}
}

// mayFail says whether an operation that began at start may have failed.
func (w *weather) mayFail(start time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bad || start.Before(w.errors)
}

// settled says whether nothing that was given up can arrive after start.
func (w *weather) settled(start time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.bad && start.After(w.stores)
}
