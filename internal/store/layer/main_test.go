package layer_test

import (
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
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
)

func TestMain(m *testing.M) {
	fsfreezetest.Enter()
	if os.Args[0] == writerArgv0 {
		fmt.Println(runWriter(os.Args[1:]))
		return
	}
	os.Exit(m.Run())
}

func testBase() grant.Base {
	return grant.Base{Kind: grant.KindGit, Source: "https://example.com/app", Revision: strings.Repeat("3f", 20)}
}

// testOwner may read every file.
func testOwner() grant.Owner { return grant.Owner{UID: 0, GID: 567} }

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

// newDisk mounts a filesystem like that of a view.
func newDisk(t testing.TB, size string) *beneath.Dir {
	t.Helper()
	return fsfreezetest.Mount(t, size, "-b", "4096", "-I", "256", "-i", "8192", "-m", "0", "-O",
		"none,has_journal,extent,64bit,flex_bg,meta_bg,metadata_csum,sparse_super,filetype,dir_index,dir_nlink,large_dir,ext_attr,extra_isize,large_file,huge_file")
}

// overlay is a mounted overlay.
type overlay struct {
	t     testing.TB
	path  string
	disk  *beneath.Dir
	stack upperdir.Stack
	// chunks has all that was saved, and saved is the last committed save. Its root is zero before the first.
	chunks *packtest.Memory
	saved  layer.Tree
	// pinned and origin are what stack.Pinned and stack.Snapshot were restored from, or nil.
	pinned, origin *layer.Tree
	indexDir       string
	owner          grant.Owner
}

// mountOverlay mounts an overlay whose upper directory is on disk, and empty. snapshot may be "".
func mountOverlay(t testing.TB, disk *beneath.Dir, snapshot, base string) *overlay {
	t.Helper()
	return mountOverlayAs(t, testOwner(), disk, snapshot, base, layer.Tree{Chunks: &packtest.Memory{}})
}

// mountOverlayAs restores the upper directory from saved, unless its root is zero. Its chunks are a packtest.Memory.
func mountOverlayAs(t testing.TB, owner grant.Owner, disk *beneath.Dir, snapshot, base string, saved layer.Tree) *overlay {
	t.Helper()
	lower := upperdir.Stack{Base: openRoot(t, base)}
	if snapshot != "" {
		lower.Snapshot = openRoot(t, snapshot)
	}
	return mountAbove(t, owner, disk, lower, saved)
}

// mountAbove mounts the lower layers of a stack with a new upper directory.
func mountAbove(t testing.TB, owner grant.Owner, disk *beneath.Dir, lower upperdir.Stack, saved layer.Tree) *overlay {
	t.Helper()
	state, err := os.MkdirTemp(disk.Path(), "")
	check(t, err)
	check(t, os.Mkdir(state+"/upper", 0o755))
	v := &overlay{t: t, path: t.TempDir(), disk: disk, chunks: saved.Chunks.(*packtest.Memory), saved: saved, indexDir: t.TempDir(), owner: owner}
	v.stack = upperdir.Stack{Upper: openRoot(t, state+"/upper"), Pinned: lower.Pinned, Snapshot: lower.Snapshot, Base: lower.Base}
	if device, err := loop.OpenUnder(disk.Fd()); err == nil {
		v.stack.Device = device
		t.Cleanup(func() { device.Close() })
	}
	if !saved.Root.IsZero() {
		_, err := upperdir.Restore(t.Context(), saved, upperdir.Stack{Upper: v.stack.Upper}, upperdir.RestoreOptions{Owner: owner, SetID: true, IndexDir: v.indexDir})
		check(t, err)
	} else if lower.Pinned != nil || lower.Snapshot != nil {
		check(t, v.stack.CopyRoot())
	}
	check(t, os.Mkdir(state+"/work", 0o755))
	v.mount()
	t.Cleanup(func() { check(t, unix.Unmount(v.path, unix.MNT_DETACH)) })
	return v
}

// lowerdir returns the value of that mount option.
func (v *overlay) lowerdir() string {
	var paths []string
	for _, dir := range []*beneath.Dir{v.stack.Pinned, v.stack.Snapshot, v.stack.Base} {
		if dir != nil {
			paths = append(paths, dir.Path())
		}
	}
	return strings.Join(paths, ":")
}

func (v *overlay) mount() {
	v.t.Helper()
	state := filepath.Dir(v.stack.Upper.Path())
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,redirect_dir=on,index=off,metacopy=off,xino=on", v.lowerdir(), state)
	check(v.t, unix.Mount("overlay", v.path, "overlay", 0, options))
}

