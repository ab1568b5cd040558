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

// mostSwept is how many entries are asked for when somebody goes through all folders.
const mostSwept = 10_000

// entry tells the kernel of what has a name in a folder.
func (f *filesystem) entry(in *node, name string, is *wire.Attributes, out *fuse.EntryOut) {
	out.NodeId = f.nodes.seen(in, name, is).number
	out.SetEntryTimeout(believed)
	out.SetAttrTimeout(believed)
	f.attributes(is, &out.Attr)
}

// make asks for something new in a folder.
func (f *filesystem) make(dir uint64, name string, q *wire.Request, out *fuse.EntryOut) fuse.Status {
	in := f.nodes.get(dir)
	q.Name = name
	r, err := f.ask(in, q)
	if err != nil {
		return status(err)
	}
	f.entry(in, name, &r.Attributes, out)
	return fuse.OK
}

// Lookup implements [fuse.RawFileSystem].
func (f *filesystem) Lookup(_ <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	dir, t := f.nodes.get(in.NodeId), f.remote.now()
	if t == nil || dir == nil {
		return fuse.Status(errGone)
	}
	f.list(t, dir)
	is, err := f.find(t, dir, name)
	if err != nil {
		return status(err)
	}
	if is.Kind == 0 {
		f.nodes.removed(dir, name)
		return fuse.ENOENT
	}
	f.entry(dir, name, &is, out)
	return fuse.OK
}

// find says what a name in a folder leads to: to nothing where it has no kind. The kernel
// believes it, and may have written more to that file than has arrived. So this arrives first.
func (f *filesystem) find(t *talk, dir *node, name string) (wire.Attributes, error) {
	n := f.nodes.child(dir, name)
	for {
		if n != nil {
			n.writes.settle()
		}
		is, known := t.view.look(dir.id, name)
		if !known {
			r, err := f.ask(dir, &wire.Request{Operation: wire.Stat, Name: name})
			if errors.Is(err, syscall.ENOENT) {
				return wire.Attributes{}, nil
			}
			if err != nil {
				return wire.Attributes{}, err
			}
			is = r.Attributes
		}
		now := f.nodes.of(is.ID)
		if now == nil || now == n {
			return is, nil
		}
		n = now // others have put it there
	}
}

// list learns all names in a folder, unless they are known or too many.
func (f *filesystem) list(t *talk, n *node) {
	if _, isNew := t.view.begin(n.id); !isNew {
		return
	}
	if names := f.nodes.namesOf(n); len(names) > 0 && t.view.sweeps(names[0].in.id) {
		_, _ = f.ask(names[0].in, &wire.Request{Operation: wire.List, Size: mostSwept}) // as below
	}
	folder, _ := t.view.begin(n.id)
	folder.asking.Lock()
	defer folder.asking.Unlock()
	if _, isNew := t.view.begin(n.id); isNew {
		// An error is one of whoever asks for what is in it.
		_, _ = f.ask(n, &wire.Request{Operation: wire.List})
	}
}

// Mkdir implements [fuse.RawFileSystem].
func (f *filesystem) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	return f.make(in.NodeId, name, &wire.Request{Operation: wire.Mkdir, Mode: uint64(in.Mode)}, out)
}

// Symlink implements [fuse.RawFileSystem].
func (f *filesystem) Symlink(_ <-chan struct{}, in *fuse.InHeader, to, name string, out *fuse.EntryOut) fuse.Status {
	return f.make(in.NodeId, name, &wire.Request{Operation: wire.Symlink, Text: to}, out)
}

// Mknod implements [fuse.RawFileSystem]: there are no devices, FIFOs and sockets.
func (f *filesystem) Mknod(_ <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	if in.Mode&syscall.S_IFMT != syscall.S_IFREG {
		return fuse.EPERM
	}
	var made fuse.CreateOut
	s := f.Create(nil, &fuse.CreateIn{InHeader: in.InHeader, Flags: syscall.O_EXCL, Mode: in.Mode}, name, &made)
	if s == fuse.OK {
		*out = made.EntryOut
		f.Release(nil, &fuse.ReleaseIn{Fh: made.Fh})
	}
	return s
}

// Link implements [fuse.RawFileSystem].
func (f *filesystem) Link(_ <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	n, to := f.nodes.get(in.Oldnodeid), f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	n.writes.settle()
	r, err := f.askTwo(n, to, &wire.Request{Operation: wire.Link, NewName: name})
	if err != nil {
		return status(err)
	}
	f.entry(to, name, &r.Attributes, out)
	return fuse.OK
}

// askTwo is ask for what concerns a second folder.
func (f *filesystem) askTwo(at, to *node, q *wire.Request) (*wire.Reply, error) {
	var err error
	if q.To, err = f.nodes.place(to, nil); err != nil {
		return nil, err
	}
	return f.ask(at, q)
}

// Readlink implements [fuse.RawFileSystem].
func (f *filesystem) Readlink(_ <-chan struct{}, in *fuse.InHeader) ([]byte, fuse.Status) {
	r, err := f.ask(f.nodes.get(in.NodeId), &wire.Request{Operation: wire.Readlink})
	if err != nil {
		return nil, status(err)
	}
	return []byte(r.Text), fuse.OK
}

