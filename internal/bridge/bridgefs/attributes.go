package bridgefs

import (
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// GetAttr implements [fuse.RawFileSystem].
func (f *filesystem) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	attr, err := f.stat(f.caller(cancel, &in.InHeader), f.nodes.get(in.NodeId))
	if err != nil {
		f.expectRetry(&in.InHeader, err)
		return status(err)
	}
	out.SetTimeout(kernelCacheTTL)
	f.fillAttr(&attr, &out.Attr)
	return fuse.OK
}

// stat returns a node's attributes, from the cache if possible.
func (f *filesystem) stat(from caller, n *node) (wire.Attributes, error) {
	if n == nil {
		return wire.Attributes{}, syscall.ESTALE
	}
	sess, err := f.remote.ready(from)
	if err != nil {
		return wire.Attributes{}, err
	}
	// The kernel asks for the attributes between tar's utimensat and its fchmod. If the queue ends by setting the
	// mtime, the result is known without waiting for it.
	if queued := n.writes.queued(); queued.Mask&wire.AttrMtime != 0 {
		if attr, cached := f.cachedAttr(sess, n); cached {
			return queued.applyTo(attr), nil
		}
	}
	if err := n.sync(from); err != nil {
		return wire.Attributes{}, err
	}
	if n.typ == wire.TypeDir {
		f.ensureListed(from, sess, n)
		if attr, cached := sess.cache.dirAttr(n.fileID); cached {
			return attr, nil
		}
	}
	if attr, cached := f.cachedAttr(sess, n); cached {
		return attr, nil
	}
	r, err := f.call(from, n, &wire.Request{Operation: wire.OpStat})
	if b := f.replacedContent(sess, n, err); b != nil {
		attr := b.attr
		attr.Links = 0
		return attr, nil
	}
	if err != nil {
		return wire.Attributes{}, err
	}
	return r.Attributes, nil
}

// cachedAttr returns a node's attributes if the metadata cache has valid ones.
func (f *filesystem) cachedAttr(sess *session, n *node) (attr wire.Attributes, cached bool) {
	for _, d := range f.nodes.dentriesOf(n) {
		if attr, cached := sess.cache.lookup(d.dir.fileID, d.name); cached && attr.ID == n.fileID {
			return attr, true
		}
	}
	return attr, false
}

// SetAttr implements [fuse.RawFileSystem]. Files have no owner of their own, so chown, which the kernel
// permits only for root, succeeds without effect. tar, cp -a and rsync -a would fail otherwise.
func (f *filesystem) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	attr, err := f.setAttr(f.caller(cancel, &in.InHeader), f.nodes.get(in.NodeId), changeOf(in))
	if err != nil {
		return status(err)
	}
	f.fillAttr(&attr, &out.Attr)
	return fuse.OK
}

func (f *filesystem) setAttr(from caller, n *node, change attrChange) (wire.Attributes, error) {
	if n == nil || change.Mask == 0 {
		return f.stat(from, n)
	}
	if attr, isQueued := f.queueSetAttr(from, n, change); isQueued {
		return attr, nil
	}
	if err := n.sync(from); err != nil {
		return wire.Attributes{}, err
	}
	writeErr := n.writes.lastError()
	f.openLazyHandles(from, n)
	r, err := f.call(from, n, change.request(wire.OpSetAttr))
	if err != nil {
		return wire.Attributes{}, err
	}
	if change.Mask&wire.AttrSize != 0 && change.Size == 0 {
		n.writes.clearError(writeErr)
	}
	return r.Attributes, nil
}

// queueSetAttr adds a change of the mode or times to the writes of a file that is being created, so that
// they share a round trip. As with a write, close reports its failure. It returns the resulting
// attributes, or false if the change has to be sent by itself.
func (f *filesystem) queueSetAttr(from caller, n *node, change attrChange) (wire.Attributes, bool) {
	if !change.isPredictable() {
		return wire.Attributes{}, false
	}
	handles := f.nodes.handles(n)
	if len(handles) != 1 || !handles[0].isCreating.Load() {
		return wire.Attributes{}, false
	}
	sess, err := f.remote.ready(from)
	if err != nil {
		return wire.Attributes{}, false
	}
	// Read the queue before the cache, so that a chunk that completes in between is in at least one of them.
	queued := n.writes.queued()
	attr, cached := f.cachedAttr(sess, n)
	if !cached {
		return wire.Attributes{}, false
	}
	if err := f.enqueue(from, handles[0], 0, nil, change); err != nil {
		return wire.Attributes{}, false
	}
	return queued.then(change).applyTo(attr), true
}

// attrChange has the fields of [wire.OpSetAttr].
type attrChange struct {
	Mask         wire.AttrMask
	Mode, Size   uint64
	Mtime, Atime int64
}

func changeOf(in *fuse.SetAttrIn) (c attrChange) {
	if size, ok := in.GetSize(); ok {
		c.Mask |= wire.AttrSize
		c.Size = size
	}
	if mode, ok := in.GetMode(); ok {
		c.Mask |= wire.AttrMode
		c.Mode = uint64(mode) & 0o7777
	}
	if mtime, ok := in.GetMTime(); ok {
		c.Mask |= wire.AttrMtime
		c.Mtime = mtime.UnixNano()
	}
	if atime, ok := in.GetATime(); ok {
		c.Mask |= wire.AttrAtime
		c.Atime = atime.UnixNano()
	}
	if in.Valid&fuse.FATTR_MTIME_NOW != 0 {
		c.Mtime = wire.TimeNow
	}
	if in.Valid&fuse.FATTR_ATIME_NOW != 0 {
		c.Atime = wire.TimeNow
	}
	return c
}

// isPredictable reports whether the mount can tell the resulting attributes without asking the client.
func (c attrChange) isPredictable() bool {
	resizes := c.Mask&wire.AttrSize != 0
	setsSpecialBits := c.Mode > 0o777
	usesClientClock := c.Mtime == wire.TimeNow || c.Atime == wire.TimeNow
	return !resizes && !setsSpecialBits && !usesClientClock
}

func (c attrChange) request(op wire.Operation) *wire.Request {
	return &wire.Request{Operation: op, Mask: c.Mask, Mode: c.Mode, Size: c.Size, Mtime: c.Mtime, Atime: c.Atime}
}

// then returns the change that has the effect of c followed by next, apart from next's size.
func (c attrChange) then(next attrChange) attrChange {
	c.Mask |= next.Mask
	if next.Mask&wire.AttrMode != 0 {
		c.Mode = next.Mode
	}
	if next.Mask&wire.AttrMtime != 0 {
		c.Mtime = next.Mtime
	}
	if next.Mask&wire.AttrAtime != 0 {
		c.Atime = next.Atime
	}
	return c
}

// applyTo returns the attributes after the change. The file grows to Size.
func (c attrChange) applyTo(attr wire.Attributes) wire.Attributes {
	before := attrChange{Mode: attr.Mode, Mtime: attr.Mtime, Atime: attr.Atime}
	after := before.then(c)
	attr.Mode, attr.Mtime, attr.Atime = after.Mode, after.Mtime, after.Atime
	attr.Size = max(attr.Size, c.Size)
	return attr
}
