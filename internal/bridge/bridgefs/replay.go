package bridgefs

import (
	"context"
	"crypto/rand"
	"encoding/gob"
	"fmt"
	"io"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/bridge/replayer"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// replayInterval is the delay between rounds of replays. It merges the steps of one save.
	replayInterval = 100 * time.Millisecond
	// firstPlaceholder is the first node ID that represents a removed file. It is below the sandbox-only IDs.
	firstPlaceholder = 1 << 52
	// errObsolete fails a replay, which then raises no event. After ESTALE the kernel tries once more,
	// without the cached dentry that may have kept it from calling Lookup.
	errObsolete = fuse.Status(syscall.ESTALE)
)

// replayFS raises inotify events for the client's changes, through package replayer. It is the outermost
// filesystem, and passes on none of the replayer's requests that could change a file.
type replayFS struct {
	fuse.RawFileSystem
	fs           *filesystem
	token        string                 // a random name, which the replayer looks up to identify its thread
	current      atomic.Pointer[replay] // the latest replay; never nil
	placeholders atomic.Uint64          // how many placeholder node IDs have been used

	mu     sync.Mutex // held during a replay, so no FUSE handler may take it; guards the fields below
	socket *os.File
	calls  *gob.Encoder
	err    error // not nil once the replayer has exited
}

// replayerThread is the thread that makes the replayer's system calls.
type replayerThread struct {
	id             atomic.Uint32          // 0 if unknown
	wasInterrupted atomic.Bool            // a request of the current replay has stopped waiting for the client
	replying       atomic.Pointer[replay] // the latest replay whose reply has attributes; nil if none
}

// awaitReplay waits until the kernel has processed the attributes of a file that a replay is fetching or has returned.
// The kernel adopts the size in a reply to SETATTR or MKNOD even if it has learned a newer one meanwhile.
func (f *filesystem) awaitReplay(from caller, n *node) {
	if r := f.replayer.replying.Load(); r != nil && f.nodes.child(r.dir, r.name) == n {
		_, _ = receive(from, r.done) // an interrupted caller does without
	}
}

func (t *replayerThread) hasSent(in *fuse.InHeader) bool {
	return in.Pid != 0 && in.Pid == t.id.Load()
}

// replayerCaller returns the caller of the replayer's requests, which is interrupted as soon as the client is silent.
//
// The kernel locks a directory during a replay, and not even SIGKILL ends another process's wait for that lock. So a
// replay must not wait through an outage. It fails instead, and is repeated afterwards.
func (f *filesystem) replayerCaller() caller {
	always := make(chan struct{})
	close(always)
	return caller{signaled: always, mustStop: func() bool {
		isSilent := f.remote.silence() >= maxSilence
		if isSilent {
			f.replayer.wasInterrupted.Store(true)
		}
		return isSilent
	}}
}

// replay is one system call of the replayer.
type replay struct {
	dentry
	op       replayer.Op
	isStaged atomic.Bool   // the last lookup has returned the state before the change
	done     chan struct{} // closed when the call has returned
}

var (
	createOps = map[wire.FileType]replayer.Op{wire.TypeRegular: replayer.Mknod, wire.TypeDir: replayer.Mkdir, wire.TypeSymlink: replayer.Symlink}
	removeOps = map[wire.FileType]replayer.Op{wire.TypeRegular: replayer.Unlink, wire.TypeDir: replayer.Rmdir, wire.TypeSymlink: replayer.Unlink}
)

func newReplayFS(f *filesystem, socket *os.File) *replayFS {
	f.nodes.dirty = map[*node]bool{}
	r := &replayFS{RawFileSystem: f.sandboxOnly, fs: f, token: rand.Text(), socket: socket, calls: gob.NewEncoder(socket)}
	r.current.Store(&replay{})
	return r
}

// run replays changes until ctx is canceled or the replayer exits.
func (r *replayFS) run(ctx context.Context, log io.Writer) {
	defer r.socket.Close()
	for r.err == nil && ctx.Err() == nil {
		var round errgroup.Group
		round.SetLimit(16) // after a reconnect, each directory takes a round trip
		for _, dir := range r.fs.nodes.takeDirty() {
			round.Go(func() error {
				r.replayDir(dir)
				return nil
			})
		}
		_ = round.Wait()
		time.Sleep(replayInterval)
	}
	// Forget the replayer's thread, because its ID will be reused. Wait first: a request of that thread can
	// still arrive if the FUSE connection was aborted, but that cancels ctx.
	select {
	case <-ctx.Done():
	case <-time.After(5 * time.Second):
		r.fs.replayer.id.Store(0)
		fmt.Fprintln(log, "warning: file watchers get no events for the computer's changes, because the replayer is not running: let them poll")
	}
}