// Unlink implements [fuse.RawFileSystem].
func (f *filesystem) Unlink(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return f.remove(in.NodeId, name, wire.Remove)
}

// Rmdir implements [fuse.RawFileSystem].
func (f *filesystem) Rmdir(_ <-chan struct{}, in *fuse.InHeader, name string) fuse.Status {
	return f.remove(in.NodeId, name, wire.Rmdir)
}

func (f *filesystem) remove(dir uint64, name string, how wire.Operation) fuse.Status {
	in := f.nodes.get(dir)
	f.openFully(f.nodes.child(in, name))
	_, err := f.ask(in, &wire.Request{Operation: how, Name: name})
	if err == nil || errors.Is(err, syscall.ENOENT) {
		f.nodes.removed(in, name)
	}
	return status(err)
}

// Rename implements [fuse.RawFileSystem].
func (f *filesystem) Rename(_ <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	if in.Flags != 0 {
		return fuse.EINVAL // not every computer can: programs do without
	}
	from, to := f.nodes.get(in.NodeId), f.nodes.get(in.Newdir)
	f.openFully(f.nodes.child(to, newName))
	if _, err := f.askTwo(from, to, &wire.Request{Operation: wire.Rename, Name: name, NewName: newName}); err != nil {
		return status(err)
	}
	f.nodes.renamed(from, name, to, newName)
	return fuse.OK
}

// OpenDir implements [fuse.RawFileSystem]. It asks for the names: BusyBox takes a folder that it can open
// and not read for an empty one, and its mv would remove what it has not copied.
func (f *filesystem) OpenDir(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	h := &handle{of: n}
	if s := f.readNames(h); !s.Ok() {
		return s
	}
	out.Fh = f.keep(h)
	return fuse.OK
}

// readNames has an open folder show what is in it now.
func (f *filesystem) readNames(h *handle) fuse.Status {
	t := f.remote.now()
	if t == nil {
		return fuse.Status(errGone)
	}
	h.asked = time.Now()
	f.list(t, h.of)
	entries, known := t.view.entries(h.of.id)
	if !known {
		r, err := f.ask(h.of, &wire.Request{Operation: wire.List})
		if errors.Is(err, syscall.ENOENT) {
			return fuse.Status(syscall.ESTALE) // programs take ENOENT for the end of a folder
		}
		if err != nil {
			return status(err)
		}
		entries = r.Listings[0].Entries
	}
	folder := wire.Attributes{ID: h.of.id, Kind: wire.Folder}
	slices.SortFunc(entries, func(a, b wire.Entry) int { return strings.Compare(a.Name, b.Name) }) // as next gives them
	h.entries = append([]wire.Entry{{Name: ".", Attributes: folder}, {Name: "..", Attributes: folder}}, entries...)
	h.got = time.Now()
	return fuse.OK
}

// isOutdated says whether to ask again for the names that OpenDir has got. The kernel holds back
// renames while a folder is read, but not while it is opened.
func (f *filesystem) isOutdated(h *handle) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.named.After(h.asked) || time.Since(h.got) > time.Second
}

// ReleaseDir implements [fuse.RawFileSystem].
func (f *filesystem) ReleaseDir(in *fuse.ReleaseIn) { f.take(in.Fh) }

// FsyncDir implements [fuse.RawFileSystem].
func (f *filesystem) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	_, err := f.ask(f.nodes.get(in.NodeId), &wire.Request{Operation: wire.Sync})
	return status(err)
}

// ReadDir implements [fuse.RawFileSystem].
func (f *filesystem) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return f.readDir(in, func(e fuse.DirEntry, _ *node, _ *wire.Attributes) bool { return out.AddDirEntry(e) })
}

// ReadDirPlus implements [fuse.RawFileSystem].
func (f *filesystem) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	t := f.remote.now()
	if t == nil {
		return fuse.Status(errGone)
	}
	return f.readDir(in, func(e fuse.DirEntry, dir *node, is *wire.Attributes) bool {
		to := out.AddDirLookupEntry(e)
		n := f.nodes.of(is.ID)
		if to != nil && e.Off > 2 && (n == nil || n.writes.settled()) && t.view.isLast(is) {
			f.entry(dir, e.Name, is, to)
		}
		return to != nil
	})
}

// readDir adds entries until there is no room. Whoever reads from the beginning sees what is
// there now.
func (f *filesystem) readDir(in *fuse.ReadIn, add func(fuse.DirEntry, *node, *wire.Attributes) bool) fuse.Status {
	h := f.handle(in.Fh)
	if in.Offset == 0 && (h.isRead || f.isOutdated(h)) {
		if s := f.readNames(h); !s.Ok() && h.isRead { // the first time it has those of OpenDir
			return s
		}
	}
	h.isRead = true
	for i := in.Offset; i < uint64(len(h.entries)); i++ {
		e := &h.entries[i]
		entry := fuse.DirEntry{Name: e.Name, Mode: modeOf(e.Attributes.Kind), Ino: f.nodes.inode(e.Attributes.ID), Off: i + 1}
		if !add(entry, h.of, &e.Attributes) {
			break
		}
	}
	return fuse.OK
}
