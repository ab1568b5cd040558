package bridgefs

import (
	"errors"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// fillEntry fills in a lookup response, and counts the kernel's new reference to the node.
func (f *filesystem) fillEntry(dir *node, name string, attr *wire.Attributes, out *fuse.EntryOut) {
	n := f.nodes.addLookup(dir, name, attr)
	out.NodeId = n.nodeID
	out.SetEntryTimeout(kernelCacheTTL)
	out.SetAttrTimeout(kernelCacheTTL)
	f.fillAttr(attr, &out.Attr)
}

// createEntry sends a request that creates a name in a directory.
func (f *filesystem) createEntry(from caller, dirID uint64, name string, req *wire.Request, out *fuse.EntryOut) fuse.Status {
	dir := f.nodes.get(dirID)
	req.Name = name
	r, err := f.call(from, dir, req)
	if err != nil {
		return status(err)
	}
	f.fillEntry(dir, name, &r.Attributes, out)
	if r.Attributes.Type == wire.TypeDir {
		f.nodes.track(f.nodes.get(out.NodeId), f.remote.session.Load().cache)
	}
	return fuse.OK
}

// Lookup implements [fuse.RawFileSystem].
func (f *filesystem) Lookup(cancel <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	from := f.caller(cancel, in)
	dir := f.nodes.get(in.NodeId)
	if dir == nil {
		return fuse.Status(syscall.ESTALE)
	}
	sess, err := f.remote.ready(from)
	if err != nil {
		return status(err)
	}
	f.ensureListed(from, sess, dir)
	attr, err := f.lookup(from, sess, dir, name)
	if err != nil {
		return status(err)
	}
	if attr.Type == 0 {
		f.nodes.unlink(dir, name)
		return fuse.ENOENT
	}
	if attr.Type == wire.TypeRegular {
		if isFilled := f.lookupForRetry(from, sess, in, name, out); isFilled {
			return fuse.OK
		}
	}
	f.fillEntry(dir, name, &attr, out)
	if attr.Type == wire.TypeDir {
		f.nodes.track(f.nodes.get(out.NodeId), sess.cache)
	}
	return fuse.OK
}

// lookup returns the attributes of a name in a directory, with a zero Type if it does not exist. It
// first waits for the file's pending writes: the kernel would otherwise adopt a size that lacks
// them.
func (f *filesystem) lookup(from caller, sess *session, dir *node, name string) (wire.Attributes, error) {
	n := f.nodes.child(dir, name)
	for {
		if err := n.sync(from); err != nil {
			return wire.Attributes{}, err
		}
		attr, cached := sess.cache.lookup(dir.fileID, name)
		if !cached {
			r, err := f.call(from, dir, &wire.Request{Operation: wire.OpStat, Name: name})
			if errors.Is(err, syscall.ENOENT) {
				return wire.Attributes{}, nil
			}
			if err != nil {
				return wire.Attributes{}, err
			}
			attr = r.Attributes
		}
		current := f.nodes.getByFileID(attr.ID)
		if current == nil || current == n {
			return attr, nil
		}
		n = current // the name now refers to another known node: wait for that one's writes
	}
}

// ensureListed lists a directory into the cache, unless it is already cached or cannot be watched.
func (f *filesystem) ensureListed(from caller, sess *session, n *node) {
	defer f.nodes.track(n, sess.cache)
	if !sess.cache.needsListing(n.fileID) {
		return
	}
	if names := f.nodes.dentriesOf(n); len(names) > 0 {
		parent := names[0].dir
		if sess.cache.shouldPrefetchSubtree(parent.fileID) {
			_, _ = f.call(from, parent, &wire.Request{Operation: wire.OpList, Size: maxPrefetchEntries}) // only an optimization
		}
	}
	f.listOnce(from, sess, n)
}

// listOnce lists a directory into the cache if necessary. It prefetches nothing.
func (f *filesystem) listOnce(from caller, sess *session, n *node) {
	listing := sess.cache.listingLock(n.fileID)
	if err := listing.acquire(from); err != nil {
		return
	}
	defer listing.release()
	if sess.cache.needsListing(n.fileID) {
		// Ignore the error: the caller falls back to its own request, which reports it.
		_, _ = f.call(from, n, &wire.Request{Operation: wire.OpList})
	}
}

// Mkdir implements [fuse.RawFileSystem].
func (f *filesystem) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return f.createEntry(f.caller(cancel, &in.InHeader), in.NodeId, name, &wire.Request{Operation: wire.OpMkdir, Mode: uint64(in.Mode)}, out)
}

