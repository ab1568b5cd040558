package layer_test

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/node/source/layer"
)

func TestChangesAreListedAndStoredAsAnOCILayer(t *testing.T) {
	v := newView(t, "kept", "touched", "edited", "socket", "gone/f", "old/sub/f", "emptied/f")
	t.Chdir(v.path)
	check(t, os.Chtimes("touched", time.Unix(1, 0), time.Unix(1, 0)))
	check(t, os.WriteFile("edited", []byte("EDITED"), 0))
	check(t, os.Link("edited", "link"))
	check(t, os.Remove("socket"))
	check(t, unix.Mknod("socket", unix.S_IFSOCK|0o600, 0))
	check(t, unix.Mkfifo("fifo", 0o600))
	check(t, os.RemoveAll("gone"))
	check(t, os.RemoveAll("emptied"))
	check(t, os.Rename("old", "new"))
	create(t, ".", "emptied/", "new.txt")

	wantLines(t, v.diff(), "M edited", "D emptied/f", "A fifo", "D gone/", "A link",
		"A new.txt", "A new/", "A new/sub/", "A new/sub/f", "D old/", "M socket")

	archive := v.write(v.options())
	list := exec.Command("tar", "tf", "-")
	list.Stdin = bytes.NewReader(archive)
	names, err := list.CombinedOutput()
	check(t, err)
	wantLines(t, strings.Fields(string(names)), "./", "edited", "emptied/", "emptied/.wh..wh..opq", "fifo", ".wh.gone", "link",
		"new/", "new/sub/", "new/sub/f", "new.txt", ".wh.old", ".wh.socket", "touched")

	r := bytes.NewReader(archive)
	if base, err := layer.ReadBase(r); base != testBase() || err != nil || len(archive)-r.Len() > 1024 {
		t.Errorf("ReadBase returned %v, %v after %d bytes", base, err, len(archive)-r.Len())
	}
}

func TestADirectoryInThePlaceOfAnotherOfTheBaseIsStoredWhole(t *testing.T) {
	v := newView(t, "a/sub/1", "b/sub/2")
	check(t, unix.Renameat2(unix.AT_FDCWD, v.path+"/a", unix.AT_FDCWD, v.path+"/b", unix.RENAME_EXCHANGE))
	wantLines(t, v.diff(), "D a/sub/1", "A a/sub/2", "A b/sub/1", "D b/sub/2")
	wantFork(t, readTree(t, v.path), readTree(t, v.fork(v.write(v.options())).path))
}

func TestARenamedDirectoryOfTheBaseKeepsItsOwnersAndHolesButNoPrivileges(t *testing.T) {
	base := t.TempDir()
	create(t, base, "root-only/key", "root-only/sparse")
	check(t, errors.Join(os.Chmod(base+"/root-only", 0o700), os.Truncate(base+"/root-only/sparse", 8<<20), unix.Chmod(base+"/root-only/key", 0o6755)))
	check(t, unix.Setxattr(base+"/root-only/key", "trusted.any", nil, 0))
	v := mountView(t, fsfreezetest.Mount(t, "64M", "-I", "256"), "", base)
	check(t, os.Rename(v.path+"/root-only", v.path+"/moved"))
	archive := v.write(v.options())
	if len(archive) > 64<<10 {
		t.Errorf("the archive has %d bytes", len(archive))
	}
	wantFork(t, readTree(t, v.path), readTree(t, v.fork(archive).path))
}

