package layer_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/store/layer"
)

func formatsBase() []string { return []string{"kept", "deleted", "moved/a", "replaced/a"} }

func storeIn(dir string) generations.Store {
	return generations.Store{Files: generations.Dir{OpenRoot: func() (*os.Root, error) { return os.OpenRoot(dir) }}}
}

// Every later release must read the directories in testdata/formats, so never change one. For a new format, add one
// with LAYER_TEST_ADD=VERSION.
func TestWhatEarlierReleasesStoredStaysReadable(t *testing.T) {
	if version := os.Getenv("LAYER_TEST_ADD"); version != "" {
		addFormat(t, "testdata/formats/"+version)
	}
	dirs, _ := filepath.Glob("testdata/formats/*")
	if len(dirs) == 0 {
		t.Fatal("testdata/formats is empty")
	}
	for _, dir := range dirs {
		head, err := storeIn(dir).Head()
		check(t, err)
		if head.Base != testBase() || head.Writer.ID != "writer" || head.IsOpen() {
			t.Errorf("%s has the record %+v", dir, head)
		}
		chain, closeChain, err := storeIn(dir).OpenChain(head.Chain)
		t.Cleanup(closeChain)
		check(t, err)
		snapshot, err := os.ReadFile(dir + "/snapshot.layer")
		check(t, err)
		if h, err := layer.ReadHeader(fileOf(snapshot)); err != nil || h != (layer.Header{Base: testBase(), Owner: testOwner()}) {
			t.Errorf("%s has the header %+v, %v", dir, h, err)
		}
		want, err := os.ReadFile(dir + "/tree.txt")
		check(t, err)
		v := newView(t, formatsBase()...)
		v.chain = chain
		for name, restored := range map[string]*view{"workspace": v.resume(v.disk), "snapshot": v.fork(fileOf(snapshot))} {
			if got := listTree(restored); got != string(want) {
				t.Errorf("the %s of %s has\n%swant\n%s", name, dir, got, want)
			}
		}
	}
}

func listTree(v *view) string {
	var b strings.Builder
	all := readTree(v.t, v.path)
	for _, path := range allPaths(all, nil) {
		s := all[path]
		if path == "kept" || path == "renamed/a" { // the base is created for each run
			s = state{content: s.content}
		}
		fmt.Fprintf(&b, "%s %o %d:%d %d %q\n", path, s.mode, s.uid, s.gid, s.mtime.Nano(), []string{s.content, s.linkedTo, s.xattrs})
	}
	return b.String()
}

// addFormat stores a workspace with a full and an incremental save, its snapshot, and what its mount had.
func addFormat(t *testing.T, dir string) {
	check(t, os.Mkdir(dir, 0o755))
	v, store := newView(t, formatsBase()...), storeIn(dir)
	head := generations.Record{Writer: generations.Writer{ID: "writer"}, Base: testBase()}
	save := func() {
		var err error
		head, err = store.Save(head, func(w io.Writer, _ *generations.Record) (layer.Result, error) {
			result := v.save()
			_, err := io.Copy(w, io.NewSectionReader(v.chain[len(v.chain)-1], 0, result.Size))
			return result, err
		})
		check(t, err)
	}
	check(t, os.Remove(v.path+"/deleted"))
	check(t, os.RemoveAll(v.path+"/replaced"))
	check(t, os.Rename(v.path+"/moved", v.path+"/renamed"))
	create(t, v.path, "replaced/b", "file", "sparse", "temporary", "edited")
	check(t, os.Truncate(v.path+"/sparse", 1<<20))
	check(t, os.Link(v.path+"/file", v.path+"/link"))
	check(t, os.Symlink("file", v.path+"/symlink"))
	check(t, os.Chown(v.path+"/file", 12, 34))
	check(t, unix.Setxattr(v.path+"/file", "user.note", []byte("text"), 0))
	check(t, unix.Mkfifo(v.path+"/fifo", 0o600))
	save()
	check(t, os.Remove(v.path+"/temporary"))
	check(t, os.WriteFile(v.path+"/edited", []byte("again"), 0o644))
	save()
	check(t, store.Release("writer"))
	f := v.snapshot()
	snapshot, err := io.ReadAll(io.NewSectionReader(f, 0, f.Size))
	check(t, err)
	check(t, os.WriteFile(dir+"/snapshot.layer", snapshot, 0o644))
	check(t, os.WriteFile(dir+"/tree.txt", []byte(listTree(v)), 0o644))
}