// replayDir replays the differences between a directory and what has been announced of it.
func (r *replayFS) replayDir(dir *node) {
	f := r.fs
	sess := f.remote.current()
	if sess == nil || sess.cache.isRefused(dir.fileID) {
		return
	}
	f.listOnce(caller{}, sess, dir) // this also renews the client's watch
	entries, cached := sess.cache.entries(dir.fileID)
	if !cached {
		reply, err := f.callIn(caller{}, sess, dir, &wire.Request{Operation: wire.OpList})
		if err != nil {
			return
		}
		entries = reply.Listings[0].Entries
	}
	f.nodes.track(dir, sess.cache)
	removed := f.nodes.announcedEntries(dir)
	if removed == nil {
		return
	}
	for _, e := range entries {
		if removed[e.Name].id == e.Attributes.ID {
			delete(removed, e.Name)
		}
	}
	for name, old := range removed {
		r.call(removeOps[old.typ], dir, name)
	}
	for _, e := range entries {
		if f.nodes.announcedEntry(dir, e.Name).typ == 0 {
			r.call(createOps[e.Attributes.Type], dir, e.Name)
		}
		if r.isModified(sess, dentry{dir, e.Name}, &e.Attributes, sess.cache.isCurrent(&e.Attributes)) {
			r.call(replayer.Touch, dir, e.Name)
		}
	}
}

// isModified reports whether the client may have modified a regular file since it was announced. isCertain
// tells whether attr is known to be the latest version. If the modification was this mount's own, isModified
// records it as announced.
func (r *replayFS) isModified(sess *session, d dentry, attr *wire.Attributes, isCertain bool) bool {
	old := r.fs.nodes.announcedEntry(d.dir, d.name)
	if old.id != attr.ID || old.typ != wire.TypeRegular {
		return false
	}
	if isCertain && old == versionOf(attr) {
		return false
	}
	if r.fs.hasQueuedWrites(attr.ID) {
		return false // the write causes another notification
	}
	written, isLatest := sess.cache.lastWrite(attr.ID)
	if isLatest {
		r.fs.nodes.announceVersion(d, written)
	}
	return !isLatest
}

// call has the replayer make one system call on an entry, and waits for its end. During an outage it first waits for the
// client, while the kernel holds no lock for it.
func (r *replayFS) call(op replayer.Op, dir *node, name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, err := r.fs.remote.ready(caller{}); err != nil {
		return // the next session marks all directories as dirty
	}
	at, ok := r.fs.Path(dir.nodeID)
	if !ok || r.err != nil || r.fs.sandboxOnly.Shadows(dir.fileID, name) {
		return
	}
	current := &replay{dentry: dentry{dir, name}, op: op, done: make(chan struct{})}
	defer close(current.done)
	r.current.Store(current)
	r.err = r.calls.Encode(replayer.Call{Token: r.token, Op: op, Path: path.Join(at, name)})
	if r.err != nil {
		return
	}
	_, r.err = r.socket.Read(make([]byte, 1))
	if r.fs.replayer.wasInterrupted.Swap(false) {
		r.fs.nodes.markDirDirty(dir)
	}
}

func (r *replayFS) isReplayer(in *fuse.InHeader) bool {
	return r.fs.replayer.hasSent(in)
}

// Lookup implements [fuse.RawFileSystem]. It shows the replayer an entry as it was before the change. The
// kernel holds the directory's lock, so the sandbox's own changes have all been announced.
func (r *replayFS) Lookup(cancel <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name == r.token && in.Pid != 0 {
		r.fs.replayer.id.Store(in.Pid)
		return fuse.Status(replayer.Recognized)
	}
	s := r.RawFileSystem.Lookup(cancel, in, name, out)
	failed := !s.Ok() && s != fuse.ENOENT
	if failed || !r.isReplayer(in) {
		return s
	}
	current := r.current.Load()
	isReplayedEntry := current.dentry == dentry{r.fs.nodes.get(in.NodeId), name}
	if current.op == replayer.Touch || !isReplayedEntry {
		return s
	}
	old := r.fs.nodes.announcedEntry(current.dir, name)
	now := r.fs.nodes.get(out.NodeId)
	isCreated := old.typ == 0 && now != nil && current.op == createOps[now.typ]
	isRemoved := old.id != fileIDOf(now) && current.op == removeOps[old.typ]
	current.isStaged.Store(isCreated || isRemoved)
	if !isCreated && !isRemoved {
		return s
	}
	r.Forget(out.NodeId, 1)
	*out = fuse.EntryOut{} // without timeouts, so that no other process uses it
	if isCreated {
		return fuse.ENOENT
	}
	r.fillRemoved(old, out)
	return fuse.OK
}

