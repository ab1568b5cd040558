//go:build linux

package backup_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"go/build"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/storeformat"
)

// A fixture is a directory with a store, and with a listing of each checkpoint's mount in listings/DIRECTORY/NUMBER.txt.
// Those in testdata/formats predate the first release, and must never change. test/system has the stores of the releases.

func TestTheEarliestStoresCanBeRead(t *testing.T) {
	fixtures, err := filepath.Glob("testdata/formats/*")
	if err != nil || len(fixtures) == 0 {
		t.Fatalf("found no store: %v", err)
	}
	for _, fixture := range fixtures {
		t.Run(filepath.Base(fixture), func(t *testing.T) { wantReadable(t, fixture) })
	}
}

func TestANewStoreHasTheDocumentedFormat(t *testing.T) {
	fixture := t.TempDir()
	writeFixture(t, fixture)
	wantReadable(t, fixture)
	reader, err := build.ImportDir("../../../test/storeformat", 0)
	check(t, err)
	if slices.ContainsFunc(reader.Imports, func(p string) bool { return strings.Contains(p, "node-mounts") }) {
		t.Errorf("the independent reader imports %q", reader.Imports)
	}
}

// wantReadable reads each checkpoint with our code, and with the independent reader.
func wantReadable(t *testing.T, fixture string) {
	store := backup.ReadOnly(storage.Local(fixture + "/store"))
	directories, err := backup.Directories(t.Context(), store)
	check(t, err)
	compared := 0
	for _, d := range directories {
		report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: d.In(store)})
		if !errors.Is(err, records.ErrPurged) && (err != nil || !report.IsIntact()) {
			t.Fatalf("the check of %s returned %+v, %v", d, report, err)
		}
		for _, c := range report.Record.Checkpoints {
			want, err := os.ReadFile(listingPath(fixture, d, c.Number))
			check(t, err)
			root, _ := storeformat.Read(os.DirFS(fixture+"/store"), d.String(), c.Number)
			wantListing(t, "the independent reader", listRead(root, ""), string(want))

			opened, err := backup.Open(t.Context(), store, d, c.Number)
			check(t, err)
			output, err := os.OpenRoot(t.TempDir())
			check(t, err)
			check(t, view.Extract(t.Context(), view.ToDirectory(output), opened.Content, view.ExtractOptions{Verbatim: true, MaxBytes: 1 << 30}))
			wantListing(t, "the extraction", extractable(listDir(t, output.Name())), extractable(string(want)))
			output.Close()
			compared++
		}
	}
	if compared < 4 {
		t.Errorf("the store has only %d checkpoints", compared)
	}
}

func listingPath(fixture string, d backup.Directory, number int64) string {
	return fmt.Sprintf("%s/listings/%s/%d.txt", fixture, d, number)
}

func wantListing(t *testing.T, of, got, want string) {
	t.Helper()
	gotLines, wantLines := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range min(len(gotLines), len(wantLines)) {
		if gotLines[i] != wantLines[i] {
			t.Fatalf("%s has\n%s\nwhere the mount had\n%s", of, gotLines[i], wantLines[i])
		}
	}
}

// line describes a file. What follows the bar is not extracted.
func line(name string, f *storeformat.File) string {
	modTime, xattr := fmt.Sprint(f.ModTime.UnixNano()), ""
	if f.Mode&unix.S_IFMT == unix.S_IFLNK {
		modTime = "-"
	}
	if value := f.Xattrs["user.note"]; value != "" {
		xattr = fmt.Sprintf(" %.4x", sha256.Sum256([]byte(value)))
	}
	return fmt.Sprintf("%o %q %s %.4x | %d:%d%s\n", f.Mode, name, modTime, sha256.Sum256(f.Content), f.UID, f.GID, xattr)
}

func extractable(listing string) (result string) {
	for line := range strings.Lines(listing) {
		kept, _, _ := strings.Cut(line, "|")
		if isFIFO := strings.HasPrefix(line, "10644 "); !isFIFO {
			result += kept + "\n"
		}
	}
	return result
}

func listRead(dir *storeformat.File, at string) (listing string) {
	for _, name := range slices.Sorted(maps.Keys(dir.Entries)) {
		listing += line(path.Join(at, name), dir.Entries[name]) + listRead(dir.Entries[name], path.Join(at, name))
	}
	return listing
}