// A snapshot of the writer's files is consistent if each has the counter of its predecessor, or all
// from some point on have one less.
func TestASnapshotIsOfOneInstantDespiteWritersAndMappedFiles(t *testing.T) {
	for _, inodeSize := range []string{"256", "128"} { // the latter has timestamps of whole seconds
		t.Run(inodeSize, func(t *testing.T) {
			v := mountView(t, fsfreezetest.Mount(t, "64M", "-I", inodeSize), "", t.TempDir())
			for i := range 100 { // they keep the copies of the counters apart in time
				create(t, v.path, fmt.Sprint("b/", i), fmt.Sprint("d/", i))
			}
			counters := []string{"a-mapped", "c-written", "e-mapped"}
			startWriter(t, v.path, counters...)
			for range 5 {
				var values []uint64
				r := tar.NewReader(bytes.NewReader(v.write(v.options())))
				files := 0
				for h, err := r.Next(); !errors.Is(err, io.EOF); h, err = r.Next() {
					check(t, err)
					if content, _ := io.ReadAll(r); strings.Contains(h.Name, "-") {
						values = append(values, binary.NativeEndian.Uint64(content))
					} else if h.Typeflag == tar.TypeReg {
						files++
					}
				}
				if len(values) != 3 || values[0] < values[1] || values[1] < values[2] || values[0] > values[2]+1 || files != 200 {
					t.Fatalf("the snapshot has the counters %v and %d other files", values, files)
				}
			}
		})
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

func TestChangesAfterAFileWasCopiedAreInTheSnapshot(t *testing.T) {
	for _, inodeSize := range []string{"256", "128"} {
		t.Run(inodeSize, func(t *testing.T) {
			v := mountView(t, fsfreezetest.Mount(t, "64M", "-I", inodeSize), "", t.TempDir())
			t.Chdir(v.path)
			create(t, ".", "a-mapped", "a-rewritten", "a-replaced", "z-fifo", "z-symlink", "z-dir/f")
			check(t, os.WriteFile("m-large", make([]byte, 2<<20), 0o644))
			f, err := os.OpenFile("a-mapped", os.O_RDWR, 0)
			check(t, err)
			defer f.Close()
			mapped, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
			check(t, err)
			defer func() { check(t, unix.Munmap(mapped)) }()
			mapped[0] = '1'
			info, err := os.Stat("a-rewritten")
			check(t, err)

			tamper := sync.OnceFunc(func() {
				mapped[0] = '2'
				check(t, os.WriteFile("a-rewritten", []byte("A-REWRITTEN"), 0))
				check(t, os.Chtimes("a-rewritten", info.ModTime(), info.ModTime()))
				for _, name := range []string{"a-replaced", "z-fifo", "z-symlink", "z-dir"} {
					check(t, os.RemoveAll(name))
				}
				check(t, os.WriteFile("a-replaced", []byte("A-REPLACED"), 0o644))
				check(t, unix.Mkfifo("z-fifo", 0o644))
				check(t, os.Symlink("/etc/passwd", "z-symlink"))
				check(t, os.Symlink("/etc", "z-dir"))
				check(t, os.Truncate("m-large", 5))
			})
			awaitNextTimestamp(t, v.path+"/clock")
			o := v.options()
			o.Reserve = func(bytes int64) error {
				if bytes > 2<<20 { // m-large is about to be copied
					tamper()
				}
				return nil
			}
			fork := v.fork(v.write(o))
			if mapped[0] != '2' {
				t.Fatal("m-large was not copied")
			}
			wantFork(t, readTree(t, v.path), readTree(t, fork.path))
		})
	}
}

// awaitNextTimestamp returns once all earlier changes have an earlier ctime than new ones.
func awaitNextTimestamp(t *testing.T, scratch string) {
	t.Helper()
	create(t, "", scratch)
	var st unix.Stat_t
	check(t, unix.Stat(scratch, &st))
	last := time.Unix(st.Ctim.Unix())
	if st.Ctim.Nsec == 0 {
		last = last.Add(time.Second)
	}
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for now := (unix.Timespec{}); !time.Unix(now.Unix()).After(last); <-tick.C {
		check(t, unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now))
	}
}

func TestTheArchiveIsWrittenAfterTheThawWithProgressAndReservedSpace(t *testing.T) {
	v := newView(t)
	check(t, os.WriteFile(v.path+"/z", make([]byte, 3<<20), 0o644))
	check(t, os.Link(v.path+"/z", v.path+"/z2"))
	want := readTree(t, v.path)
	var reserved, written, total int64
	o := v.options()
	spoolSize := func() int64 {
		info, err := o.Spool.Stat()
		check(t, err)
		return info.Size()
	}
	o.MaxBytes = 3 << 20
	o.Progress = func(w, t int64) { written, total = w, t }
	o.Reserve = func(bytes int64) error {
		if spoolSize() > reserved {
			t.Error("the spool grew before its space was reserved")
		}
		reserved = bytes
		return nil
	}
	var archive bytes.Buffer
	paused, err := layer.Write(t.Context(), writerFunc(func(p []byte) (int, error) {
		check(t, os.WriteFile(v.path+"/z", []byte("later"), 0))
		return archive.Write(p)
	}), v.stack, o)
	check(t, err)
	if size := int64(archive.Len()); paused == 0 || written != size || total != size || spoolSize() != reserved {
		t.Errorf("paused %v, progress %d of %d for %d bytes, %d reserved for %d", paused, written, total, size, reserved, spoolSize())
	}
	wantFork(t, want, readTree(t, v.fork(archive.Bytes()).path))
}

func TestAFailedSnapshotLeavesTheMountWritableAndNamesNoPathOfTheNode(t *testing.T) {
	errFull := errors.New("the node is full")
	for name, c := range map[string]struct {
		prepare func(t *testing.T, o *layer.WriteOptions)
		want    error
	}{
		"too much data": {func(_ *testing.T, o *layer.WriteOptions) { o.MaxBytes = 1 }, layer.ErrTooLarge},
		"a deep tree":   {func(t *testing.T, _ *layer.WriteOptions) { create(t, ".", strings.Repeat("d/", 257)) }, layer.ErrTooLarge},
		"a long path": {func(t *testing.T, _ *layer.WriteOptions) {
			long := strings.Repeat(strings.Repeat("\x1b", 255)+"/", 9)
			create(t, ".", "a/"+long, "b/"+long)
			check(t, os.Rename("a", "b/"+long+"a"))
		}, layer.ErrTooLarge},
		"no space":         {func(_ *testing.T, o *layer.WriteOptions) { o.Reserve = func(int64) error { return errFull } }, errFull},
		"a broken spool":   {func(_ *testing.T, o *layer.WriteOptions) { o.Spool.Close() }, os.ErrClosed},
		"too long a pause": {func(_ *testing.T, o *layer.WriteOptions) { o.MaxPause = 0 }, fsfreeze.ErrTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			v := newView(t)
			t.Chdir(v.path)
			create(t, ".", "file")
			o := v.options()
			c.prepare(t, &o)
			var archive bytes.Buffer
			_, err := layer.Write(t.Context(), &archive, v.stack, o)
			if !errors.Is(err, c.want) || archive.Len() > 0 {
				t.Fatalf("got %v after %d bytes, want %v", err, archive.Len(), c.want)
			}
			if text := err.Error(); strings.Contains(text, os.TempDir()) || strings.Contains(text, "\x1b") {
				t.Errorf("the message is %q", text)
			}
			create(t, ".", "later")
		})
	}
}

