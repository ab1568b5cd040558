//go:build linux

package backup_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func TestMain(m *testing.M) {
	fsfreezetest.Enter()
	os.Exit(m.Run())
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func shellIn(t testing.TB, dir, script string) string {
	t.Helper()
	const prelude = `export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null
		export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@example.org GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@example.org
		umask 022; cd "$0"
	`
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", prelude+script, dir).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// noise returns bytes that cannot be compressed, and that depend only on the arguments.
func noise(seed string, size int) string {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(pack.Sum([]byte(seed))).Read(data)
	return string(data)
}

func openDir(t testing.TB, path string) *beneath.Dir {
	t.Helper()
	dir, err := beneath.OpenRoot(path)
	check(t, err)
	t.Cleanup(dir.Close)
	return dir
}

// files maps the paths of regular files to their contents.
type files map[string]string

// stack returns a layer with these files.
func (f files) stack(t testing.TB) upperdir.Stack {
	t.Helper()
	dir := t.TempDir()
	for name, content := range f {
		check(t, os.MkdirAll(filepath.Dir(dir+"/"+name), 0o755))
		check(t, os.WriteFile(dir+"/"+name, []byte(content), 0o644))
	}
	return upperdir.Stack{Upper: openDir(t, dir)}
}

// workspace is a directory of a store, and the writer that has its lock.
type workspace struct {
	t      testing.TB
	dir    backup.Directory
	writer checkpoints.Writer
	header layer.Header
}

func createDirectory(t testing.TB, store storage.Storage, id string, o records.Object) backup.Directory {
	t.Helper()
	d := backup.Directory{Namespace: "team", ID: id}
	o.Namespace = d.Namespace
	_, err := d.In(store).Commit(t.Context(), records.Record{Object: o})
	check(t, err)
	return d
}

func openWorkspace(t testing.TB, store storage.Storage, d backup.Directory, size int64) *workspace {
	t.Helper()
	w := &workspace{t: t, dir: d, writer: checkpoints.Writer{Series: d.In(store), ID: "writer", Size: size}}
	w.update(func(r *records.Record) { r.Open(records.Writer{ID: w.writer.ID}, "") })
	return w
}

// newWorkspace returns one that is so small that a few saves make it prune.
func newWorkspace(t testing.TB, store storage.Storage) *workspace {
	t.Helper()
	return openWorkspace(t, store, createDirectory(t, store, "id", records.Object{Kind: records.KindWorkspace, Name: "app", HistoryBudget: 64 << 10}), 256<<10)
}

func (w *workspace) update(change func(*records.Record)) {
	w.t.Helper()
	_, err := w.writer.Series.Update(w.t.Context(), func(r *records.Record) error {
		change(r)
		return nil
	})
	check(w.t, err)
}

func (w *workspace) head() records.Record {
	w.t.Helper()
	head, err := w.writer.Series.Head(w.t.Context())
	check(w.t, err)
	return head
}

func layerFunc(t testing.TB, s upperdir.Stack, h layer.Header) checkpoints.LayerFunc {
	return func(to pack.Sink) (layer.Result, error) {
		return upperdir.Save(t.Context(), to, s, upperdir.SaveOptions{Header: h})
	}
}

// save saves and prunes, and returns the number of the new checkpoint.
func (w *workspace) save(s upperdir.Stack) int64 {
	w.t.Helper()
	head, err := w.writer.Save(w.t.Context(), w.head(), checkpoints.SaveOptions{}, func(to pack.Sink, _ pack.Digest) (records.Checkpoint, error) {
		result, err := layerFunc(w.t, s, w.header)(to)
		return records.Checkpoint{Root: result.Root, DiskBytes: result.Header.DiskBytes}, err
	})
	check(w.t, err)
	_, err = w.writer.Prune(w.t.Context(), head)
	check(w.t, err)
	return head.Newest().Number
}

// newWorkspaceOnSnapshot stores a snapshot with its Git base, and returns a workspace that starts from it.
func newWorkspaceOnSnapshot(t testing.TB, store storage.Storage, git, changes upperdir.Stack, h layer.Header) *workspace {
	t.Helper()
	snapshot := createDirectory(t, store, "snapshot-id", records.Object{Kind: records.KindSnapshot, Name: "start", Owner: "ada"})
	source := openWorkspace(t, store, createDirectory(t, store, "source-id", records.Object{Kind: records.KindWorkspace}), 64<<20)
	source.header = h
	source.update(func(r *records.Record) { r.Base = h.Base })
	_, err := source.writer.StoreGit(t.Context(), pack.NoLimit, layerFunc(t, git, h))
	check(t, err)
	source.save(changes)
	from := checkpoints.Ref{Series: source.writer.Series}
	head, err := checkpoints.Snapshot(t.Context(), from, snapshot.In(store), checkpoints.SnapshotOptions{MaxBytes: pack.NoLimit})
	check(t, err)
	check(t, from.Series.Delete(t.Context()))
	d := createDirectory(t, store, "workspace-id", records.Object{Kind: records.KindWorkspace, Name: "app", Owner: "ada", Size: 64 << 20})
	_, err = checkpoints.LinkBases(t.Context(), d.In(store), snapshot.In(store), head)
	check(t, err)
	w := openWorkspace(t, store, d, 64<<20)
	w.header = h
	return w
}

// extract returns the regular files of a checkpoint, and the paths that are reported as omitted.
func extract(t testing.TB, store storage.Storage, d backup.Directory, number int64) (_ files, omitted []string, _ error) {
	t.Helper()
	opened, err := backup.Open(t.Context(), backup.ReadOnly(store), d, number)
	if err != nil {
		return nil, nil, err
	}
	defer opened.Close()
	var out bytes.Buffer
	options := view.ExtractOptions{MaxBytes: 1 << 30, Omitted: func(path string, _ layer.Reason) { omitted = append(omitted, path) }}
	if err := view.Extract(t.Context(), view.ToTar(&out), opened.Content, options); err != nil {
		return nil, nil, err
	}
	found := files{}
	r := tar.NewReader(&out)
	for h, err := r.Next(); !errors.Is(err, io.EOF); h, err = r.Next() {
		check(t, err)
		content, err := io.ReadAll(r)
		check(t, err)
		if h.Typeflag == tar.TypeReg {
			found[h.Name] = string(content)
		}
	}
	return found, omitted, nil
}

func clone(m *storagetest.Memory) *storagetest.Memory {
	other := &storagetest.Memory{}
	for name, content := range m.Files() {
		other.Set(name, content)
	}
	return other
}

func asFS(m *storagetest.Memory) fstest.MapFS {
	all := fstest.MapFS{}
	for name, content := range m.Files() {
		all[name] = &fstest.MapFile{Data: content}
	}
	return all
}
