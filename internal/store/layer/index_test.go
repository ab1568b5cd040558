package layer_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/test/soak"
)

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

// wantSameWithoutIndex checks that a save which reads every file gives the tree of the last save.
func (v *overlay) wantSameWithoutIndex() {
	v.t.Helper()
	result, err := upperdir.Save(v.t.Context(), &packtest.Memory{}, v.stack, upperdir.SaveOptions{Header: v.options().Header})
	check(v.t, err)
	if result.Root != v.saved.Root {
		v.t.Fatalf("a save without an index has the root %s, and the last one %s", result.Root, v.saved.Root)
	}
}

func TestASaveEqualsTheMountAndOneWithoutAnIndexAfterChangesThatAreHardToNotice(t *testing.T) {
	v := newOverlay(t, "base/a/f", "base/b/g")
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
		if result := v.save(); result.Root.IsZero() {
			t.Fatalf("the save of change %d is %+v", i, result)
		}
		v.wantResumable()
		v.wantSameWithoutIndex()
	}
}

func TestAWriteRightAfterTheThawIsInTheNextSave(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "mapped")
	mapped := mapFile(t, v.path+"/mapped")
	for range 10 {
		mapped[0]++
		o := v.options()
		o.Progress = func(int64, int64) { mapped[0]++ }
		v.saveWith(o)
		if v.save().Root.IsZero() {
			t.Fatal("the save found no change")
		}
	}
	v.wantResumable()
}

// bytesRead returns how much the process has read from files so far.
func bytesRead(t *testing.T) (bytes int64) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/io")
	check(t, err)
	_, err = fmt.Sscanf(string(text), "rchar: %d", &bytes)
	check(t, err)
	return bytes
}

func TestASaveReadsAndStoresOnlyWhatHasChangedAndNothingAfterReads(t *testing.T) {
	const large = 8 << 20
	v := newOverlay(t, "base/sub/f", "old/f")
	for i := range 2000 {
		create(t, v.path, fmt.Sprint("flat/", i))
	}
	create(t, v.path, "base/sub/new")
	writeRandom(t, v.path+"/flat/large", large)
	check(t, errors.Join(os.Rename(v.path+"/old", v.path+"/flat/moved"), os.Link(v.path+"/flat/1", v.path+"/link")))
	v.save()
	estimate, err := upperdir.Changes(t.Context(), v.stack, t.TempDir(), pack.Digest{})
	check(t, err)
	if full := v.chunks.Bytes(); estimate < full/2 || estimate > full*2 {
		t.Errorf("the estimate %d is off: the save has %d bytes", estimate, full)
	}
	for _, v := range []*overlay{v, v.resume(v.disk)} {
		readTree(t, v.path)
		if result, sink := v.spyOnSave(v.options(), nil); !result.Root.IsZero() || result.Paused > 0 || sink.puts > 0 {
			t.Errorf("the save of an idle mount is %+v, with %d chunks", result, sink.puts)
		}
		for _, step := range []struct {
			change func() error
			data   int64
		}{
			{func() error { return os.WriteFile(v.path+"/flat/7", []byte("seven"), 0o644) }, 5},
			{func() error { return os.Rename(v.path+"/flat", v.path+"/a") }, int64(len("flat/1"))}, // it has two names
		} {
			check(t, step.change())
			stored, read := v.chunks.Bytes(), bytesRead(t)
			result, sink := v.spyOnSave(v.options(), nil)
			stored, read = v.chunks.Bytes()-stored, bytesRead(t)-read
			if result.Root.IsZero() || sink.data != step.data || stored > 32<<10 || read > large/2 {
				t.Errorf("the save has read %d bytes, hashed %d of files, and stored %d: %+v", read, sink.data, stored, result)
			}
		}
		wantTree(t, readTree(t, v.path), readTree(t, v.resume(newDisk(t, "64M")).path), 0)
	}
}

func TestAFileThatEqualsTheBaseIsNoChangeEvenAfterItsDirectoryWasRenamed(t *testing.T) {
	v := newOverlay(t, "old/touched", "old/edited")
	editInPlace(t, v.path+"/old/edited")
	check(t, os.Chown(v.path+"/old/touched", 0, 1))
	v.save()
	check(t, os.Rename(v.path+"/old", v.path+"/new"))
	v.save()
	wantLines(t, diffLines(t, v.content()), "R new/ old/", "M new/edited")
	v.wantSameWithoutIndex()
}

func TestOnlyACommittedSaveReplacesTheIndex(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "first")
	v.save()
	for _, name := range []string{"second", "third", "fourth"} {
		create(t, v.path, name)
		_, err := upperdir.Save(t.Context(), v.chunks.Clone(), v.stack, v.options())
		check(t, err)
	}
	indexes, _ := os.ReadDir(v.indexDir)
	if _, sink := v.spyOnSave(v.options(), nil); len(indexes) != 2 || sink.data != int64(len("second"+"third"+"fourth")) {
		t.Errorf("the indexes were %v, and the save has read %d bytes", indexes, sink.data)
	}
	v.wantResumable()
}