func TestCancellationAndErrorsOfTheReceiverEndTheWalks(t *testing.T) {
	v := newView(t)
	create(t, v.path, "file")
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for ctx, want := range map[context.Context]error{cancelled: context.Canceled, t.Context(): io.ErrClosedPipe} {
		if err := layer.Diff(ctx, v.stack, func(nodeview.Change) error { return io.ErrClosedPipe }); !errors.Is(err, want) {
			t.Errorf("Diff returned %v, want %v", err, want)
		}
		broken := writerFunc(func([]byte) (int, error) { return 0, io.ErrClosedPipe })
		if _, err := layer.Write(ctx, broken, v.stack, v.options()); !errors.Is(err, want) {
			t.Errorf("Write returned %v, want %v", err, want)
		}
	}
}

func TestChangesThatDoNotFitInMemoryAreRefused(t *testing.T) {
	upper := t.TempDir()
	check(t, unix.Mount("tmpfs", upper, "tmpfs", 0, ""))
	t.Cleanup(func() { check(t, unix.Unmount(upper, unix.MNT_DETACH)) })
	check(t, os.Symlink(strings.Repeat("x", 4000), upper+"/link"))
	for i := range 26_000 {
		check(t, os.Link(upper+"/link", fmt.Sprint(upper, "/", i)))
	}
	stack := layer.Stack{Upper: openRoot(t, upper), Base: openRoot(t, t.TempDir())}
	if err := layer.Diff(t.Context(), stack, func(nodeview.Change) error { return nil }); !errors.Is(err, layer.ErrTooLarge) {
		t.Errorf("Diff returned %v", err)
	}
}