// newOverlay mounts an overlay on a base with these files (see create).
func newOverlay(t testing.TB, baseFiles ...string) *overlay {
	t.Helper()
	base := t.TempDir()
	create(t, base, baseFiles...)
	return mountOverlay(t, newDisk(t, "64M"), "", base)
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

// options are those of the next save of a mount with writers.
func (v *overlay) options() upperdir.SaveOptions {
	return upperdir.SaveOptions{
		Header: layer.Header{Base: testBase(), Owner: v.owner}, Parent: v.saved.Root, IndexDir: v.indexDir,
		Freeze: &upperdir.Freeze{Spool: v.indexDir + "/../spool", MaxPause: time.Minute},
	}
}

// write saves without committing.
func (v *overlay) write(o upperdir.SaveOptions) (layer.Tree, layer.Result) {
	v.t.Helper()
	result, err := upperdir.Save(v.t.Context(), v.chunks, v.stack, o)
	check(v.t, err)
	return layer.Tree{Chunks: v.chunks, Root: result.Root}, result
}

// saveWith saves and commits.
func (v *overlay) saveWith(o upperdir.SaveOptions) layer.Result {
	v.t.Helper()
	saved, result := v.write(o)
	if !result.Root.IsZero() {
		v.saved = saved
	}
	return result
}

// changes returns the last committed save alone, and content returns it with all layers above the base.
func (v *overlay) changes() layer.Content { return layer.Content{Changes: v.saved} }

func (v *overlay) content() layer.Content {
	return layer.Content{Changes: v.saved, Pinned: v.pinned, Snapshot: v.origin}
}

func (v *overlay) save() layer.Result {
	v.t.Helper()
	result := v.saveWith(v.options())
	check(v.t, result.IndexErr)
	return result
}

// snapshot returns one tree with all changes since the base, and commits nothing.
func (v *overlay) snapshot() layer.Tree {
	v.t.Helper()
	o := v.options()
	o.IndexDir, o.Parent = "", pack.Digest{}
	content := v.content()
	content.Changes, _ = v.write(o)
	merged, err := layer.Merge(v.t.Context(), v.chunks, content, nil, nil)
	check(v.t, err)
	return layer.Tree{Chunks: v.chunks, Root: merged.Root}
}

// resume restores the last save into another upper directory on disk.
func (v *overlay) resume(disk *beneath.Dir) *overlay {
	v.t.Helper()
	resumed := mountAbove(v.t, testOwner(), disk, v.stack, v.saved)
	resumed.pinned, resumed.origin = v.pinned, v.origin
	return resumed
}

// wantResumable checks that the last save has all that the mount has.
func (v *overlay) wantResumable() {
	v.t.Helper()
	wantTree(v.t, readTree(v.t, v.path), readTree(v.t, v.resume(v.disk).path), 0)
}

// copyOf mounts a copy of a snapshot on the same base.
func (v *overlay) copyOf(snapshot layer.Tree) *overlay {
	v.t.Helper()
	dir := v.t.TempDir()
	_, err := upperdir.Restore(v.t.Context(), snapshot, upperdir.Stack{Upper: openRoot(v.t, dir)}, upperdir.RestoreOptions{Owner: testOwner()})
	check(v.t, err)
	copied := mountOverlayAs(v.t, testOwner(), v.disk, dir, v.stack.Base.Path(), layer.Tree{Chunks: v.chunks})
	copied.origin = &snapshot
	return copied
}

// fork mounts a fork of the last save. v must not be a fork itself.
func (v *overlay) fork() *overlay {
	v.t.Helper()
	lower := v.stack
	lower.Pinned = openRoot(v.t, v.t.TempDir())
	_, err := upperdir.Restore(v.t.Context(), v.saved, upperdir.Stack{Upper: lower.Pinned}, upperdir.RestoreOptions{Owner: testOwner(), SetID: true})
	check(v.t, err)
	fork := mountAbove(v.t, testOwner(), v.disk, lower, layer.Tree{Chunks: v.chunks})
	fork.pinned, fork.origin = new(v.saved), v.origin
	return fork
}

func diff(t testing.TB, content layer.Content) (changes []view.Change) {
	t.Helper()
	check(t, view.ExportedChanges(t.Context(), content, func(c view.Change) error {
		changes = append(changes, c)
		return nil
	}))
	return changes
}

func diffLines(t testing.TB, content layer.Content) (lines []string) {
	t.Helper()
	for _, c := range diff(t, content) {
		lines = append(lines, strings.TrimSpace(fmt.Sprint(c.Type, " ", c.Path, " ", c.From)))
	}
	return lines
}

// tree is the state of each path. Those of directories end with a slash.
type tree map[string]state

type state struct {
	mode, uid, gid uint32
	content        string // a digest, or the target of a symlink
	mtime          unix.Timespec
	xattrs         string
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
			s := state{mode: st.Mode, uid: st.Uid, gid: st.Gid, mtime: st.Mtim, xattrs: readXattrs(t, root+"/"+path)}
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

func readXattrs(t testing.TB, path string) (all string) {
	t.Helper()
	var buf [4096]byte
	n, err := unix.Llistxattr(path, buf[:])
	check(t, err)
	for _, name := range slices.Sorted(strings.FieldsFuncSeq(string(buf[:n]), func(r rune) bool { return r == 0 })) {
		n, err := unix.Lgetxattr(path, name, buf[:])
		check(t, err)
		all += fmt.Sprintf("%s=%q ", name, buf[:n])
	}
	return all
}

const setID = unix.S_ISUID | unix.S_ISGID

// stored returns what a save keeps of the files, without these bits of the modes.
func stored(all tree, dropped uint32) tree {
	kept := tree{}
	for path, s := range all {
		if s.mode&unix.S_IFMT != unix.S_IFCHR {
			s.mode &^= dropped
			kept[path] = s
		}
	}
	return kept
}

func wantTree(t testing.TB, origin, restored tree, dropped uint32) {
	t.Helper()
	want := stored(origin, dropped)
	for _, path := range allPaths(want, restored) {
		if want[path] != restored[path] {
			t.Fatalf("%q is %+v, want %+v", path, restored[path], want[path])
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