// fillRemoved returns a removed file's own inode, which may be watched. A directory gets a placeholder:
// rmdir makes an inode unusable, and the directory may only have been moved.
func (r *replayFS) fillRemoved(old version, out *fuse.EntryOut) {
	f := r.fs
	attr := wire.Attributes{ID: old.id, Type: old.typ, Mode: old.mode, Size: old.size, Mtime: old.mtime}
	out.NodeId = firstPlaceholder + r.placeholders.Add(1)
	if n := f.nodes.retain(old.id); n != nil {
		out.NodeId = n.nodeID
		if current, err := f.stat(f.replayerCaller(), n); err == nil { // it is open, or has another name
			attr = current
		}
	}
	attr.Links++ // the kernel subtracts one
	f.fillAttr(&attr, &out.Attr)
}

// created responds to the replayer with the file that already exists.
func (r *replayFS) created(in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	current := r.current.Load()
	if wasStaged := current.isStaged.Swap(false); !wasStaged {
		return errObsolete
	}
	r.fs.replayer.replying.Store(current)
	if s := r.fs.Lookup(nil, in, name, out); !s.Ok() {
		return errObsolete
	}
	n := r.fs.nodes.get(out.NodeId)
	if current.op != createOps[n.typ] {
		r.Forget(n.nodeID, 1)
		return errObsolete
	}
	r.fs.nodes.announce(current.dir, current.name, version{id: n.fileID, typ: n.typ}) // IN_MODIFY follows
	return fuse.OK
}

// removed responds to the replayer's unlink or rmdir with success, although the entry was already gone.
func (r *replayFS) removed() fuse.Status {
	current := r.current.Load()
	if wasStaged := current.isStaged.Swap(false); !wasStaged {
		return errObsolete
	}
	r.fs.nodes.announce(current.dir, current.name, version{})
	return fuse.OK
}

// SetAttr implements [fuse.RawFileSystem].
func (r *replayFS) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if !r.isReplayer(&in.InHeader) {
		return r.RawFileSystem.SetAttr(cancel, in, out)
	}
	current := r.current.Load()
	r.fs.replayer.replying.Store(current)
	sess := r.fs.remote.current()
	attr, err := r.fs.stat(r.fs.replayerCaller(), r.fs.nodes.get(in.NodeId))
	if err != nil || sess == nil {
		return errObsolete
	}
	const isCertain = true // stat returns only current attributes
	if !r.isModified(sess, current.dentry, &attr, isCertain) {
		return errObsolete
	}
	r.fs.nodes.announceVersion(current.dentry, versionOf(&attr))
	r.fs.fillAttr(&attr, &out.Attr)
	return fuse.OK
}

// Mknod implements [fuse.RawFileSystem].
func (r *replayFS) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	if r.isReplayer(&in.InHeader) {
		return r.created(&in.InHeader, name, out)
	}
	return r.RawFileSystem.Mknod(cancel, in, name, out)
}

// Mkdir implements [fuse.RawFileSystem].
func (r *replayFS) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	if r.isReplayer(&in.InHeader) {
		return r.created(&in.InHeader, name, out)
	}
	return r.RawFileSystem.Mkdir(cancel, in, name, out)
}

// Symlink implements [fuse.RawFileSystem].
func (r *replayFS) Symlink(cancel <-chan struct{}, in *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	if r.isReplayer(in) {
		return r.created(in, name, out)
	}
	return r.RawFileSystem.Symlink(cancel, in, target, name, out)
}

// Unlink implements [fuse.RawFileSystem].
func (r *replayFS) Unlink(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	if r.isReplayer(in) {
		return r.removed()
	}
	return r.RawFileSystem.Unlink(cancel, in, name)
}

// Rmdir implements [fuse.RawFileSystem].
func (r *replayFS) Rmdir(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	if r.isReplayer(in) {
		return r.removed()
	}
	return r.RawFileSystem.Rmdir(cancel, in, name)
}
