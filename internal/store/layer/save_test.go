package layer_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/store/layer"
)

func exchange(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}

// editInPlace changes a file, but neither its size nor its mtime.
func editInPlace(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	check(t, err)
	content, err := os.ReadFile(path)
	check(t, err)
	content[0]++
	check(t, errors.Join(os.WriteFile(path, content, 0), os.Chtimes(path, info.ModTime(), info.ModTime())))
}

func mapFile(t *testing.T, path string) []byte {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err)
	t.Cleanup(func() { check(t, unix.Munmap(mapped)) })
	return mapped
}

func TestTheChainEqualsTheMountAndAFullSaveAfterChangesThatAreHardToNotice(t *testing.T) {
	v := newView(t, "base/a/f", "base/b/g")
	t.Chdir(v.path)
	create(t, ".", "mapped", "edited", "reused", "x/f", "y/f", "type")
	mapped := mapFile(t, "mapped")
	v.save()
	for i, change := range []func() error{
		func() error { editInPlace(t, "edited"); return nil },
		func() error { mapped[0]++; return nil },
		func() error { mapped[0]++; return nil },
		func() error { return exchange("x", "y") },
		func() error { return errors.Join(os.Link("x/f", "base/a/g"), os.Link("x/f", "base/b/f")) },
		func() error { return exchange("base/a", "base/b") },
		func() error { return os.Rename("base", "z") }, // the first name of the links is another one now
		func() error { return os.Remove("x/f") },
		func() error { return errors.Join(os.Remove("reused"), os.WriteFile("reused", []byte("REUSED"), 0o644)) },
		func() error { return errors.Join(os.Remove("type"), os.MkdirAll("type/d", 0o755)) },
		func() error { return errors.Join(os.RemoveAll("type"), os.Symlink("z", "type")) },
		func() error { return unix.Setxattr("y", "user.a", []byte("b"), 0) },
		func() error { return unix.Chmod("edited", 0o6755) },
	} {
		check(t, change())
		if result := v.save(); result.Header.Parent == "" {
			t.Fatalf("the save of change %d is %+v", i, result)
		}
		v.wantResumable()
	}
	full, _ := v.write(layer.SaveOptions{Header: v.options().Header})
	wantTree(t, readTree(t, mountView(t, v.disk, "", v.stack.Base.Path(), full).path), readTree(t, v.resume(v.disk).path), 0)
}

func TestAWriteRightAfterTheThawIsInTheNextSave(t *testing.T) {
	v := newView(t)
	create(t, v.path, "mapped")
	mapped := mapFile(t, v.path+"/mapped")
	for range 10 {
		mapped[0]++
		o := v.options()
		o.Freeze.Admit = func(context.Context) error { mapped[0]++; return nil }
		o.Progress = func(int64, int64) { mapped[0]++ }
		v.saveWith(o)
		if v.save().Digest == "" {
			t.Fatal("the save found no change")
		}
	}
	v.wantResumable()
}

func TestASaveStoresOnlyWhatHasChangedAndNothingAfterReads(t *testing.T) {
	v := newView(t, "base/sub/f", "old/f")
	for i := range 2000 {
		create(t, v.path, fmt.Sprint("flat/", i))
	}
	create(t, v.path, "base/sub/new")
	check(t, errors.Join(os.Rename(v.path+"/old", v.path+"/flat/moved"), os.Link(v.path+"/flat/1", v.path+"/link")))
	full := v.save()
	_, estimate, err := layer.Changes(t.Context(), v.stack, t.TempDir(), "")
	check(t, err)
	if estimate < full.Size/2 || estimate > full.Size*2 {
		t.Errorf("the estimate %d is off: %+v", estimate, full)
	}
	for _, v := range []*view{v, v.resume(v.disk)} {
		readTree(t, v.path)
		if result := v.save(); result.Size > 0 || result.Paused > 0 {
			t.Errorf("the save of an idle mount is %+v", result)
		}
		create(t, v.path, "flat/temporary")
		check(t, os.Rename(v.path+"/flat/temporary", v.path+"/flat/7"))
		if result := v.save(); result.Size == 0 || result.Size > 500 {
			t.Errorf("the save of one file is %+v", result)
		}
	}
}

