package layer_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// update brings the view from its last save to another, in place.
func (v *overlay) update(to layer.Tree) {
	v.t.Helper()
	check(v.t, unix.Unmount(v.path, 0))
	_, err := upperdir.Restore(v.t.Context(), to, v.stack, v.restoreOptions())
	v.saved = layer.Tree{Chunks: v.chunks, Root: to.Root}
	v.mount()
	check(v.t, err)
}

func (v *overlay) restoreOptions() upperdir.RestoreOptions {
	return upperdir.RestoreOptions{Owner: v.owner, SetID: true, IndexDir: v.indexDir}
}

// wantUpdates saves the view after each step, and then updates it from each of those states to each other.
func wantUpdates(v *overlay, steps ...func() error) {
	v.t.Helper()
	var saves []layer.Tree
	var states []tree
	for _, step := range steps {
		check(v.t, step())
		v.save()
		saves = append(saves, v.saved)
		states = append(states, readTree(v.t, v.path))
	}
	for from := len(saves) - 1; from >= 0; from-- {
		for to := range saves {
			v.update(saves[from])
			v.update(saves[to])
			wantTree(v.t, states[to], readTree(v.t, v.path), 0)
		}
	}
}

func TestAnUpdateRemovesWhatNoSaveHasStored(t *testing.T) {
	for _, name := range []string{"new", "lower"} {
		v := newOverlay(t, "lower")
		check(t, os.Remove(v.path+"/lower"))
		create(t, v.path, "edited")
		v.save()
		earlier, want := v.saved, readTree(t, v.path)
		check(t, unix.Mknod(v.path+"/"+name, unix.S_IFCHR, int(unix.Mkdev(1, 3))))
		v.save()
		create(t, v.path, "dir/unsaved")
		editInPlace(t, v.path+"/edited")
		v.update(earlier)
		wantTree(t, want, readTree(t, v.path), 0)
	}
}

func TestAnUpdateRemovesAnEntryWhosePathIsTooLongToSave(t *testing.T) {
	v := newOverlay(t)
	name := strings.Repeat("n", 250)
	deepest := strings.Repeat(name+"/", 16)
	root, err := os.OpenRoot(v.stack.Upper.Path())
	check(t, err)
	defer root.Close()
	check(t, root.MkdirAll(deepest+name+"/dir", 0o755))
	v.save()
	check(t, upperdir.CheckRestore(t.Context(), v.saved.Root, v.saved, v.stack, v.restoreOptions()))
	v.update(v.saved)
	if left, err := fs.ReadDir(root.FS(), path.Clean(deepest)); len(left) > 0 || err != nil {
		t.Errorf("the directory has %d entries, %v", len(left), err)
	}
}

// interruptUpdate lets an update fail after that many reads.
func (v *overlay) interruptUpdate(to layer.Tree, reads int64) {
	v.t.Helper()
	check(v.t, unix.Unmount(v.path, 0))
	var count atomic.Int64
	to.Chunks = sourceFunc(func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
		if count.Add(1) > reads {
			return nil, io.ErrClosedPipe
		}
		return v.chunks.Get(ctx, d, buf)
	})
	if _, err := upperdir.Restore(v.t.Context(), to, v.stack, v.restoreOptions()); !errors.Is(err, io.ErrClosedPipe) {
		check(v.t, err)
	}
	v.mount()
}

//soak:also workspaces
func TestAnUpdateGivesEachEarlierStateOfRandomChanges(t *testing.T) {
	for seed := range soak.Size(uint64(3), 100) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := mutator.Mutator{Rand: rand.New(rand.NewPCG(seed, 1)), Root: t.TempDir()}
			for range 100 {
				m.Mutate()
			}
			v := mountOverlay(t, newDisk(t, "128M"), "", m.Root)
			var saves []layer.Tree
			var states []tree
			for range 12 {
				v = changeAndSave(t, m, v)
				saves = append(saves, v.saved)
				states = append(states, readTree(t, v.path))
				earlier := m.IntN(len(saves))
				if m.IntN(3) == 0 {
					v.interruptUpdate(saves[m.IntN(len(saves))], m.Int64N(40))
				}
				if m.IntN(6) == 0 {
					check(t, errors.Join(os.RemoveAll(v.indexDir), os.Mkdir(v.indexDir, 0o700)))
				}
				v.update(saves[earlier])
				wantTree(t, states[earlier], readTree(t, v.path), 0)
			}
		})
	}
}

