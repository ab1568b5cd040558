package layer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// changeAFew makes so few changes that most directories stay as they are.
func changeAFew(t *testing.T, m mutator.Mutator, v *overlay) {
	t.Helper()
	m.Root, m.Scope = v.path, mutator.Unprivileged
	for range 1 + m.IntN(4) {
		all := readTree(t, v.path)
		paths := slices.Sorted(maps.Keys(all))
		name, other := paths[m.IntN(len(paths))], paths[m.IntN(len(paths))]
		path, isFile := v.path+"/"+name, all[name].mode&unix.S_IFMT == unix.S_IFREG
		switch n := m.IntN(16); {
		case n == 0:
			_ = unix.Lsetxattr(path, "user.a", make([]byte, m.IntN(400)), 0) // not every type can have one
		case n == 1 && isFile:
			check(t, writeAt(path, m.Int64N(100_000), 1))
		case n == 2 && isFile:
			check(t, writeAt(path, 0, 1))
			editInPlace(t, path)
		case n == 3 && isFile:
			check(t, errors.Join(writeAt(path, 0, 1), writeMapped(path)))
		case n == 4 && isFile: // files that are alike compete for one link number
			check(t, errors.Join(os.Truncate(path, 0), os.Chmod(path, 0o644), os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0))))
			fallthrough
		case n < 8 && isFile:
			_ = os.Link(path, fmt.Sprint(v.path, "/", other, "/link", m.IntN(3))) // other may be no directory
		default:
			m.Mutate()
		}
	}
}

func writeMapped(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	mapped[0]++
	return unix.Munmap(mapped)
}

// wantSameAsWalk compares the last save with one that has no index. Unlike wantSameWithoutIndex, it may follow reads, by
// which overlayfs marks directories.
func (v *overlay) wantSameAsWalk() {
	v.t.Helper()
	missed, err := upperdir.Changes(v.t.Context(), v.stack.Walking(), v.indexDir, v.saved.Root)
	if check(v.t, err); missed != 0 {
		v.t.Fatalf("a walk finds changes of %d bytes", missed)
	}
}

//soak:also workspaces
func TestSkippingDirectoriesChangesNoSaveRewindOrPromotion(t *testing.T) {
	for seed := range soak.Size(uint64(4), 120) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := mutator.Mutator{Rand: rand.New(rand.NewPCG(seed, 2)), Root: t.TempDir()}
			for range 60 {
				m.Mutate()
			}
			// The last size has several blocks of group descriptors.
			v := mountOverlay(t, newDisk(t, []string{"64M", "64M", "300M", "9G"}[seed%4]), "", m.Root)
			for i := range 30 {
				create(t, v.path, fmt.Sprint("d", i%5, "/e", i%3, "/f", i))
			}
			if v.save(); seed%3 == 2 {
				changeAFew(t, m, v)
				v.save()
				v = v.fork()
			}
			saves, states := []layer.Tree{}, []tree{}
			for range 25 {
				changeAFew(t, m, v)
				states = append(states, readTree(t, v.path))
				o := v.options()
				if o.ExpectsFewChanges = m.IntN(2) == 0; m.IntN(3) == 0 {
					o.Freeze = nil
				}
				if result := v.saveWith(o); !result.Root.IsZero() {
					v.wantSameWithoutIndex()
				}
				v.wantSameAsWalk()
				saves = append(saves, v.saved)
				if m.IntN(3) == 0 {
					earlier := max(0, len(saves)-1-m.IntN(4))
					check(t, upperdir.CheckRestore(t.Context(), v.saved.Root, saves[earlier], v.stack, v.restoreOptions()))
					v.update(saves[earlier])
					v.wantSameAsWalk()
					wantTree(t, states[earlier], readTree(t, v.path), 0)
				}
				if v.pinned == nil && m.IntN(8) == 0 {
					wantPromotion(t, m, v)
				}
			}
		})
	}
}

// wantPromotion undoes the promotion afterwards. A merge cannot see that a fork has made a file equal to the base's again,
// so a save without an index could differ in that flag.
func wantPromotion(t *testing.T, m mutator.Mutator, v *overlay) {
	t.Helper()
	defer v.update(v.saved)
	fork := v.fork()
	changeAFew(t, m, fork)
	fork.save()
	content := layer.Content{Changes: fork.saved, Pinned: fork.pinned}
	merged, err := layer.Graft(t.Context(), v.chunks, content, nil, nil)
	check(t, err)
	if whole, err := layer.Merge(t.Context(), v.chunks, content, nil, nil); whole.Root != merged.Root {
		t.Errorf("the graft is %+v, and the merge %+v: %v", merged, whole, err)
	}
	v.update(layer.Tree{Chunks: v.chunks, Root: merged.Root})
	v.wantSameAsWalk()
	wantTree(t, readTree(t, promoted(t, fork).path), readTree(t, v.path), 0)
	changeAFew(t, m, v)
	v.save()
	v.wantSameAsWalk()
	v.wantResumable()
}

// costs are the entries that each call has visited, and the chunks that it has read.
type costs struct{ idle, save, check, rewind, nextSave, reads int64 }

func costsOfOneLine(t *testing.T, packages int) (c costs) {
	t.Helper()
	v := newOverlay(t, "src/main", "src/gone")
	check(t, os.Remove(v.path+"/src/gone"))
	create(t, v.path, "src/main", "store/")
	for i := range packages { // as pnpm lays them out
		file := fmt.Sprint("node_modules/p", i, "/lib/index.js")
		create(t, v.path, file)
		check(t, errors.Join(os.Link(v.path+"/"+file, fmt.Sprint(v.path, "/store/", i)), os.Symlink("lib", fmt.Sprint(v.path, "/node_modules/p", i, "/link"))))
	}
	v.save()
	count := func(call func(context.Context) error) int64 {
		ctx := timing.Start(t.Context(), timing.Save)
		check(t, call(ctx))
		return timing.End(ctx).Entries
	}
	save := func(ctx context.Context) error {
		result, err := upperdir.Save(ctx, v.chunks, v.stack, v.options())
		if !result.Root.IsZero() {
			v.saved.Root = result.Root
		}
		return err
	}
	earlier := layer.Tree{Root: v.saved.Root, Chunks: sourceFunc(func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
		c.reads++
		return v.chunks.Get(ctx, d, buf)
	})}
	c.idle = count(save)
	editInPlace(t, v.path+"/src/main")
	c.save = count(save)
	v.wantSameWithoutIndex()
	c.check = count(func(ctx context.Context) error {
		return upperdir.CheckRestore(ctx, v.saved.Root, earlier, v.stack, v.restoreOptions())
	})
	check(t, unix.Unmount(v.path, 0))
	c.rewind = count(func(ctx context.Context) error {
		_, err := upperdir.Restore(ctx, earlier, v.stack, v.restoreOptions())
		return err
	})
	v.saved.Root = earlier.Root
	v.mount()
	v.wantSameWithoutIndex()
	editInPlace(t, v.path+"/src/main")
	c.nextSave = count(save)

	fork := v.fork()
	editInPlace(t, fork.path+"/src/main")
	fork.save()
	fork.pinned.Chunks = earlier.Chunks
	_, err := layer.Graft(t.Context(), v.chunks, fork.content(), nil, nil)
	check(t, err)
	return c
}

func TestTenTimesTheFilesCostASaveARewindAndAMergeNothing(t *testing.T) {
	if few, many := costsOfOneLine(t, 40), costsOfOneLine(t, 400); few != many || few.idle != 1 {
		t.Errorf("with 40 packages the costs are %+v, and with 400 %+v", few, many)
	}
}