func TestOnlyACommittedSaveReplacesTheIndexAndWithoutOneTheSaveIsFull(t *testing.T) {
	v := newView(t)
	create(t, v.path, "first")
	v.save()
	for _, name := range []string{"second", "third", "fourth"} {
		create(t, v.path, name)
		v.write(v.options())
	}
	if indexes, _ := os.ReadDir(v.indexDir); len(indexes) != 2 || v.save().Header.Parent == "" {
		t.Errorf("the indexes were %v, and the chain has %d archives", indexes, len(v.chain))
	}
	v.wantResumable()

	for _, damage := range []func(string) error{os.Remove, func(path string) error { return os.Truncate(path, 30) }} {
		check(t, damage(filepath.Join(v.indexDir, v.options().Header.Parent)))
		if result := v.save(); result.Digest == "" || result.Header.Parent != "" {
			t.Errorf("the save is %+v", result)
		}
	}
}

func TestAFinalSaveNeedsNeitherSpaceOnTheNodeNorTheBase(t *testing.T) {
	v := newView(t, "gone", "old/f")
	v.save()
	create(t, v.path, "new")
	check(t, errors.Join(os.Remove(v.path+"/gone"), os.Rename(v.path+"/old", v.path+"/moved")))
	o, base := v.options(), v.stack.Base
	o.Freeze, o.Reserve, v.stack.Base = nil, func(int64) error { return unix.ENOSPC }, nil
	if result := v.saveWith(o); !errors.Is(result.IndexErr, unix.ENOSPC) || result.Header.Parent == "" {
		t.Errorf("the save is %+v", result)
	}
	v.stack.Base = base
	v.wantResumable()
	wantLines(t, diffLines(t, v.chain...), "D gone", "D moved", "R moved/ old/", "M new")
}

func TestDevicesAndLongPathsAreLeftOutAndReported(t *testing.T) {
	v := newView(t, "covered")
	t.Chdir(v.path)
	long := strings.Repeat(strings.Repeat("n", 255)+"/", 9)
	create(t, ".", "a/"+long, "b/"+long, "c/")
	check(t, errors.Join(os.Rename("a", "b/"+long+"a"), os.Remove("covered"),
		unix.Mknod("covered", unix.S_IFCHR, 0x103), unix.Mknod("c/device", unix.S_IFBLK, 0x103)))
	var omitted []string
	o := v.options()
	o.Omitted = func(path string, why layer.Reason) { omitted = append(omitted, fmt.Sprintf("%.8s: %s", path, why)) }
	v.saveWith(o)
	wantLines(t, omitted, "b/nnnnnn: its path is too long", "c/device: it is a device", "covered: it is a device")
	resumed := v.resume(v.disk)
	if names, err := filepath.Glob(resumed.path + "/c*"); err != nil || len(names) != 1 || len(readTree(t, names[0])) > 0 {
		t.Errorf("the mount has %v, %v", names, err)
	}
}

func TestOwnersAreReplacedAtEachRestoreOfAChain(t *testing.T) {
	v := newView(t)
	create(t, v.path, "own", "other")
	check(t, errors.Join(os.Chown(v.path+"/own", 0, 567), os.Chown(v.path+"/other", 2000, 70)))
	v.save()
	v = mountViewAs(t, grant.Owner{UID: 2000, GID: 200}, v.disk, "", v.stack.Base.Path(), v.chain)
	create(t, v.path, "new")
	v.save()
	dir := openRoot(t, v.disk.Path()+"/lost+found")
	_, err := layer.Restore(t.Context(), v.chain, dir, layer.RestoreOptions{Owner: testOwner()})
	check(t, err)
	if got := readTree(t, dir.Path()); got["own"].gid != 567 || got["other"].uid != 0 || got["other"].gid != 70 {
		t.Errorf("the files are %+v", got)
	}

	restored := &view{t: t, disk: v.disk, stack: layer.Stack{Upper: dir, Base: v.stack.Base}}
	restored.saveWith(layer.SaveOptions{Header: layer.Header{Owner: testOwner()}})
	wantTree(t, readTree(t, v.resume(v.disk).path), readTree(t, restored.resume(v.disk).path), 0)
}