// Symlink implements [fuse.RawFileSystem].
func (f *filesystem) Symlink(cancel <-chan struct{}, in *fuse.InHeader, to, name string, out *fuse.EntryOut) fuse.Status {
	return f.createEntry(f.caller(cancel, in), in.NodeId, name, &wire.Request{Operation: wire.OpSymlink, Text: to}, out)
}

// Mknod implements [fuse.RawFileSystem]. It supports only regular files.
func (f *filesystem) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	if in.Mode&syscall.S_IFMT != syscall.S_IFREG {
		return fuse.EPERM
	}
	var created fuse.CreateOut
	s := f.Create(cancel, &fuse.CreateIn{InHeader: in.InHeader, Flags: syscall.O_EXCL, Mode: in.Mode}, name, &created)
	if !s.Ok() {
		return s
	}
	*out = created.EntryOut
	f.releaseHandle(created.Fh)
	return fuse.OK
}

// Link implements [fuse.RawFileSystem].
func (f *filesystem) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	n := f.nodes.get(in.Oldnodeid)
	to := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	if err := n.sync(from); err != nil {
		return status(err)
	}
	r, err := f.callWithTarget(from, n, to, &wire.Request{Operation: wire.OpLink, NewName: name})
	if err != nil {
		return status(err)
	}
	f.fillEntry(to, name, &r.Attributes, out)
	return fuse.OK
}

// callWithTarget sends a request about the node at, with to as its target directory, and waits for the reply.
func (f *filesystem) callWithTarget(from caller, at, to *node, req *wire.Request) (*wire.Reply, error) {
	var err error
	req.To, err = f.nodes.pathRef(to)
	if err != nil {
		return nil, err
	}
	return f.call(from, at, req)
}

// Readlink implements [fuse.RawFileSystem].
func (f *filesystem) Readlink(cancel <-chan struct{}, in *fuse.InHeader) ([]byte, fuse.Status) {
	r, err := f.call(f.caller(cancel, in), f.nodes.get(in.NodeId), &wire.Request{Operation: wire.OpReadlink})
	if err != nil {
		return nil, status(err)
	}
	return []byte(r.Text), fuse.OK
}

// Unlink implements [fuse.RawFileSystem].
func (f *filesystem) Unlink(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return f.remove(f.caller(cancel, in), in.NodeId, name, wire.OpUnlink)
}

// Rmdir implements [fuse.RawFileSystem].
func (f *filesystem) Rmdir(cancel <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return f.remove(f.caller(cancel, in), in.NodeId, name, wire.OpRmdir)
}

func (f *filesystem) remove(from caller, dirID uint64, name string, op wire.Operation) fuse.Status {
	dir := f.nodes.get(dirID)
	if err := f.prepareUnlink(from, f.nodes.child(dir, name)); err != nil {
		return status(err)
	}
	_, err := f.call(from, dir, &wire.Request{Operation: op, Name: name})
	if err == nil || errors.Is(err, syscall.ENOENT) {
		f.nodes.unlink(dir, name)
	}
	return status(err)
}

// prepareUnlink opens a file's lazy handles and sends its queued writes. The client can do neither once the
// file has lost its name.
func (f *filesystem) prepareUnlink(from caller, n *node) error {
	f.openLazyHandles(from, n)
	return n.sync(from)
}

// Rename implements [fuse.RawFileSystem].
func (f *filesystem) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	if in.Flags != 0 {
		return fuse.EINVAL // not every client platform supports the flags; callers fall back
	}
	from := f.caller(cancel, &in.InHeader)
	oldDir := f.nodes.get(in.NodeId)
	newDir := f.nodes.get(in.Newdir)
	// Send the writes first, so that the new name never has partial content.
	moved := f.nodes.child(oldDir, name)
	if err := moved.sync(from); err != nil {
		return status(err)
	}
	replaced := f.nodes.child(newDir, newName)
	if err := f.prepareUnlink(from, replaced); err != nil {
		return status(err)
	}
	req := &wire.Request{Operation: wire.OpRename, Name: name, NewName: newName}
	if _, err := f.callWithTarget(from, oldDir, newDir, req); err != nil {
		return status(err)
	}
	f.nodes.rename(oldDir, name, newDir, newName)
	return fuse.OK
}

