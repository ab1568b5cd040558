package share

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// excluding shares a new folder with some files, whose content is their name. A name with a /
// at the end is a folder.
func excluding(t *testing.T, lines string, names ...string) (*session, string) {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		path := filepath.Join(dir, name)
		if strings.HasSuffix(name, "/") {
			must(t, os.MkdirAll(path, 0o755))
			continue
		}
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(name), 0o644))
	}
	f := open(t, dir, false)
	must(t, f.Exclude(lines))
	return &session{folder: f, files: map[uint64]*os.File{}}, dir
}

func TestExcludedFilesDoNotExistForAnyOperation(t *testing.T) {
	s, dir := excluding(t, ".env\nsecret/", ".env", "secret/plan", "file", "folder/", "moved")
	must(t, os.Symlink("secret", filepath.Join(dir, "link")))
	var moved wire.Reply
	must(t, s.dispatch(&wire.Request{Operation: wire.OpOpen, At: at("moved"), Flags: wire.FlagRead | wire.FlagWrite}, &moved))
	must(t, os.Rename(filepath.Join(dir, "moved"), filepath.Join(dir, "secret/moved")))
	open := wire.FileRef{Handle: moved.Handle}

	type try struct {
		wire.Request
		want error
	}
	none, refused := syscall.ENOENT, syscall.EACCES
	tries := map[wire.Operation][]try{
		wire.OpHello:     {{wire.Request{At: at(".env")}, nil}}, // it describes the root
		wire.OpStat:      {{wire.Request{At: at("secret/plan")}, none}, {wire.Request{Name: ".env"}, none}, {wire.Request{At: at("link"), Name: "plan"}, syscall.ENOTDIR}, {wire.Request{At: open}, refused}},
		wire.OpList:      {{wire.Request{At: at("secret")}, none}, {wire.Request{At: at("link")}, syscall.ENOTDIR}},
		wire.OpOpen:      {{wire.Request{At: at(".env")}, none}, {wire.Request{At: at("secret/plan")}, none}, {wire.Request{At: at("link/plan")}, none}},
		wire.OpCreate:    {{wire.Request{Name: ".env"}, refused}, {wire.Request{Name: "secret"}, refused}, {wire.Request{At: at("secret"), Name: "new"}, none}},
		wire.OpRead:      {{wire.Request{At: open, Size: 9}, refused}},
		wire.OpWrite:     {{wire.Request{At: open, Data: []byte("x")}, refused}},
		wire.OpSync:      {{wire.Request{At: at("secret")}, none}, {wire.Request{At: open}, refused}},
		wire.OpFlush:     {{wire.Request{At: open}, refused}},
		wire.OpClose:     {{wire.Request{At: wire.FileRef{Handle: 99}}, syscall.EBADF}},
		wire.OpSetAttr:   {{wire.Request{At: at(".env"), Mask: wire.AttrSize}, none}},
		wire.OpMkdir:     {{wire.Request{Name: ".env"}, refused}, {wire.Request{At: at("folder"), Name: "secret"}, refused}},
		wire.OpUnlink:    {{wire.Request{Name: ".env"}, none}},
		wire.OpRmdir:     {{wire.Request{Name: "secret"}, none}},
		wire.OpRename:    {{wire.Request{Name: ".env", NewName: "new"}, none}, {wire.Request{Name: "file", NewName: ".env"}, refused}, {wire.Request{Name: "folder", NewName: "secret"}, refused}, {wire.Request{Name: "file", To: at("secret"), NewName: "new"}, none}},
		wire.OpLink:      {{wire.Request{At: at(".env"), NewName: "new"}, none}, {wire.Request{At: at("file"), NewName: ".env"}, refused}},
		wire.OpSymlink:   {{wire.Request{Name: ".env", Text: "file"}, refused}},
		wire.OpReadlink:  {{wire.Request{At: at("secret/link")}, none}},
		wire.OpStatFS:    {{wire.Request{}, nil}}, // it names nothing
		wire.OpNoop:      {{wire.Request{}, nil}},
		wire.OpAllocate:  {{wire.Request{At: open, Size: 9}, refused}},
		wire.OpReadFiles: {{wire.Request{At: at("secret"), Names: []string{"plan"}, Size: 9}, none}, {wire.Request{Names: []string{".env"}, Size: 9}, nil}},
	}
	for o := wire.OpHello; ; o++ {
		if s.dispatch(&wire.Request{Operation: o}, &wire.Reply{}) == errors.ErrUnsupported { //nolint:errorlint // others are like it
			break
		}
		if len(tries[o]) == 0 {
			t.Errorf("operation %d is not tried", o)
		}
		for _, try := range tries[o] {
			try.Operation = o
			var reply wire.Reply
			if err := s.dispatch(&try.Request, &reply); !errors.Is(err, try.want) {
				t.Errorf("%+v: %v, want %v", try.Request, err, try.want)
			}
			if bytes.Contains(reply.Encode(nil), []byte(".env")) {
				t.Errorf("the reply to %+v contains an excluded name", try.Request)
			}
		}
	}
}