// A snapshot of the writer's files is consistent if each has the counter of its predecessor, or all
// from some point on have one less.
func TestASaveIsOfOneInstantDespiteWritersAndMappedFiles(t *testing.T) {
	v := newView(t)
	for i := range 100 { // they keep the copies of the counters apart in time
		create(t, v.path, fmt.Sprint("b/", i), fmt.Sprint("d/", i))
	}
	counters := []string{"a-mapped", "c-written", "e-mapped"}
	startWriter(t, v.path, counters...)
	for range 5 {
		v.save()
		var values []uint64
		for _, name := range counters {
			var content bytes.Buffer
			check(t, layer.ExportFile(t.Context(), &content, v.chain, name))
			values = append(values, binary.NativeEndian.Uint64(content.Bytes()))
		}
		if paths := len(diff(t, v.chain...)); values[0] < values[1] || values[1] < values[2] || values[0] > values[2]+1 || paths != 205 {
			t.Fatalf("the chain has the counters %v and %d paths", values, paths)
		}
	}
}

// startWriter starts a process that counts in each of the files in turn, and renames a directory.
// A goroutine would not do: while it is blocked in a page fault, the garbage collector waits for it.
func startWriter(t *testing.T, dir string, counters ...string) {
	t.Helper()
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: append([]string{writerArgv0}, counters...), Dir: dir}
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	if line, _ := io.ReadAll(stdout); len(line) > 0 {
		t.Fatalf("the writer failed: %s", line)
	}
}

const writerArgv0 = "writer"

func runWriter(counters []string) error {
	var stores []func(uint64)
	for _, name := range counters {
		f, err := os.Create(name)
		if err != nil {
			return err
		}
		mapped, err := unix.Mmap(int(f.Fd()), 0, 8, unix.PROT_WRITE, unix.MAP_SHARED)
		if err := errors.Join(err, f.Truncate(8)); err != nil {
			return err
		}
		store := func(n uint64) { _, _ = f.WriteAt(binary.NativeEndian.AppendUint64(nil, n), 0) }
		if strings.HasSuffix(name, "mapped") {
			store = func(n uint64) { binary.NativeEndian.PutUint64(mapped, n) }
		}
		stores = append(stores, store)
	}
	os.Stdout.Close()
	for n := uint64(1); ; n++ {
		for _, store := range stores {
			store(n)
		}
		if os.Rename("b", "f") != nil {
			_ = os.Rename("f", "b")
		}
	}
}

func TestChangesAfterAFileWasCopiedAreInTheSave(t *testing.T) {
	v := newView(t)
	t.Chdir(v.path)
	create(t, ".", "a-mapped", "a-rewritten", "a-replaced", "z-fifo", "z-symlink", "z-dir/f")
	check(t, os.WriteFile("m-large", make([]byte, 2<<20), 0o644))
	mapped := mapFile(t, "a-mapped")
	mapped[0] = '1'
	tamper := sync.OnceFunc(func() {
		mapped[0] = '2'
		editInPlace(t, "a-rewritten")
		for _, name := range []string{"a-replaced", "z-fifo", "z-symlink", "z-dir"} {
			check(t, os.RemoveAll(name))
		}
		check(t, os.WriteFile("a-replaced", []byte("A-REPLACED"), 0o644))
		check(t, unix.Mkfifo("z-fifo", 0o644))
		check(t, os.Symlink("/etc/passwd", "z-symlink"))
		check(t, os.Symlink("/etc", "z-dir"))
		check(t, os.Truncate("m-large", 5))
	})
	o := v.options()
	o.Reserve = func(int64) error { tamper(); return nil } // in the middle of m-large
	v.saveWith(o)
	if mapped[0] != '2' {
		t.Fatal("m-large was not copied")
	}
	v.wantResumable()
}

