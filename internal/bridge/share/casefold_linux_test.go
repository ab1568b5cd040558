package share

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// Where insideVariable is set, the tests run in a mount namespace of their own.
const insideVariable = "NODE_MOUNTS_SHARE_TEST"

func TestMain(m *testing.M) {
	if os.Getenv(insideVariable) != "" {
		os.Exit(m.Run())
	}
	inner := exec.Command("/proc/self/exe", os.Args[1:]...)
	inner.Args[0] = os.Args[0]
	inner.Env = append(os.Environ(), insideVariable+"=1")
	inner.Stdout, inner.Stderr = os.Stdout, os.Stderr
	inner.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := inner.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// anyCase is a folder as macOS and Windows have them: its files are found in capitals too, and
// by a short name, "1~" and its first letter.
type anyCase struct {
	fs.Inode
	names []string
}

func (a *anyCase) Lookup(ctx context.Context, name string, _ *fuse.EntryOut) (*fs.Inode, syscall.Errno) {
	for i, listed := range a.names {
		if strings.EqualFold(strings.TrimRight(name, ". "), listed) || name == "1~"+listed[:1] {
			return a.NewInode(ctx, &fs.MemRegularFile{Data: []byte(listed)}, fs.StableAttr{Ino: uint64(i + 2)}), 0
		}
	}
	return nil, syscall.ENOENT
}

func (a *anyCase) Readdir(context.Context) (fs.DirStream, syscall.Errno) {
	var all []fuse.DirEntry
	for i, name := range a.names {
		all = append(all, fuse.DirEntry{Name: name, Ino: uint64(i + 2), Mode: syscall.S_IFREG})
	}
	return fs.NewListDirStream(all), 0
}

func mountAnyCase(t *testing.T, dir string, names ...string) {
	t.Helper()
	_, err := fs.Mount(dir, &anyCase{names: names}, &fs.Options{MountOptions: fuse.MountOptions{DirectMount: true}})
	must(t, err)
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
}

// shareAnyCase shares a folder with such files, without some.
func shareAnyCase(t *testing.T, exclude string, names ...string) *session {
	t.Helper()
	dir := t.TempDir()
	mountAnyCase(t, dir, names...)
	f := open(t, dir, false)
	must(t, f.Exclude(exclude))
	s := &session{folder: f, files: map[uint64]*os.File{}}
	t.Cleanup(func() { // a process does not end with an open file that it serves itself
		for _, file := range s.files {
			_ = file.Close()
		}
	})
	return s
}

func (s *session) opens(name string) error {
	return s.dispatch(&wire.Request{Operation: wire.OpOpen, At: at(name), Flags: wire.FlagRead}, &wire.Reply{})
}

func TestNoOtherSpellingReachesAnExcludedFile(t *testing.T) {
	s := shareAnyCase(t, "Env\n*.key", "env", "ID.KEY", "file")
	for name, want := range map[string]error{
		"file": nil, "env": syscall.ENOENT, "ENV": syscall.ENOENT, "1~e": syscall.ENOENT, "ID.KEY": syscall.ENOENT, "id.key": syscall.ENOENT,
	} {
		if err := s.opens(name); !errors.Is(err, want) {
			t.Errorf("opening %s: %v, want %v", name, err, want)
		}
	}
	for _, name := range []string{"eNv", "1~e", "new.KEY"} {
		if err := s.dispatch(&wire.Request{Operation: wire.OpCreate, Name: name}, &wire.Reply{}); !errors.Is(err, syscall.EACCES) {
			t.Errorf("making %s: %v", name, err)
		}
	}
}

func TestExcludesHoldOnACaseInsensitiveDiskBelowTheFolder(t *testing.T) {
	dir := runScript(t, t.TempDir(), "mkdir disk")
	mountAnyCase(t, dir+"/disk", ".env", "secret", "Plan.txt", "Notes.md", "a.pyc", "file")
	f := open(t, dir, false)
	must(t, f.Exclude(".env\nsecret\n[[:upper:]]*.txt\n[!a-z]*.md\n*.py[cod]"))
	p := newHostilePeer(t, f)
	stat := func(name string) wire.Request { return entryRequest(wire.OpStat, "disk/"+name) }
	p.refused(stat(".ENV"), stat(".env."), stat("1~s"), stat("\u017fecret"), stat("plan.txt"), stat("notes.md"), stat("A.PYC"))
	p.allowed(stat("file"))
}

func TestANegatedPatternExposesOnlyItsOwnSpelling(t *testing.T) {
	f := open(t, runScript(t, t.TempDir(), "touch public.key Public.key ID.KEY a.c a.C a.py a~1 a."), false)
	must(t, f.Exclude("*.key\n!public.key\n*.[cC]\n!*.[ch]\n*.py[cod]"))
	p := newHostilePeer(t, f)
	stat := func(name string) wire.Request { return entryRequest(wire.OpStat, name) }
	p.refused(stat("Public.key"), stat("ID.KEY"), stat("a.C"))
	p.allowed(stat("public.key"), stat("a.c"), stat("a.py"), stat("a~1"), stat("a."))
}

func TestAShortNameDoesNotReachAProtectedFile(t *testing.T) {
	dir := t.TempDir()
	mountAnyCase(t, dir, "a.code-workspace")
	p := newHostilePeer(t, open(t, dir, false))
	p.refused(setAttrRequest(at("1~a"), wire.AttrMode))
}
