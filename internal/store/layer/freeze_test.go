package layer_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// spy is a sink that counts what a save hashes and compresses.
type spy struct {
	pack.Sink
	view *overlay
	// onData, unless it is nil, is called with data after each chunk of a file, unless the mount is frozen.
	onData func(data int64)
	puts   int
	// data counts the bytes of files, and frozen all bytes that have arrived during a freeze.
	data, frozen int64
}

func (s *spy) Put(ctx context.Context, chunk []byte) (pack.Digest, error) {
	s.puts++
	isData := !bytes.HasPrefix(chunk, []byte("\xf5NM"))
	if isData {
		s.data += int64(len(chunk))
	}
	if s.view.isFrozen() {
		s.frozen += int64(len(chunk))
	} else if isData && s.onData != nil {
		s.onData(s.data)
	}
	return s.Sink.Put(ctx, chunk)
}

// isFrozen reports whether a watchdog holds the lock of the upper directory, as it does from a freeze until the thaw.
func (v *overlay) isFrozen() bool {
	dir, err := v.stack.Upper.Reopen()
	check(v.t, err)
	defer dir.Close()
	return errors.Is(unix.Flock(int(dir.Fd()), unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
}

// spyOnSave saves and commits.
func (v *overlay) spyOnSave(o upperdir.SaveOptions, onData func(data int64)) (layer.Result, *spy) {
	v.t.Helper()
	sink := &spy{Sink: v.chunks, view: v, onData: onData}
	result, err := upperdir.Save(v.t.Context(), sink, v.stack, o)
	check(v.t, err)
	if !result.Root.IsZero() {
		v.saved.Root = result.Root
	}
	return result, sink
}

func writeRandom(t *testing.T, path string, size int) {
	t.Helper()
	overwrite(t, path, 0, size)
}

// overwrite writes random bytes into a file, which it creates if necessary.
func overwrite(t *testing.T, path string, offset int64, size int) {
	t.Helper()
	data := make([]byte, size)
	_, _ = rand.Read(data) // never fails
	for i := 0; i < size; i += 4096 {
		data[i] = 0 // so that no chunk starts like one of a tree
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	check(t, err)
	_, err = f.WriteAt(data, offset)
	check(t, errors.Join(err, f.Close()))
}

// when returns a function for spy.onData that calls do once that many bytes have been read.
func when(bytes int64, do func()) func(int64) {
	once := sync.OnceFunc(do)
	return func(data int64) {
		if data >= bytes {
			once()
		}
	}
}

// withoutNodeDisk makes o fail to reserve any space.
func withoutNodeDisk(o upperdir.SaveOptions) upperdir.SaveOptions {
	o.Reserve = func(int64) error { return unix.ENOSPC }
	return o
}

func TestUnderTheFreezeADatabaseIsOnlyComparedAndItsChangedChunksAreCopied(t *testing.T) {
	const size, chunk = 24 << 20, 64 << 10
	v := newOverlay(t)
	database := v.path + "/database"
	writeRandom(t, database, size)
	// Without the node's disk, whatever exceeds the spool's memory would reach the sink during the freeze.
	result, sink := v.spyOnSave(withoutNodeDisk(v.options()), when(size, func() {
		for row := range int64(10) {
			overwrite(t, database, row*size/10, 100)
		}
	}))
	if result.Paused == 0 || sink.frozen > 0 || sink.data != size+10*chunk {
		t.Errorf("the save has hashed %d bytes, %d of them during a freeze: %+v", sink.data, sink.frozen, result)
	}
	v.wantResumable()
}

func TestADatabaseThatChangesJustBeforeTheFreezeGetsAnEarlyPassOfItsOwn(t *testing.T) {
	v := newOverlay(t)
	writeRandom(t, v.path+"/database", 24<<20)
	v.save()
	writeRandom(t, v.path+"/log", 2<<20)
	_, sink := v.spyOnSave(withoutNodeDisk(v.options()), when(2<<20, func() { overwrite(t, v.path+"/database", 0, 100) }))
	if sink.frozen > 0 || sink.data != 26<<20 {
		t.Errorf("the save has hashed %d bytes, %d of them during a freeze", sink.data, sink.frozen)
	}
	v.wantResumable()
}

func TestWhatChangesAgainIsSpooledOnTheNodeOrElseStoredDuringTheFreeze(t *testing.T) {
	const size = 16 << 20
	var reserved int64
	for name, c := range map[string]struct {
		prepare    func(o *upperdir.SaveOptions)
		hasNoSpool bool
	}{
		"with room": {prepare: func(o *upperdir.SaveOptions) {
			o.Reserve = func(bytes int64) error { reserved = bytes; return nil }
		}},
		"a full disk":    {prepare: func(o *upperdir.SaveOptions) { *o = withoutNodeDisk(*o) }, hasNoSpool: true},
		"a failing disk": {prepare: func(o *upperdir.SaveOptions) { o.Freeze.Spool += "/missing" }, hasNoSpool: true},
	} {
		t.Run(name, func(t *testing.T) {
			v := newOverlay(t)
			create(t, v.path, "a", "dir/b", "z")
			writeRandom(t, v.path+"/large", size)
			o := v.options()
			c.prepare(&o)
			_, sink := v.spyOnSave(o, when(size, func() { writeRandom(t, v.path+"/large", size) }))
			if wasStoredFrozen := sink.frozen > 0; wasStoredFrozen != c.hasNoSpool {
				t.Errorf("%d bytes were stored during the freeze", sink.frozen)
			}
			v.wantResumable()
		})
	}
	if reserved < size/2 || reserved > size+2<<20 {
		t.Errorf("%d bytes were reserved", reserved)
	}
}

func TestALiveSaveStoresAtMostTwiceTheSizeWhateverTheTenantWrites(t *testing.T) {
	const files, size = 10, 4 << 20
	v := mountOverlay(t, newDisk(t, "16M"), "", t.TempDir())
	path := func(i int64) string { return fmt.Sprint(v.path, "/", i) }
	for i := range int64(files) {
		create(t, v.path, fmt.Sprint(i))
	}
	writeRandom(t, path(0), size)
	// The tenant fills each file just before the save reaches it, and empties the one before.
	filled := int64(0)
	v.spyOnSave(v.options(), func(data int64) {
		if next := data / size; next > filled && next < files {
			check(t, os.Truncate(path(filled), 0))
			writeRandom(t, path(next), size)
			filled = next
		}
	})
	if stored := v.chunks.Bytes(); filled < 2 || stored > 2*grant.MinSize {
		t.Errorf("the save has stored %d bytes, while the tenant has filled %d files", stored, filled)
	}
}

func TestChangesAfterAFileWasReadAreInTheSave(t *testing.T) {
	v := newOverlay(t)
	t.Chdir(v.path)
	create(t, ".", "a-mapped", "a-rewritten", "a-replaced", "a-xattr", "z-fifo", "z-symlink", "z-dir/f")
	writeRandom(t, "m-large", 2<<20)
	mapped := mapFile(t, "a-mapped")
	mapped[0] = '1'
	tamper := sync.OnceFunc(func() {
		mapped[0] = '2'
		editInPlace(t, "a-rewritten")
		check(t, unix.Setxattr("a-xattr", "user.a", []byte("b"), 0))
		for _, name := range []string{"a-replaced", "z-fifo", "z-symlink", "z-dir"} {
			check(t, os.RemoveAll(name))
		}
		check(t, os.WriteFile("a-replaced", []byte("A-REPLACED"), 0o644))
		check(t, unix.Mkfifo("z-fifo", 0o644))
		check(t, os.Symlink("/etc/passwd", "z-symlink"))
		check(t, os.Symlink("/etc", "z-dir"))
		check(t, os.Truncate("m-large", 5))
	})
	v.spyOnSave(v.options(), func(read int64) {
		if read > 1<<20 { // in the middle of m-large
			tamper()
		}
	})
	if mapped[0] != '2' {
		t.Fatal("m-large was not copied")
	}
	v.wantResumable()
}

func TestWritesAfterTheThawAreNotInTheSaveWhichReportsItsProgress(t *testing.T) {
	const size = 512 << 10 // too little for an early pass
	v := newOverlay(t)
	writeRandom(t, v.path+"/z", size)
	check(t, os.Link(v.path+"/z", v.path+"/z2"))
	want := readTree(t, v.path)
	var written, total int64
	o := v.options()
	o.Progress = func(w, t int64) { written, total = w, t }
	result, sink := v.spyOnSave(o, func(int64) { check(t, os.WriteFile(v.path+"/z", []byte("later"), 0)) })
	if result.Paused == 0 || sink.frozen > 0 || written != size || total != size {
		t.Errorf("paused %v, progress %d of %d, %d bytes during the freeze", result.Paused, written, total, sink.frozen)
	}
	wantTree(t, want, readTree(t, v.resume(v.disk).path), 0)
}

// failingSink fails to store any chunk.
type failingSink struct {
	pack.Sink
	err error
}

func (s failingSink) Put(context.Context, []byte) (pack.Digest, error) { return pack.Digest{}, s.err }

func TestAFailedSaveLeavesTheMountWritableAndNamesNoPathOfTheNode(t *testing.T) {
	v := newOverlay(t)
	writeRandom(t, v.path+"/file", 2<<20)
	for want, prepare := range map[error]func(o *upperdir.SaveOptions){
		fsfreeze.ErrTimeout: func(o *upperdir.SaveOptions) { o.Freeze.MaxPause = 0 },
		unix.ENOENT:         func(*upperdir.SaveOptions) {}, // an error of the sink does not mean that a file has vanished
	} {
		o := v.options()
		prepare(&o)
		result, err := upperdir.Save(t.Context(), failingSink{v.chunks, unix.ENOENT}, v.stack, o)
		indexes, _ := os.ReadDir(v.indexDir)
		if !errors.Is(err, want) || !result.Root.IsZero() || len(indexes) > 0 || strings.Contains(err.Error(), os.TempDir()) {
			t.Fatalf("got %v with the indexes %v, want %v", err, indexes, want)
		}
		create(t, v.path, "later")
	}
}

func (s *spy) MayHaveLosses() bool { return s.view.chunks.MayHaveLosses() }