func TestListingsOmitExcludedFiles(t *testing.T) {
	s, _ := excluding(t, "*.key\n!keep.key\n/top\nbuild/\n**/deep/x", "a.key", "keep.key", "top", "sub/top", "build/out", "sub/build", "sub/deep/x", "sub/deep/y")
	var reply wire.Reply
	must(t, s.dispatch(&wire.Request{Operation: wire.OpList, Size: 100}, &reply))
	seen := map[string]bool{}
	for _, l := range reply.Listings {
		for _, e := range l.Entries {
			seen[e.Name] = true
		}
	}
	for name, want := range map[string]bool{"a.key": false, "keep.key": true, "top": true, "out": false, "build": true, "x": false, "y": true} {
		if seen[name] != want {
			t.Errorf("%s is listed: %t", name, seen[name])
		}
	}
	if len(reply.Listings[0].Entries) != 2 {
		t.Errorf("at the top there are %+v", reply.Listings[0].Entries)
	}
}

func TestADirectoryCannotBeRenamedToEscapeItsExcludes(t *testing.T) {
	s, _ := excluding(t, "/old/plan\n*.pyc\n/out/*.txt", "old/plan", "package/a.pyc", "package/a.py", "notes/a.txt", "full/a.pyc")
	for _, c := range []struct {
		from, to string
		want     error
	}{
		{"old", "new", syscall.EACCES},   // new/plan would be seen
		{"notes", "out", syscall.EACCES}, // out/a.txt would not
		{"package", "module", nil},
		{"module", "full", syscall.ENOTEMPTY},
	} {
		err := s.dispatch(&wire.Request{Operation: wire.OpRename, Name: c.from, NewName: c.to}, &wire.Reply{})
		if !errors.Is(err, c.want) {
			t.Errorf("%s to %s: %v, want %v", c.from, c.to, err, c.want)
		}
	}
	if err := s.dispatch(&wire.Request{Operation: wire.OpRmdir, Name: "full"}, &wire.Reply{}); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Errorf("a folder with only excluded files is removed: %v", err)
	}
}

func TestAnInvalidPatternIsRefused(t *testing.T) {
	if err := open(t, t.TempDir(), false).Exclude("*.key\n[a-"); err == nil {
		t.Error("it is passed over, and what it should hide is seen")
	}
}

// A disk of another computer is mounted in the folder, as by sshfs, and that computer is away.
func TestAnUnresponsiveExcludedMountBlocksNothing(t *testing.T) {
	s, dir := excluding(t, "remote", "remote/", "file")
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	must(t, err)
	must(t, unix.Mount("sshfs", filepath.Join(dir, "remote"), "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device)))
	t.Cleanup(func() { _ = unix.Unmount(filepath.Join(dir, "remote"), unix.MNT_DETACH) })
	late := time.AfterFunc(2*time.Minute, func() { _ = unix.Close(device) }) // fails every blocked call
	must(t, s.dispatch(&wire.Request{Operation: wire.OpList, Size: 100}, &wire.Reply{}))
	for _, req := range []wire.Request{{Operation: wire.OpStat, Name: "remote"}, {Operation: wire.OpMkdir, Name: "remote"}} {
		if s.dispatch(&req, &wire.Reply{}) == nil {
			t.Errorf("operation %d works", req.Operation)
		}
	}
	if !late.Stop() {
		t.Error("a request blocked on the excluded mount")
	}
	_ = unix.Close(device)
}
