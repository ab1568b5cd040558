package bridgefs_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
	"github.com/datalayer/node-mounts/test/await"
)

// checkpoint is a place in the handling of a FUSE request, at which a test can stop the next one.
type checkpoint struct{ next atomic.Pointer[pause] }

type pause struct {
	isReached atomic.Bool
	resumed   chan struct{}
}

func (c *checkpoint) pass() {
	if p := c.next.Swap(nil); p != nil {
		p.isReached.Store(true)
		<-p.resumed
	}
}

// stop calls trigger, and waits until a request has stopped at the checkpoint.
func (c *checkpoint) stop(t *testing.T, trigger func()) (resume func()) {
	t.Helper()
	p := &pause{resumed: make(chan struct{})}
	resume = sync.OnceFunc(func() { close(p.resumed) })
	t.Cleanup(resume)
	c.next.Store(p)
	trigger()
	await.Until(t, "the request has arrived", p.isReached.Load)
	return resume
}

// stopCall runs call until its request stops at the checkpoint. finish resumes it, and waits for its end.
func (c *checkpoint) stopCall(t *testing.T, call func() error) (finish func()) {
	t.Helper()
	result := make(chan error, 1)
	resume := c.stop(t, func() { go func() { result <- call() }() })
	return func() { t.Helper(); resume(); must(t, <-result) }
}

// pausingFS delays requests and replies, as a busy machine does.
type pausingFS struct {
	fuse.RawFileSystem
	beforeOpen, afterGetAttr, afterSetAttr, afterRead checkpoint
}

func (p *pausingFS) insert(_ *chain, o *bridgefs.Options) {
	o.Intercept(func(inner fuse.RawFileSystem) fuse.RawFileSystem { p.RawFileSystem = inner; return p })
}

func (p *pausingFS) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	p.beforeOpen.pass()
	return p.RawFileSystem.Open(cancel, in, out)
}

func (p *pausingFS) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer p.afterGetAttr.pass()
	return p.RawFileSystem.GetAttr(cancel, in, out)
}

func (p *pausingFS) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer p.afterSetAttr.pass()
	return p.RawFileSystem.SetAttr(cancel, in, out)
}

func (p *pausingFS) Read(cancel <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	defer p.afterRead.pass()
	return p.RawFileSystem.Read(cancel, in, buffer)
}

// reader makes plain system calls. Package os would add an fstat.
type reader struct {
	path, got string
	fd        int
}

func (c *chain) newReader(t *testing.T, name string) *reader {
	r := &reader{path: filepath.Join(c.mount, name), fd: -1}
	t.Cleanup(func() { _ = unix.Close(r.fd) })
	return r
}

func (r *reader) open() (err error) {
	r.fd, err = unix.Open(r.path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	return err
}

func (r *reader) read() error {
	buffer := make([]byte, 100)
	n, err := unix.Read(r.fd, buffer)
	r.got = string(buffer[:max(n, 0)])
	return err
}

func (r *reader) want(t *testing.T, content string) {
	t.Helper()
	if r.got != content {
		t.Errorf("read %q, want %q", r.got, content)
	}
}

// withoutReplayer keeps replays from telling the kernel a file's size.
func withoutReplayer(_ *chain, o *bridgefs.Options) {
	_ = o.Replayer.Close()
	o.Replayer = nil
}

func TestAReplayDoesNotRestoreTheSizeFromBeforeAnOpen(t *testing.T) {
	t.Parallel()
	var fs pausingFS
	laptop := t.TempDir()
	sh(t, laptop, "touch f")
	c := startIn(t, laptop, 0, manyCachedFiles, fs.insert)
	sh(t, c.mount, "ls")
	resumeReplay := fs.afterSetAttr.stop(t, func() { sh(t, laptop, "truncate -s 50 f") })
	must(t, os.WriteFile(filepath.Join(laptop, "f"), []byte("short"), 0o644))
	c.awaitNotifications(t)

	const latency = 100 * time.Millisecond
	go func() { await.SimulatedLatency(latency); resumeReplay() }()
	r := c.newReader(t, "f")
	must(t, r.open())
	finishRead := fs.afterRead.stopCall(t, r.read)
	await.SimulatedLatency(2 * latency)
	var cached unix.Statx_t
	must(t, unix.Statx(r.fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &cached))
	if cached.Size != 5 {
		t.Errorf("the kernel reads up to %d bytes, want 5", cached.Size)
	}
	finishRead()
	r.want(t, "short")
}

func TestAnotherOpenDoesNotHideThatAFileHasGrown(t *testing.T) {
	t.Parallel()
	var fs pausingFS
	c := start(t, 0, manyCachedFiles, withoutReplayer, fs.insert)
	c.writeOnLaptop(t, "f", "")
	r, other := c.newReader(t, "f"), c.newReader(t, "f")
	finishOpen := fs.beforeOpen.stopCall(t, r.open)
	finishOtherOpen := fs.beforeOpen.stopCall(t, other.open)
	c.writeOnLaptop(t, "f", strings.Repeat("x", 1<<20)) // too large to be opened from the cache
	finishOpen()
	finishRead := fs.afterGetAttr.stopCall(t, r.read)
	finishOtherOpen()
	finishRead()
	r.want(t, strings.Repeat("x", 100))
}

func TestALateInvalidationDoesNotHideThatAFileHasGrown(t *testing.T) {
	t.Parallel()
	var fs pausingFS
	c := start(t, 0, manyCachedFiles, withoutReplayer, fs.insert)
	c.writeOnLaptop(t, "f", "")
	c.writeOnLaptop(t, "busy", "old")
	r, busy := c.newReader(t, "f"), c.newReader(t, "busy")
	must(t, busy.open())
	finishBusyRead := fs.afterRead.stopCall(t, busy.read)
	c.writeOnLaptop(t, "busy", "new") // invalidations now wait for the page that is being read

	finishOpen := fs.beforeOpen.stopCall(t, r.open)
	c.writeOnLaptop(t, "f", "grown")
	finishOpen()
	finishRead := fs.afterGetAttr.stopCall(t, r.read)
	finishBusyRead()
	c.awaitNotifications(t)
	finishRead()
	r.want(t, "grown")
}
