package share

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/test/soak"
)

// A hostile sandbox tries to reach files outside the shared folder, and excluded ones inside it, while
// links and directories change constantly.
//
//soak:also filesystems
func TestNothingOutsideTheFolderOrExcludedIsReadOrChanged(t *testing.T) {
	tries := soak.Size(20_000, 1_000_000)
	outside := t.TempDir()
	shared := filepath.Join(outside, "shared")
	secret := filepath.Join(outside, "secret")
	const content = "the secret"
	must(t, os.MkdirAll(filepath.Join(shared, "a/b"), 0o755))
	must(t, os.WriteFile(secret, []byte(content), 0o600))
	must(t, os.WriteFile(filepath.Join(shared, "a/file"), []byte("a file"), 0o644))
	must(t, os.Symlink(outside, filepath.Join(shared, "up")))
	must(t, os.Symlink("..", filepath.Join(shared, "a/up")))
	must(t, os.Symlink(secret, filepath.Join(shared, "link")))
	must(t, unix.Mkfifo(filepath.Join(shared, "fifo"), 0o644))
	must(t, os.Symlink("/", filepath.Join(shared, "root")))

	hidden := []string{secret, filepath.Join(shared, "hidden/secret"), filepath.Join(shared, "c/secret")}
	for _, path := range hidden[1:] {
		must(t, os.Mkdir(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}

	f := open(t, shared, false)
	must(t, f.Exclude("hidden/\n/c/secret"))
	stop := make(chan struct{})
	var others sync.WaitGroup
	defer others.Wait()
	defer close(stop)
	others.Go(func() { swap(stop, shared) })

	s := &session{folder: f, files: map[uint64]*os.File{}}
	words := []string{"", ".", "..", "a", "b", "up", "link", "root", "secret", "file", "fifo", "swapped", "new", "/", "shared", "hidden", "c", "a/b", "\x00", "Up", "ｕｐ", "..\\", outside}
	random := soak.Rand(t)
	word := func() string { return words[random.IntN(len(words))] }
	path := func() string {
		var parts []string
		for range random.IntN(4) {
			parts = append(parts, word())
		}
		return strings.Join(parts, "/")
	}
	done := map[wire.Operation]int{}
	for n := 0; n < tries || len(done) < int(wire.OpFlush) && n < 10*tries; n++ { // some are seldom possible
		req := &wire.Request{
			Operation: wire.Operation(1 + random.IntN(int(wire.OpFlush))), At: wire.FileRef{Path: path(), Handle: max(1, s.lastHandle-random.Uint64N(20))}, To: wire.FileRef{Path: path()},
			Name: word(), NewName: word(), Names: []string{word(), word()}, Size: 100, Flags: wire.Flags(random.IntN(64)),
			Mask: wire.AttrMask(random.IntN(16)), Mode: 0o777, Text: []string{secret, "../secret", "hidden", path()}[random.IntN(4)], Data: []byte("changed"),
		}
		reply := &wire.Reply{}
		if s.dispatch(req, reply) == nil {
			done[req.Operation]++
		}
		if bytes.Contains(reply.Encode(nil), []byte(content)) {
			t.Fatalf("the reply to %+v contains the secret", req)
		}
		if len(s.files) > 100 {
			for handle := range s.files {
				_ = s.closeFile(handle)
			}
		}
	}
	for _, path := range hidden {
		text, err := os.ReadFile(path)
		if err != nil || string(text) != content {
			t.Errorf("%s is %q now: %v", path, text, err)
		}
	}
	entries, err := os.ReadDir(outside)
	if err != nil || len(entries) != 2 {
		t.Errorf("beside the folder there is %v now: %v", entries, err)
	}
	for o := wire.OpHello; o <= wire.OpFlush; o++ {
		if done[o] == 0 {
			t.Errorf("operation %d never did anything", o)
		}
	}
}

// swap has a name be a folder, and then a link that leads outside, again and again.
func swap(stop chan struct{}, shared string) {
	at, folder, link := filepath.Join(shared, "swapped"), filepath.Join(shared, "f"), filepath.Join(shared, "l")
	_ = errors.Join(os.Mkdir(folder, 0o755), os.Symlink("..", link))
	_ = os.Rename(folder, at)
	for {
		select {
		case <-stop:
			return
		default:
			_ = unix.Renameat2(unix.AT_FDCWD, link, unix.AT_FDCWD, at, unix.RENAME_EXCHANGE)
		}
	}
}

func TestOnlyFilesDirectoriesAndLinksAreSeen(t *testing.T) {
	dir := t.TempDir()
	others := map[string]uint32{"fifo": unix.S_IFIFO, "socket": unix.S_IFSOCK, "device": unix.S_IFCHR}
	for name, typ := range others {
		must(t, unix.Mknod(filepath.Join(dir, name), typ|0o644, int(unix.Mkdev(1, 3)))) // a device is /dev/null
	}
	must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o644))
	f := open(t, dir, false)
	s := &session{folder: f, files: map[uint64]*os.File{}}
	reply := &wire.Reply{}
	must(t, s.dispatch(&wire.Request{Operation: wire.OpList}, reply))
	if entries := reply.Listings[0].Entries; len(entries) != 1 || entries[0].Name != "file" {
		t.Errorf("the folder has %+v", entries)
	}
	for name := range others {
		if err := s.dispatch(&wire.Request{Operation: wire.OpOpen, At: wire.FileRef{Path: name}, Flags: wire.FlagRead}, reply); !errors.Is(err, syscall.EACCES) {
			t.Errorf("opening a %s: %v", name, err)
		}
	}
}

func TestAReadOnlyFolderIsNotChanged(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "file"), []byte("a"), 0o644))
	f := open(t, dir, true)
	s := &session{folder: f, files: map[uint64]*os.File{}}
	at := wire.FileRef{Path: "file"}
	for _, req := range []wire.Request{
		{Operation: wire.OpOpen, At: at, Flags: wire.FlagRead | wire.FlagWrite},
		{Operation: wire.OpOpen, At: at, Flags: wire.FlagRead | wire.FlagTruncate},
		{Operation: wire.OpCreate, Name: "new", Flags: wire.FlagWrite},
		{Operation: wire.OpSetAttr, At: at, Mask: wire.AttrSize},
		{Operation: wire.OpMkdir, Name: "new", Mode: 0o755},
		{Operation: wire.OpUnlink, Name: "file"},
		{Operation: wire.OpRename, Name: "file", NewName: "new"},
		{Operation: wire.OpLink, At: at, NewName: "new"},
		{Operation: wire.OpSymlink, Name: "new", Text: "file"},
	} {
		if err := s.dispatch(&req, &wire.Reply{}); !errors.Is(err, syscall.EROFS) {
			t.Errorf("%+v: %v", req, err)
		}
	}
}

// Colleagues share a folder that has new files belong to their group.
func TestMkdirInheritsTheGroupOfASetgidParent(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o775|os.ModeSetgid))
	s := &session{folder: open(t, dir, false), files: map[uint64]*os.File{}}
	must(t, s.dispatch(&wire.Request{Operation: wire.OpMkdir, Name: "new", Mode: 0o755}, &wire.Reply{}))
	if attr, err := os.Stat(filepath.Join(dir, "new")); err != nil || attr.Mode() != os.ModeDir|os.ModeSetgid|0o755 {
		t.Errorf("it has %v, %v", attr.Mode(), err)
	}
}
