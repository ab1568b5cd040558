package bridgefs

import (
	"errors"
	"path"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// pathRetry is a thread's second attempt at a system call whose file was replaced on the client. After
// ESTALE the kernel resolves the path again, but only once, and an editor can save again within those
// round trips. So the second lookup opens the file, which keeps it readable.
type pathRetry struct {
	name atomic.Value  // of the file; a lookup of another one ends the retry
	fh   atomic.Uint64 // of the file that the last lookup found; 0 if none
}

// isFor reports whether the retry is about the file with this name. The first call decides which file that is.
func (r *pathRetry) isFor(name string) bool {
	r.name.CompareAndSwap(nil, name)
	return r.name.Load() == name
}

// retryTimeout is how long a [pathRetry] lasts if no open follows, as after stat.
const retryTimeout = 5 * time.Second

// expectRetry starts a [pathRetry] if a request about a regular file has failed with ESTALE.
func (f *filesystem) expectRetry(in *fuse.InHeader, err error) {
	if !errors.Is(err, syscall.ESTALE) {
		return
	}
	n := f.nodes.get(in.NodeId)
	if n == nil || n.typ != wire.TypeRegular {
		return
	}
	thread := in.Pid
	retry := &pathRetry{}
	f.retries.Store(thread, retry)
	time.AfterFunc(retryTimeout, func() { f.retries.CompareAndDelete(thread, retry) })
}

// lookupForRetry looks up a regular file by opening it. It returns false unless the thread is retrying.
func (f *filesystem) lookupForRetry(from caller, sess *session, in *fuse.InHeader, name string, out *fuse.EntryOut) bool {
	value, _ := f.retries.Load(in.Pid)
	retry, ok := value.(*pathRetry)
	if !ok || !retry.isFor(name) {
		f.retries.Delete(in.Pid)
		return false
	}
	dir, ok := f.Path(in.NodeId)
	if !ok {
		return false
	}
	req := &wire.Request{Operation: wire.OpOpen, At: wire.FileRef{Path: path.Join(dir, name)}, Flags: wire.FlagRead}
	r, err := sess.call(from, req)
	for try := 0; try < 5 && errors.Is(err, syscall.ESTALE); try++ { // replaced between the client's lstat and its open
		r, err = sess.call(from, req)
	}
	if err != nil {
		return false
	}
	f.fillEntry(f.nodes.get(in.NodeId), name, &r.Attributes, out)
	n := f.nodes.get(out.NodeId)
	fh := f.newHandle(n, wire.FlagRead, n.writes.lastError(), sess, r)
	f.holdForRetry(retry, fh)
	time.AfterFunc(retryTimeout, func() { f.holdForRetry(retry, 0) })
	return true
}

// holdForRetry makes fh, which may be 0, the retry's handle, and releases the previous one.
func (f *filesystem) holdForRetry(retry *pathRetry, fh uint64) {
	if old := retry.fh.Swap(fh); old != 0 {
		f.releaseHandle(old)
	}
}

// finishRetry returns the handle that the thread's lookup has opened, if it suits the request, or 0.
func (f *filesystem) finishRetry(in *fuse.OpenIn) uint64 {
	value, _ := f.retries.LoadAndDelete(in.Pid)
	retry, ok := value.(*pathRetry)
	if !ok {
		return 0
	}
	fh := retry.fh.Swap(0)
	if fh == 0 {
		return 0
	}
	isSameFile := f.handle(fh).node.nodeID == in.NodeId
	if !isSameFile || wireFlags(in.Flags) != wire.FlagRead {
		f.releaseHandle(fh)
		return 0
	}
	return fh
}