func listDir(t *testing.T, dir string) (listing string) {
	t.Helper()
	check(t, filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == dir {
			return err
		}
		var st unix.Stat_t
		check(t, unix.Lstat(name, &st))
		note := make([]byte, 4096)
		size, _ := unix.Lgetxattr(name, "user.note", note)
		f := storeformat.File{
			Mode: uint64(st.Mode), UID: uint64(st.Uid), GID: uint64(st.Gid), ModTime: time.Unix(st.Mtim.Unix()),
			Xattrs: map[string]string{"user.note": string(note[:max(size, 0)])},
		}
		if entry.Type().IsRegular() {
			f.Content, err = os.ReadFile(name)
		} else if target, err := os.Readlink(name); err == nil {
			f.Content = []byte(target)
		}
		listing += line(name[len(dir)+1:], &f)
		return err
	}))
	return listing
}

// mountOverlay returns the mount and the upper directory of an overlay on disk.
func mountOverlay(t *testing.T, disk, lower string) (mount, upper string) {
	state, err := os.MkdirTemp(disk, "")
	check(t, err)
	shellIn(t, state, "mkdir upper work mount")
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%[2]s/work,redirect_dir=on,index=off,metacopy=off", lower, state)
	check(t, unix.Mount("overlay", state+"/mount", "overlay", 0, options))
	t.Cleanup(func() { _ = unix.Unmount(state+"/mount", unix.MNT_DETACH) }) // unless the test has
	return state + "/mount", state + "/upper"
}

// writeFixture stores a retained snapshot of a repository, a workspace on it with a note, a rewind and recovered changes,
// two forks and a tombstone. Together they use every part of the format.
func writeFixture(t *testing.T, fixture string) {
	shellIn(t, fixture, "mkdir store")
	store := storage.Local(fixture + "/store")
	disk := fsfreezetest.Mount(t, "64M", "-b", "4096", "-I", "256").Path()
	commit := shellIn(t, disk, `mkdir base; cd base; git init -q --template= -b main; git remote add origin https://example.org/app.git
		mkdir -p docs/old lib gone replaced; for f in README docs/old/a lib/a lib/b gone/a replaced/a; do echo $f >$f; done
		git add .; git commit -qm pushed; git update-ref refs/remotes/origin/main HEAD; git branch -qu origin/main; git rev-parse HEAD`)
	header := layer.Header{Base: grant.Base{Kind: grant.KindGit, Source: "https://example.org/app.git", Revision: strings.TrimSpace(commit)}}
	base := openDir(t, disk+"/base")
	keep := func(d backup.Directory, number int64, listing string) {
		check(t, os.MkdirAll(filepath.Dir(listingPath(fixture, d, number)), 0o755))
		check(t, os.WriteFile(listingPath(fixture, d, number), []byte(listing), 0o644))
	}

	mount, snapshot := mountOverlay(t, disk, base.Path())
	shellIn(t, mount, `mv docs/old docs/new; rm -r gone; echo snapshot >lib/a; git add -A; git commit -qm "in the snapshot"`)
	listing := listDir(t, mount)
	check(t, unix.Unmount(mount, 0))
	w := newWorkspaceOnSnapshot(t, store, upperdir.Stack{Upper: base}, upperdir.Stack{Upper: openDir(t, snapshot), Base: base}, header)
	retained := &workspace{t: t, dir: backup.Directory{Namespace: "team", ID: "snapshot-id"}}
	retained.writer.Series = retained.dir.In(store)
	retained.update(func(r *records.Record) { r.DeletedAt = time.Now().UTC() })
	keep(retained.dir, retained.head().Newest().Number, listing)

	mount, upper := mountOverlay(t, disk, snapshot+":"+base.Path())
	stack := upperdir.Stack{Upper: openDir(t, upper), Snapshot: openDir(t, snapshot), Base: base}
	shellIn(t, mount, `mv docs/new moved; rm -r replaced lib/b; mkdir replaced; echo new >replaced/b; git add -A; git commit -qm unpushed
		echo uncommitted >>README`)
	firstListing := listDir(t, mount)
	first := w.save(stack)
	keep(w.dir, first, firstListing)
	keep(w.dir, w.addNote("turn 1: \"<é>\" \u202e"), firstListing)
	keep(w.dir, w.rewind(first), firstListing)
	writeForks(t, w, disk, stack, keep)

	shellIn(t, mount, `mkdir -p odd/empty odd/many; cd odd; echo linked >first; ln first second; ln first ../z; chown 1000:100 first
		ln -s ../README inside; ln -s /usr/bin/python3 python; mkfifo fifo; touch -d @1 nothing; printf '\365NMD' >magic
		echo >"$(printf 'a\nb\377')"; truncate -s 100000 hole; seq 3000 >text; chmod 750 text; cd many; touch $(seq -f %0250g 70)`)
	sparse, err := os.Create(mount + "/odd/sparse")
	check(t, err)
	for i := range int64(600) {
		_, err := sparse.WriteAt([]byte("data"), 8192*i+4096)
		check(t, err)
	}
	check(t, sparse.Close())
	check(t, unix.Setxattr(mount+"/odd/first", "user.note", []byte("short"), 0))
	check(t, unix.Setxattr(mount+"/odd/text", "user.note", []byte(strings.Repeat("long", 500)), 0))
	keep(w.dir, w.save(stack), listDir(t, mount))

	w.supersede()
	shellIn(t, mount, "rm -r odd; echo late >recovered")
	keep(w.dir, w.save(stack), listDir(t, mount))

	purged := openWorkspace(t, store, createDirectory(t, store, "purged-id", records.Object{Kind: records.KindWorkspace, Name: "app"}), 0)
	purged.update(func(r *records.Record) { *r = r.Tombstone() })
}