// OpenDir implements [fuse.RawFileSystem]. It lists the directory, so that errors surface at open.
// BusyBox treats a directory that it can open but not read as empty, and its mv would then delete
// files that it has not copied.
func (f *filesystem) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	h := &handle{node: n}
	if s := f.loadEntries(f.caller(cancel, &in.InHeader), h); !s.Ok() {
		return s
	}
	out.Fh = f.addHandle(h)
	return fuse.OK
}

// loadEntries stores the directory's current entries in the handle.
func (f *filesystem) loadEntries(from caller, h *handle) fuse.Status {
	sess, err := f.remote.ready(from)
	if err != nil {
		return status(err)
	}
	h.listStart = time.Now()
	f.ensureListed(from, sess, h.node)
	entries, cached := sess.cache.entries(h.node.fileID)
	if !cached {
		r, err := f.call(from, h.node, &wire.Request{Operation: wire.OpList})
		if errors.Is(err, syscall.ENOENT) {
			return fuse.Status(syscall.ESTALE) // readdir(3) treats ENOENT as the end of the directory
		}
		if err != nil {
			return status(err)
		}
		entries = r.Listings[0].Entries
	}
	dir := wire.Attributes{ID: h.node.fileID, Type: wire.TypeDir}
	// Programs tend to open files in this order, which prefetchCandidates relies on.
	slices.SortFunc(entries, func(a, b wire.Entry) int { return strings.Compare(a.Name, b.Name) })
	entries = f.withoutShadowed(h.node, entries)
	h.entries = append([]wire.Entry{{Name: ".", Attributes: dir}, {Name: "..", Attributes: dir}}, entries...)
	h.listEnd = time.Now()
	return fuse.OK
}

// isOutdated reports whether the entries that OpenDir has listed must be listed again. The kernel blocks
// renames during readdir, but not between opendir and the first readdir.
func (f *filesystem) isOutdated(h *handle) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.lastDirChange.After(h.listStart) || time.Since(h.listEnd) > time.Second
}

// ReleaseDir implements [fuse.RawFileSystem].
func (f *filesystem) ReleaseDir(in *fuse.ReleaseIn) { f.removeHandle(in.Fh) }

// FsyncDir implements [fuse.RawFileSystem].
func (f *filesystem) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	_, err := f.call(f.caller(cancel, &in.InHeader), f.nodes.get(in.NodeId), &wire.Request{Operation: wire.OpSync})
	return status(err)
}

// ReadDir implements [fuse.RawFileSystem].
func (f *filesystem) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	return f.readDir(from, in, func(e fuse.DirEntry, _ *node, _ *wire.Attributes) bool {
		return out.AddDirEntry(e)
	})
}

// ReadDirPlus implements [fuse.RawFileSystem].
func (f *filesystem) ReadDirPlus(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	from := f.caller(cancel, &in.InHeader)
	// While disconnected, OpenDir's names are returned without attributes: some programs take an error for the end.
	sess, err := f.remote.ready(from)
	isConnected := err == nil
	return f.readDir(from, in, func(e fuse.DirEntry, dir *node, attr *wire.Attributes) bool {
		to := out.AddDirLookupEntry(e)
		if to == nil {
			return false
		}
		isDotOrDotDot := e.Off <= 2
		if !isConnected || isDotOrDotDot {
			return true
		}
		if !f.hasQueuedWrites(attr.ID) && sess.cache.isCurrent(attr) {
			f.fillEntry(dir, e.Name, attr, to)
		}
		return true
	})
}

// readDir calls add for each entry until the buffer is full. Reading from offset 0 again lists the
// directory again.
func (f *filesystem) readDir(from caller, in *fuse.ReadIn, add func(fuse.DirEntry, *node, *wire.Attributes) bool) fuse.Status {
	h := f.handle(in.Fh)
	if in.Offset == 0 {
		if s := f.rewindDir(from, h); !s.Ok() {
			return s
		}
	}
	h.readStarted = true
	for i := in.Offset; i < uint64(len(h.entries)); i++ {
		e := &h.entries[i]
		entry := fuse.DirEntry{Name: e.Name, Mode: modeOf(e.Attributes.Type), Ino: f.nodes.inodeNumber(e.Attributes.ID), Off: i + 1}
		if !add(entry, h.node, &e.Attributes) {
			break
		}
	}
	return fuse.OK
}

// rewindDir brings a handle's entries up to date for a read from offset 0.
func (f *filesystem) rewindDir(from caller, h *handle) fuse.Status {
	if h.readStarted {
		return f.loadEntries(from, h)
	}
	if f.isOutdated(h) {
		_ = f.loadEntries(from, h) // the first read can fall back to the entries from OpenDir
	}
	return fuse.OK
}