//soak:also workspaces
func TestWithADamagedIndexASaveReadsEverythingAndStoresNothingTwice(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "a")
	v.save()
	older, err := os.ReadFile(filepath.Join(v.indexDir, v.saved.Root.String()))
	check(t, err)
	create(t, v.path, "dir/b")
	v.save()
	path := filepath.Join(v.indexDir, v.saved.Root.String())
	intact, err := os.ReadFile(path)
	check(t, err)
	damaged := [][]byte{older, append(intact[:len(intact):len(intact)], 0)}
	for i := 0; i < len(intact); i += soak.Size(7, 1) {
		flipped := []byte(string(intact))
		flipped[i] ^= 1
		damaged = append(damaged, flipped, intact[:i])
	}
	stored := v.chunks.Bytes()
	o := v.options()
	o.Freeze = nil
	for _, content := range damaged {
		check(t, os.WriteFile(path, content, 0o600))
		result, sink := v.spyOnSave(o, nil)
		if !result.Root.IsZero() || sink.data != int64(len("a"+"dir/b")) || v.chunks.Bytes() != stored {
			t.Fatalf("with the index %x, the save has read %d bytes: %+v", content, sink.data, result)
		}
	}
	if changed, err := upperdir.Changes(t.Context(), v.stack, v.indexDir, v.saved.Root); changed != 0 || err != nil {
		t.Errorf("the index was not replaced: %d bytes have changed, %v", changed, err)
	}
}

func TestAFileWhoseChunkTheStoreHasLostIsStoredAgain(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "lost", "kept")
	v.save()
	v.chunks.Delete(pack.Sum([]byte("lost")))
	if result := v.save(); result.Root.IsZero() {
		t.Error("the save has nothing to commit")
	}
	v.wantResumable()
}

func TestAfterARestoreWithLossesTheNextSaveStoresWhatIsLeft(t *testing.T) {
	v := newOverlay(t, "covered", "merged/lower")
	create(t, v.path, "a", "dir/b", "merged/upper", "z")
	editInPlace(t, v.path+"/covered")
	v.save()
	for _, lost := range v.chunks.Digests() {
		chunks := v.chunks.Clone()
		chunks.Delete(lost)
		saved := layer.Tree{Chunks: chunks, Root: v.saved.Root}
		if layer.CheckRoot(t.Context(), saved) != nil {
			continue
		}
		upper, err := os.MkdirTemp(v.disk.Path(), "")
		check(t, err)
		stack := upperdir.Stack{Upper: openRoot(t, upper), Base: v.stack.Base}
		o := upperdir.SaveOptions{Header: v.options().Header, Parent: saved.Root, IndexDir: t.TempDir()}
		_, err = upperdir.Restore(t.Context(), saved, stack, upperdir.RestoreOptions{Owner: v.owner, IndexDir: o.IndexDir, OnDamage: func(string) {}})
		check(t, err)
		result, err := upperdir.Save(t.Context(), chunks, stack, o)
		check(t, err)
		if result.Root.IsZero() {
			t.Fatalf("after the loss of %s, the save has found no change", lost)
		}
		_, err = upperdir.Restore(t.Context(), layer.Tree{Chunks: chunks, Root: result.Root}, upperdir.Stack{Upper: openRoot(t, t.TempDir())}, upperdir.RestoreOptions{})
		check(t, err)
	}
}

func TestAFinalSaveNeedsNeitherSpaceOnTheNodeNorTheBase(t *testing.T) {
	v := newOverlay(t, "gone", "old/f")
	v.save()
	create(t, v.path, "new")
	check(t, errors.Join(os.Remove(v.path+"/gone"), os.Rename(v.path+"/old", v.path+"/moved")))
	o, base := v.options(), v.stack.Base
	o.Freeze, o.Reserve, v.stack.Base = nil, func(int64) error { return unix.ENOSPC }, nil
	if result := v.saveWith(o); !errors.Is(result.IndexErr, unix.ENOSPC) || result.Root.IsZero() {
		t.Errorf("the save is %+v", result)
	}
	v.stack.Base = base
	v.wantResumable()
	wantLines(t, diffLines(t, v.content()), "D gone", "D moved", "R moved/ old/", "M new")

	// The next save that has the base finds out what those entries cover.
	v = v.resume(v.disk)
	create(t, v.path, "other")
	v.save()
	wantLines(t, diffLines(t, v.content()), "D gone", "R moved/ old/", "A new", "A other")
}

func TestTheFurtherNamesOfAFileTakeLittleOfTheIndex(t *testing.T) {
	v := newOverlay(t)
	check(t, os.Symlink(strings.Repeat("t", 4095), v.path+"/link"))
	for i := range 1000 {
		check(t, os.Link(v.path+"/link", fmt.Sprint(v.path, "/link", i)))
	}
	v.save()
	info, err := os.Stat(filepath.Join(v.indexDir, v.saved.Root.String()))
	if check(t, err); info.Size() > 48<<10 {
		t.Errorf("the index has %d bytes", info.Size())
	}
	v.wantResumable()
}