func TestAnUpdateJoinsAndSeparatesHardLinks(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "b/first", "c/")
	link := func(name string) func() error {
		return func() error { return os.Link(v.path+"/b/first", v.path+"/"+name) }
	}
	wantUpdates(v, link("c/second"), link("c/third"), link("a"),
		func() error { return os.WriteFile(v.path+"/c/third", []byte("through another name"), 0) },
		func() error { return os.Remove(v.path + "/a") },
		func() error { return os.RemoveAll(v.path + "/b") },
	)
}

func TestAnUpdateReplacesTheAttributesOfDirectories(t *testing.T) {
	v := newOverlay(t, "dir/lower")
	// user::rwx, user:7:rwx, group::---, mask::rwx, other::---
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x07\x00\x07\x00\x00\x00" +
		"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x07\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"
	dir := v.path + "/dir"
	wantUpdates(v,
		func() error { return os.WriteFile(dir+"/without-acl", nil, 0o644) },
		func() error {
			aclErr := unix.Setxattr(dir, "system.posix_acl_default", []byte(acl), 0)
			return errors.Join(aclErr, unix.Setxattr(dir, "user.a", nil, 0), os.Remove(dir+"/without-acl"))
		},
		func() error { return errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)) },
	)
}

func TestAFileThatStaysInAnUpdateGetsAnInodeNumberOfItsOwn(t *testing.T) {
	v := newOverlay(t, "a")
	var st unix.Stat_t
	check(t, unix.Stat(v.path+"/a", &st))
	wantUpdates(v,
		func() error {
			writeErr := os.WriteFile(v.path+"/b", []byte("a"), 0o644)
			return errors.Join(writeErr, unix.UtimesNano(v.path+"/b", []unix.Timespec{st.Mtim, st.Mtim}))
		},
		func() error { return os.Rename(v.path+"/a", v.path+"/b") },
	)
}

func TestAnUpdateTranslatesTheOwnerOfEachTree(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "file")
	check(t, os.Chown(v.path+"/file", 0, 5))
	o := v.options()
	o.Header.Owner = grant.Owner{GID: 5}
	ofOwner, _ := v.write(o)
	v.save() // here the group is not the owner's
	v.update(ofOwner)
	if got := readTree(t, v.path)["file"].gid; got != uint32(v.owner.GID) {
		t.Errorf("the group is %d", got)
	}
}

// countingSource counts the bytes of the chunks that are read.
type countingSource struct {
	pack.Source
	bytes atomic.Int64
}

func (s *countingSource) Get(ctx context.Context, digest pack.Digest, buf []byte) ([]byte, error) {
	chunk, err := s.Source.Get(ctx, digest, buf)
	s.bytes.Add(int64(len(chunk)))
	return chunk, err
}

func TestTheCheckOfAnUpdateFindsDamageInWhatItNeeds(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "kept", "deleted")
	v.save()
	earlier := v.saved.Root
	check(t, os.Remove(v.path+"/deleted"))
	create(t, v.path, "dir/added")
	v.save()
	for lost, isNeeded := range map[string]bool{"kept": false, "deleted": true, "dir/added": true} {
		chunks := v.chunks.Clone()
		chunks.Delete(pack.Sum([]byte(lost)))
		err := upperdir.CheckRestore(t.Context(), v.saved.Root, layer.Tree{Chunks: chunks, Root: earlier}, v.stack, v.restoreOptions())
		if errors.Is(err, layer.ErrDamaged) != isNeeded {
			t.Errorf("without %q, the check returned %v", lost, err)
		}
	}
}

func TestAnUpdateReadsOnlyTheFilesThatDiffer(t *testing.T) {
	const large = 1 << 20
	v := newOverlay(t)
	create(t, v.path, "dir/small")
	check(t, errors.Join(writeAt(v.path+"/dir/large", 0, large), os.Link(v.path+"/dir/large", v.path+"/link")))
	v.save()
	source := &countingSource{Source: v.chunks}
	earlier := layer.Tree{Chunks: source, Root: v.saved.Root}
	want := readTree(t, v.path)
	check(t, writeAt(v.path+"/dir/small", 0, 1))
	v.save()

	v.update(earlier)
	wantTree(t, want, readTree(t, v.path), 0)
	if source.bytes.Load() > large/100 {
		t.Errorf("the update read %d bytes", source.bytes.Load())
	}
	if result := v.save(); !result.Root.IsZero() {
		t.Errorf("the next save has found changes: %+v", result)
	}
}