// supersede lets another writer take the workspace over, so that w saves recovered changes from now on.
func (w *workspace) supersede() {
	w.update(func(r *records.Record) {
		r.Open(records.Writer{ID: "next"}, w.writer.ID)
		r.Released = true
	})
	w.writer, w.dir.Recovered = w.writer.Recovered(), w.writer.ID
	_, err := w.writer.Series.Commit(w.t.Context(), records.Record{Writer: records.Writer{ID: w.writer.ID}})
	check(w.t, err)
}

// newFork returns the directory of a fork of the newest checkpoint.
func (w *workspace) newFork(name string) backup.Directory {
	store := w.writer.Series.Storage
	d := createDirectory(w.t, store, name+"-id", records.Object{Kind: records.KindWorkspace, Name: name, Owner: "ada", Size: 64 << 20})
	check(w.t, checkpointstest.Fork(w.t.Context(), w.writer.Series, d.In(store)))
	return d
}

// mountFork mounts a fork of the newest checkpoint of w, whose layers are in stack.
func (w *workspace) mountFork(t *testing.T, name, disk string, stack upperdir.Stack) (_ *workspace, mount string, _ upperdir.Stack) {
	fork := openWorkspace(t, w.writer.Series.Storage, w.newFork(name), 64<<20)
	fork.header = w.header
	opened, err := checkpoints.OpenBases(t.Context(), checkpoints.Ref{Series: fork.writer.Series})
	check(t, err)
	defer opened.Close()
	shellIn(t, disk, "mkdir "+name)
	stack.Pinned = openDir(t, disk+"/"+name)
	_, err = upperdir.Restore(t.Context(), *opened.Pinned, upperdir.Stack{Upper: stack.Pinned}, upperdir.RestoreOptions{SetID: true})
	check(t, err)
	mount, upper := mountOverlay(t, disk, stack.Pinned.Path()+":"+stack.Snapshot.Path()+":"+stack.Base.Path())
	stack.Upper = openDir(t, upper)
	return fork, mount, stack
}

// writeForks stores a fork with recovered changes, and a fork of that fork.
func writeForks(t *testing.T, parent *workspace, disk string, stack upperdir.Stack, keep func(backup.Directory, int64, string)) {
	fork, mount, stack := parent.mountFork(t, "attempt", disk, stack)
	shellIn(t, mount, "mv moved lib/again; rm lib/a replaced/b; echo attempt >attempt")
	keep(fork.dir, fork.save(stack), listDir(t, mount))

	second := fork.newFork("second")
	origin := fork.writer.Series
	head, err := checkpoints.CopyStart(t.Context(), checkpoints.Ref{Series: origin}, second.In(origin.Storage))
	check(t, err)
	keep(second, head.Newest().Number, listDir(t, mount))

	fork.supersede()
	shellIn(t, mount, "echo late >recovered")
	keep(fork.dir, fork.save(stack), listDir(t, mount))
}