func TestTheArchiveIsWrittenAfterTheThawWithProgressAndReservedSpace(t *testing.T) {
	v := newView(t)
	check(t, os.WriteFile(v.path+"/z", make([]byte, 3<<20), 0o644))
	check(t, os.Link(v.path+"/z", v.path+"/z2"))
	want := readTree(t, v.path)
	var reserved, written, total int64
	o := v.options()
	o.Progress = func(w, t int64) { written, total = w, t }
	o.Reserve = func(bytes int64) error { reserved = bytes; return nil }
	var archive bytes.Buffer
	result, err := layer.Save(t.Context(), writerFunc(func(p []byte) (int, error) {
		check(t, os.WriteFile(v.path+"/z", []byte("later"), 0))
		return archive.Write(p)
	}), v.stack, o)
	check(t, err)
	if size := int64(archive.Len()); result.Paused == 0 || written != size || total != size || reserved != 4<<20 {
		t.Errorf("paused %v, progress %d of %d for %d bytes, %d reserved", result.Paused, written, total, size, reserved)
	}
	wantTree(t, want, readTree(t, v.fork(fileOf(archive.Bytes())).path), 0)
}

func TestAFailedSaveLeavesTheMountWritableAndNamesNoPathOfTheNode(t *testing.T) {
	v := newView(t)
	create(t, v.path, "file")
	errFull := errors.New("the node is full")
	for want, prepare := range map[error]func(o *layer.SaveOptions){
		errFull:             func(o *layer.SaveOptions) { o.Reserve = func(int64) error { return errFull } },
		os.ErrNotExist:      func(o *layer.SaveOptions) { o.Freeze.Spool += "/missing" },
		fsfreeze.ErrTimeout: func(o *layer.SaveOptions) { o.Freeze.MaxPause = 0 },
	} {
		o := v.options()
		prepare(&o)
		var archive bytes.Buffer
		_, err := layer.Save(t.Context(), &archive, v.stack, o)
		if indexes, _ := os.ReadDir(v.indexDir); !errors.Is(err, want) || archive.Len()+len(indexes) > 0 || strings.Contains(err.Error(), os.TempDir()) {
			t.Fatalf("got %v after %d bytes and the indexes %v, want %v", err, archive.Len(), indexes, want)
		}
		create(t, v.path, "later")
	}
}

func TestCancellationAndErrorsOfTheReceiverEndTheWalks(t *testing.T) {
	v := newView(t)
	create(t, v.path, "file")
	chain := []layer.File{v.snapshot()}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for ctx, want := range map[context.Context]error{cancelled: context.Canceled, t.Context(): io.ErrClosedPipe} {
		broken, report := writerFunc(func([]byte) (int, error) { return 0, io.ErrClosedPipe }), func(layer.Change) error { return io.ErrClosedPipe }
		_, saveErr := layer.Save(ctx, broken, v.stack, v.options())
		_, mergeErr := layer.Merge(ctx, broken, &chain[0], chain, nil)
		_, exportErr := layer.Export(ctx, broken, chain, false)
		for i, err := range []error{saveErr, mergeErr, exportErr, layer.ExportFile(ctx, broken, chain, "file"), layer.Diff(ctx, chain, report)} {
			if !errors.Is(err, want) {
				t.Errorf("call %d returned %v, want %v", i, err, want)
			}
		}
	}
}

func TestAHardLinkOfASnapshotKeepsItsContentWhenAForkRemovesItsFirstName(t *testing.T) {
	v := newView(t)
	create(t, v.path, "a", "b")
	check(t, errors.Join(os.Link(v.path+"/a", v.path+"/a2"), os.Link(v.path+"/b", v.path+"/b2")))
	snapshot := v.snapshot()
	v = v.fork(snapshot)
	check(t, errors.Join(os.Remove(v.path+"/a"), os.Remove(v.path+"/b")))
	v.save()
	var merged bytes.Buffer
	_, err := layer.Merge(t.Context(), &merged, &snapshot, v.chain, nil)
	check(t, err)
	for _, f := range []layer.File{fileOf(merged.Bytes()), v.snapshot()} {
		members, notes := export(t, []layer.File{f})
		wantLines(t, append(members, notes...), "a2 a", "b2 b")
	}
}
