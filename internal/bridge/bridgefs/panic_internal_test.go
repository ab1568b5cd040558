package bridgefs

import (
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/internal/fuselog"
	"github.com/datalayer/node-mounts/test/textlog"
)

// oneFile is a filesystem that is not mounted, whose root has one small file, "a".
func oneFile() (f *filesystem, t *talk, root, file *node) {
	f, t = newFilesystem(&Options{}), &talk{view: newView()}
	dir := wire.Attributes{ID: wire.ID{Inode: 1}, Kind: wire.Folder}
	is := wire.Attributes{ID: wire.ID{Inode: 2}, Kind: wire.File, Size: 1, Links: 1}
	f.nodes.begin(dir.ID)
	t.view.answered(&wire.Request{Operation: wire.List}, &wire.Reply{
		Interval: wire.Interval{Begun: 1, Ended: 2},
		Listings: []wire.Listing{{Folder: dir, Watched: 1, Entries: []wire.Entry{{Name: "a", Attributes: is}}}},
	})
	root = f.nodes.get(1)
	return f, t, root, f.nodes.seen(root, "a", &is)
}

func TestAFileCanBeUnlinkedWhileItIsOpened(*testing.T) {
	f, session, root, file := oneFile()
	done := make(chan struct{})
	var unlinker sync.WaitGroup
	defer unlinker.Wait()
	defer close(done)
	unlinker.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				f.nodes.removed(root, "a")
				f.nodes.seen(root, "a", &wire.Attributes{ID: file.id, Kind: wire.File})
			}
		}
	})
	for range 200_000 {
		f.hasWhole(session, file)
	}
}

// Read looks up the session, finds none, and its request then goes over the next one.
func TestAReadThatBeganWithoutAConnectionCanFindItsFileReplaced(t *testing.T) {
	f, _, _, file := oneFile()
	file.whole = &block{}
	if b := f.replaced(nil, file, syscall.ESTALE); b != nil {
		t.Error("content of an earlier connection is served")
	}
}

// The client's filesystem gives the inode number of a removed file to a new directory.
func TestAChangeInADirectoryWithTheIDOfAKnownFileIsIgnored(t *testing.T) {
	f, _, root, file := oneFile()
	other := f.nodes.seen(root, "b", &wire.Attributes{ID: wire.ID{Inode: 3}, Kind: wire.File})
	f.nodes.hear(&wire.News{Notices: []wire.Notice{{Folder: file.id, Name: "b", Attributes: wire.Attributes{ID: other.id, Kind: wire.File}}}})
	if names := f.nodes.namesOf(other); len(names) != 1 {
		t.Errorf("the file has %d names", len(names))
	}
}

func TestAResponseWithoutItsListingIsAnError(t *testing.T) {
	for _, op := range []wire.Operation{wire.List, wire.Contents} {
		_, session, _, _ := oneFile()
		if _, err := session.result(&wire.Request{Operation: op}, &wire.Reply{Interval: wire.Interval{Begun: 3, Ended: 4}}); status(err) != fuse.EIO {
			t.Errorf("operation %d: %v", op, err)
		}
	}
}

func TestAPanicInAHandlerLeavesNothingLocked(t *testing.T) {
	f, session, _, file := oneFile()
	session.waiting = map[uint64]chan *wire.Reply{} // and no link: sending panics
	f.remote.set(session)
	fh := f.opened(file, wire.ForWriting, nil, session, &wire.Reply{Handle: 1})
	for name, handler := range map[string]func(){
		"release": func() { f.Release(nil, &fuse.ReleaseIn{Fh: fh + 1}) },
		"create":  func() { f.opened(nil, wire.ForReading, nil, session, &wire.Reply{}) },
		"write":   func() { f.Write(nil, &fuse.WriteIn{Fh: fh}, []byte("x")) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s did not panic", name)
				}
			}()
			handler()
		}()
		if !f.nodes.mu.TryLock() {
			t.Fatalf("%s left the nodes locked", name)
		}
		f.nodes.mu.Unlock()
	}
	if status := f.Flush(nil, &fuse.FlushIn{Fh: fh}); status != fuse.EIO {
		t.Errorf("close after a write that panicked: %v", status)
	}
}

func TestAPanicInAHandlerIsLoggedAndFailsOnlyItsRequest(t *testing.T) {
	f, session, _, _ := oneFile()
	session.waiting = map[uint64]chan *wire.Reply{} // and no link: sending panics
	f.remote.set(session)
	var log textlog.Log
	dir := t.TempDir()
	if err := f.mount(&Options{Folder: dir, Log: &log}); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) }()
	go f.server.Serve()
	if err := syscall.Statfs(dir, &syscall.Statfs_t{}); !errors.Is(err, syscall.EIO) {
		t.Errorf("statfs: %v", err)
	}
	if !fuselog.IsPanic(log.String()) || !strings.Contains(log.String(), "(*filesystem).StatFs") {
		t.Errorf("the log is %q", log.String())
	}
	if err := syscall.Stat(dir+"/a", &syscall.Stat_t{}); err != nil {
		t.Errorf("the next request: %v", err)
	}
}
