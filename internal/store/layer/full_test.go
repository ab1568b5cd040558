package layer_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/test/soak"
)

// untilFull repeats a step in a mount until its filesystem is full.
func untilFull(t *testing.T, step func(i int) error) {
	t.Helper()
	for i := 0; ; i++ {
		if err := step(i); errors.Is(err, unix.ENOSPC) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

func writeAt(path string, offset int64, size int) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(strings.Repeat("x", size)), offset)
	return errors.Join(err, f.Close())
}

func TestAFullFilesystemFitsAgainAlsoAfterItWasEmptiedAndFilledWithOtherFiles(t *testing.T) {
	long := strings.Repeat("n", 200)
	base := t.TempDir()
	create(t, base, "large/")
	check(t, os.WriteFile(base+"/large/f", make([]byte, grant.MinSize+1), 0o644))
	for name, step := range map[string]func(dir string, i int) error{
		"one file":    func(dir string, i int) error { return writeAt(dir+"/f", int64(i)<<16, 1<<16) },
		"small files": func(dir string, i int) error { return writeAt(fmt.Sprint(dir, "/", i), 0, 5000) },
		"holes":       func(dir string, i int) error { return writeAt(dir+"/f", int64(i)<<13, 1) },
		"inodes and hard links": func(dir string, i int) error {
			_ = writeAt(fmt.Sprint(dir, "/", i), 0, 0) // until there are no inodes
			return errors.Join(writeAt(dir+"/data", int64(i)<<12, 1), os.Link(fmt.Sprint(dir, "/", i%1000), fmt.Sprint(dir, "/", long, i)))
		},
		"attributes": func(dir string, i int) error {
			path := fmt.Sprint(dir, "/", i)
			return errors.Join(os.Mkdir(path, 0o755), unix.Setxattr(path, "user.z", []byte(fmt.Sprintf("%4000d", i)), 0), unix.Setxattr(path, "user.a", make([]byte, 60), 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			disk := newDisk(t, "16M")
			check(t, writeAt(disk.Path()+"/filler", 0, int(upperdir.Slack(grant.MinSize))))
			check(t, errors.Join(writeAt(disk.Path()+"/inode1", 0, 0), writeAt(disk.Path()+"/inode2", 0, 0)))
			v := mountOverlay(t, disk, "", base)
			check(t, os.Rename(v.path+"/large", v.path+"/renamed"))
			for _, dir := range []string{"/z", "/a"} {
				check(t, os.RemoveAll(v.path+"/z"))
				check(t, os.Mkdir(v.path+dir, 0o755))
				untilFull(t, func(i int) error { return step(v.path+dir, i) })
				indexErr := v.saveWith(v.options()).IndexErr
				if name != "attributes" || !errors.Is(indexErr, upperdir.ErrNodeLimit) { // their index would be as large as they are
					check(t, indexErr)
				}
			}
			wantTree(t, readTree(t, v.path+"/a"), readTree(t, v.resume(newDisk(t, "16M")).path+"/a"), 0)
		})
	}
}

func TestMoreWhiteoutsThanInodesFitAgain(t *testing.T) {
	base := t.TempDir()
	create(t, base, "kept")
	for i := range 2100 {
		check(t, os.Link(base+"/kept", fmt.Sprint(base, "/", i)))
	}
	v := mountOverlay(t, newDisk(t, "16M"), "", base)
	for i := range 2100 {
		check(t, os.Remove(fmt.Sprint(v.path, "/", i)))
	}
	v.save()
	v.wantResumable()
}

func TestHolesAndPreallocatedRangesTakeNoSpace(t *testing.T) {
	v := newOverlay(t)
	f, err := os.Create(v.path + "/allocated")
	check(t, err)
	check(t, errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, 8<<20), f.Close(), writeAt(f.Name(), 1<<20, 1), writeAt(v.path+"/sparse", 4<<20, 1)))
	if result := v.save(); v.chunks.Bytes() > 3*4096 {
		t.Errorf("the save is %+v", result)
	}
	v.wantResumable()
}

// In a soak run, the file has as many names as ext4 allows, and the directory is listed in several parts.
//
//soak:also workspaces
func TestAFileWithManyNamesIsRestored(t *testing.T) {
	names := soak.Size(100, 65000)
	v := newOverlay(t)
	dir, long := v.stack.Upper.Fd(), strings.Repeat("n", 240)
	create(t, v.stack.Upper.Path(), "f")
	for i := range names - 1 {
		check(t, unix.Linkat(dir, "f", dir, fmt.Sprint(i, long), 0))
	}
	v.saveWith(upperdir.SaveOptions{})
	var st unix.Stat_t
	if err := unix.Stat(v.resume(newDisk(t, "64M")).stack.Upper.Path()+"/f", &st); err != nil || int(st.Nlink) != names {
		t.Errorf("the file has %d names, %v", st.Nlink, err)
	}
}

// heapGrowth returns a function that returns by how many bytes the live heap has grown at most, at its calls.
func heapGrowth() func() int64 {
	live := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before, most := live(), int64(0)
	return func() int64 {
		most = max(most, live()-before)
		return most
	}
}

// samplingSink keeps no chunks, and calls sample for some of them.
type samplingSink struct {
	sample func() int64
	puts   int
}

func (*samplingSink) Has(pack.Digest) bool { return false }

func (s *samplingSink) Put(_ context.Context, chunk []byte) (pack.Digest, error) {
	if s.puts%100 == 0 {
		s.sample()
	}
	s.puts++
	return pack.Sum(chunk), nil
}

func TestWithoutASlotASaveOfAHugeDirectoryNeitherWaitsNorTakesMuchMemory(t *testing.T) {
	v, slots := newOverlay(t), semaphore.NewWeighted(1)
	v.stack.ListingSlots = slots
	dir, long := v.stack.Upper.Fd(), strings.Repeat("n", 240)
	create(t, v.stack.Upper.Path(), "f")
	for i := range 20_000 {
		check(t, unix.Linkat(dir, "f", dir, fmt.Sprint(i, long), 0))
	}
	var digests []pack.Digest
	for _, hasSlot := range []bool{true, false} {
		growth := heapGrowth()
		result, err := upperdir.Save(t.Context(), &samplingSink{sample: growth}, v.stack, upperdir.SaveOptions{})
		check(t, err)
		digests = append(digests, result.Root)
		if released := slots.TryAcquire(1); released != hasSlot || hasSlot != (growth() > 5<<20) {
			t.Errorf("with a slot: %v; it is free: %v; the save took %d bytes", hasSlot, released, growth())
		}
	}
	if digests[0] != digests[1] {
		t.Error("the trees differ")
	}
}
