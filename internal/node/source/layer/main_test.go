package layer_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

func TestMain(m *testing.M) {
	fsfreezetest.Enter()
	if os.Args[0] == writerArgv0 {
		fmt.Println(runWriter(os.Args[1:]))
		return
	}
	os.Exit(m.Run())
}

func soak() bool { return os.Getenv("NODE_MOUNTS_SOAK") != "" }

func testBase() grant.Base {
	return grant.Base{Kind: grant.KindGit, Source: "https://example.com/app", Revision: strings.Repeat("3f", 20)}
}

func testOwner() grant.Owner { return grant.Owner{UID: 1234, GID: 567} }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openRoot(t testing.TB, path string) *beneath.Dir {
	t.Helper()
	dir, err := beneath.OpenRoot(path)
	check(t, err)
	t.Cleanup(dir.Close)
	return dir
}

// view is a mounted overlay.
type view struct {
	t     testing.TB
	path  string
	disk  *beneath.Dir
	stack layer.Stack
}

// mountView mounts an overlay whose upper directory is on disk. snapshot may be "".
func mountView(t testing.TB, disk *beneath.Dir, snapshot, base string) *view {
	t.Helper()
	state, err := os.MkdirTemp(disk.Path(), "")
	check(t, err)
	check(t, os.Mkdir(state+"/upper", 0o755))
	check(t, os.Mkdir(state+"/work", 0o755))
	v := &view{t: t, path: t.TempDir(), disk: disk, stack: layer.Stack{Upper: openRoot(t, state+"/upper"), Base: openRoot(t, base)}}
	lower := base
	if snapshot != "" {
		lower, v.stack.Snapshot = snapshot+":"+base, openRoot(t, snapshot)
		check(t, v.stack.CopyRoot())
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,redirect_dir=on,index=off,metacopy=off,xino=on", lower, state)
	check(t, unix.Mount("overlay", v.path, "overlay", 0, options))
	t.Cleanup(func() { check(t, unix.Unmount(v.path, unix.MNT_DETACH)) })
	return v
}

// newView mounts an overlay on a base with these files (see create).
func newView(t testing.TB, baseFiles ...string) *view {
	t.Helper()
	base := t.TempDir()
	create(t, base, baseFiles...)
	return mountView(t, fsfreezetest.Mount(t, "64M", "-I", "256"), "", base)
}

// create creates files that contain their own paths, or directories if those end with a slash.
func create(t testing.TB, root string, paths ...string) {
	t.Helper()
	for _, path := range paths {
		dir, name := filepath.Split(root + "/" + path)
		check(t, os.MkdirAll(dir, 0o755))
		if name != "" {
			check(t, os.WriteFile(dir+name, []byte(path), 0o644))
		}
	}
}

func (v *view) options() layer.WriteOptions {
	spool, err := os.Create(v.t.TempDir() + "/spool")
	check(v.t, err)
	v.t.Cleanup(func() { spool.Close() })
	return layer.WriteOptions{Base: testBase(), Owner: testOwner(), Spool: spool, MaxBytes: 4 << 30, MaxPause: time.Minute}
}

func (v *view) write(o layer.WriteOptions) []byte {
	v.t.Helper()
	var archive bytes.Buffer
	_, err := layer.Write(v.t.Context(), &archive, v.stack, o)
	check(v.t, err)
	return archive.Bytes()
}

func unpack(t testing.TB, archive []byte) string {
	t.Helper()
	dir := t.TempDir()
	_, err := layer.Unpack(t.Context(), bytes.NewReader(archive), dir, layer.UnpackOptions{Owner: testOwner()})
	check(t, err)
	return dir
}

func (v *view) fork(archive []byte) *view {
	v.t.Helper()
	return mountView(v.t, v.disk, unpack(v.t, archive), v.stack.Base.Path())
}

func (v *view) diff() (lines []string) {
	v.t.Helper()
	check(v.t, layer.Diff(v.t.Context(), v.stack, func(c nodeview.Change) error {
		lines = append(lines, string(c.Type)+" "+string(c.Path))
		return nil
	}))
	return lines
}

// tree is the state of each path. Those of directories end with a slash.
type tree map[string]state

type state struct {
	mode, uid, gid uint32
	content        string // a digest, or the target of a symlink
	mtime          unix.Timespec
	// linkedTo is the first path of the same inode, if that is another.
	linkedTo string
}

func readTree(t testing.TB, root string) tree {
	t.Helper()
	result, inodes := tree{}, map[[2]uint64]string{}
	var walk func(dir string)
	walk = func(dir string) {
		entries, err := os.ReadDir(root + "/" + dir)
		check(t, err)
		for _, e := range entries {
			path := dir + e.Name()
			var st unix.Stat_t
			check(t, unix.Lstat(root+"/"+path, &st)) // fails for a whiteout that is listed
			s := state{mode: st.Mode, uid: st.Uid, gid: st.Gid, mtime: st.Mtim}
			switch st.Mode & unix.S_IFMT {
			case unix.S_IFDIR:
				path += "/"
				walk(path)
			case unix.S_IFLNK:
				s.content, err = os.Readlink(root + "/" + path)
			case unix.S_IFREG:
				var content []byte
				content, err = os.ReadFile(root + "/" + path)
				s.content = fmt.Sprintf("%.6x", sha256.Sum256(content))
			}
			check(t, err)
			if id := [2]uint64{st.Dev, st.Ino}; inodes[id] == "" {
				inodes[id] = path
			} else {
				s.linkedTo = inodes[id]
			}
			result[path] = s
		}
	}
	walk("")
	return result
}

// wantFork checks that fork has all that a snapshot keeps of origin.
func wantFork(t testing.TB, origin, fork tree) {
	t.Helper()
	want := tree{}
	for path, s := range origin {
		if kind := s.mode & unix.S_IFMT; kind == unix.S_IFDIR || kind == unix.S_IFREG || kind == unix.S_IFLNK || kind == unix.S_IFIFO {
			s.mode &^= unix.S_ISUID | unix.S_ISGID
			want[path] = s
		}
	}
	for _, path := range allPaths(want, fork) {
		if want[path] != fork[path] {
			t.Fatalf("%q is %+v in the fork, want %+v", path, fork[path], want[path])
		}
	}
}

func allPaths(a, b tree) []string {
	paths := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(paths)
	return slices.Compact(paths)
}

func wantLines(t testing.TB, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("got\n%q\nwant\n%q", got, want)
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
