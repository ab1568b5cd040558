package beneath_test

import (
	"context"
	"sync"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// storage is a filesystem of directories that overrides owners and modes, like an export that squashes
// root or an access point.
type storage struct {
	uid, gid uint32        // the owner of every directory, regardless of its creator
	mode     uint32        // the mode of every directory, 0 for the one asked for
	drops    uint32        // bits that a new directory is not given
	null     bool          // a mode of 0000 is reported unchanged
	chown    syscall.Errno // the result of chown
	chmod    syscall.Errno
	swapFor  string // what a link leads to that takes the place of a new directory at once

	mu    sync.Mutex
	calls calls
}

// calls records the calls that storage has received.
type calls struct {
	mkdirs  []uint32 // the mode of each
	chowns  int
	removed int
}

func (s *storage) received() calls {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.calls
}

// dirNode is one directory of a storage.
type dirNode struct {
	fs.Inode
	in       *storage
	uid, gid uint32
	mode     uint32
}

var (
	_ = fs.NodeGetattrer((*dirNode)(nil))
	_ = fs.NodeSetattrer((*dirNode)(nil))
	_ = fs.NodeMkdirer((*dirNode)(nil))
	_ = fs.NodeRmdirer((*dirNode)(nil))
)

func (f *dirNode) attr(out *fuse.Attr) {
	out.Mode, out.Uid, out.Gid, out.Nlink = f.mode, f.uid, f.gid, 2
}

func (f *dirNode) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	f.attr(&out.Attr)
	return 0
}

func (f *dirNode) Setattr(_ context.Context, _ fs.FileHandle, parent *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	if uid, ok := parent.GetUID(); ok {
		f.in.calls.chowns++
		if f.in.chown != 0 {
			return f.in.chown
		}
		f.uid = uid
	}
	if gid, ok := parent.GetGID(); ok {
		if f.in.chown != 0 {
			return f.in.chown
		}
		f.gid = gid
	}
	if mode, ok := parent.GetMode(); ok {
		if f.in.chmod != 0 {
			return f.in.chmod
		}
		if f.in.mode == 0 {
			f.mode = mode & 0o7777
		}
	}
	f.attr(&out.Attr)
	return 0
}

func (f *dirNode) Lookup(ctx context.Context, name string, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	child := f.GetChild(name)
	if child == nil {
		return nil, syscall.ENOENT
	}
	if f.in.swapFor != "" {
		link := &fs.MemSymlink{Data: []byte(f.in.swapFor)}
		return f.NewPersistentInode(ctx, link, fs.StableAttr{Mode: fuse.S_IFLNK}), 0
	}
	child.Operations().(*dirNode).attr(&out.Attr)
	return child, 0
}

func (f *dirNode) Mkdir(ctx context.Context, _ string, mode uint32, out *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	f.in.calls.mkdirs = append(f.in.calls.mkdirs, mode&0o7777)
	sub := &dirNode{in: f.in, uid: f.in.uid, gid: f.in.gid, mode: mode & 0o7777 &^ f.in.drops}
	if f.in.mode != 0 {
		sub.mode = f.in.mode
	}
	sub.attr(&out.Attr)
	return f.NewPersistentInode(ctx, sub, fs.StableAttr{Mode: fuse.S_IFDIR}), 0
}

func (f *dirNode) Rmdir(_ context.Context, name string) syscall.Errno {
	f.in.mu.Lock()
	defer f.in.mu.Unlock()
	if len(f.GetChild(name).Children()) > 0 {
		return syscall.ENOTEMPTY
	}
	f.in.calls.removed++
	return 0
}

// mount serves the storage. The kernel checks permissions by owner and mode, and
// asks for both each time.
func (s *storage) mount(t *testing.T) (dir string) {
	t.Helper()
	dir = t.TempDir()
	server, err := fs.Mount(dir, &dirNode{in: s, uid: 0, gid: 0, mode: 0o755}, &fs.Options{
		NullPermissions: s.null,
		MountOptions:    fuse.MountOptions{DirectMountStrict: true, AllowOther: true, Name: "folders", Options: []string{"default_permissions"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Unmount(); err != nil {
			t.Error(err)
		}
	})
	return dir
}
