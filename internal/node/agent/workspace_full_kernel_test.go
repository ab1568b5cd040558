package agent_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/soak"
)

// untilFull calls create with new paths in dir until the filesystem is full.
func untilFull(t *testing.T, dir string, round int, create func(path string) error) {
	t.Helper()
	for i := 0; ; i++ {
		err := create(filepath.Join(dir, fmt.Sprint(round, "-", i)))
		if errors.Is(err, unix.ENOSPC) {
			return
		}
		must(t, err)
	}
}

func writeBytes(size int) func(string) error {
	return func(path string) error { return os.WriteFile(path, []byte(strings.Repeat("x", size)), 0o644) }
}

func waysToFillAWorkspace() map[string]func(path string) error {
	return map[string]func(string) error{
		"one file": writeBytes(grant.MinSize), "small files": writeBytes(9000), "every inode": writeBytes(0),
		"sparse files": func(path string) error {
			f, err := os.Create(path)
			if err != nil {
				return err
			}
			for i := int64(1); i <= 64 && err == nil; i++ {
				_, err = f.WriteAt([]byte("x"), i<<30)
			}
			return errors.Join(err, f.Close())
		},
		"hard links": func(path string) error {
			err := writeBytes(mebibyte / 2)(path)
			for i := 0; i < 100 && err == nil; i++ {
				err = os.Link(path, fmt.Sprint(path, strings.Repeat("-", 200), i))
			}
			return err
		},
	}
}

// mustResumeElsewhere moves the workspace to next, whose node has no image of it.
func mustResumeElsewhere(p, next *agenttest.Pod, m grant.Mount) {
	p.N.T.Helper()
	want := describeTree(p, m.Target)
	suspend(p)
	mustMount(next, m)
	mustHaveTree(next, m.Target, want)
}

//soak:also workspaces
func TestAFullWorkspaceIsSavedAndRestoredAndNeverExceedsItsSize(t *testing.T) {
	t.Parallel()
	for name, create := range waysToFillAWorkspace() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t)
			rounds := soak.Size(1, 20)
			p, next, m := n.RunningPod("a"), copyNodeBeside(t, n).RunningPod("b"), workspaceOf(n, scratch("w"))
			bound := lowerBudget(n, m)
			mustMount(p, m)
			var first int64
			for round := range rounds {
				dir := filepath.Join(p.VolumePath(), "w")
				// Every other round replaces a part of the files, so that the store is also pruned.
				old, _ := filepath.Glob(dir + "/*")
				for i := round % 3; round%2 == 0 && i < len(old); i += 3 {
					must(t, os.Remove(old[i]))
				}
				untilFull(t, dir, round, create)
				var disk unix.Statfs_t
				if must(t, unix.Statfs(dir, &disk)); name == "every inode" && disk.Ffree > 0 || allocatedIn(t, dir) > m.Size {
					t.Fatalf("round %d has %d bytes, and %d free inodes", round, allocatedIn(t, dir), disk.Ffree)
				}
				mustResumeElsewhere(p, next, m)
				p, next = next, p
				if stored := allocatedIn(t, storeDir(n, workspaceRef)+"/*"); stored > bound {
					t.Fatalf("round %d takes %d bytes on the shared volume", round, stored)
				}
				used := headOf(n).Newest().Used
				if round == 0 {
					first = used
				}
				if images, _ := filepath.Glob(p.N.Overlay.Root + "/copies/*/disk.img"); used > first+mebibyte/4 || fileSize(t, images[0]) != m.Size {
					t.Fatalf("round %d uses %d bytes, and the first %d", round, used, first)
				}
			}
		})
	}
}

// allocatedIn returns the disk usage of a directory's entries, as du(1) does.
func allocatedIn(t *testing.T, dir string) (bytes int64) {
	t.Helper()
	paths, _ := filepath.Glob(dir + "/*")
	seen := map[uint64]bool{}
	for _, path := range paths {
		var st unix.Stat_t
		if must(t, unix.Lstat(path, &st)); !seen[st.Ino] {
			bytes, seen[st.Ino] = bytes+st.Blocks*512, true
		}
	}
	return bytes
}

func fileSize(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	must(t, err)
	return info.Size()
}

func TestAFullWorkspaceFitsIntoALargerSizeThatHasMoreMetadata(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.Size = 127 * mebibyte // from 128 MiB on, the journal is four times as large
	mustMount(p, m)
	untilFull(t, filepath.Join(p.VolumePath(), "w"), 0, writeBytes(8*mebibyte))
	m.Size += mebibyte
	mustResumeElsewhere(p, p, m)
	wants(t, "writing more", writeBytes(mebibyte)(filepath.Join(p.VolumePath(), "w/more")), unix.ENOSPC)
}

func TestARenamedDirectoryOfTheBaseMayBeLargerThanTheWorkspace(t *testing.T) {
	t.Parallel()
	n := enableCopyOnWrite(newHolderNode(t))
	p, m := n.RunningPod("pod"), workspaceOf(n, copyOf(image("registry.example/tools:1")))
	h := startImageHolder(t, p, "a", m, "1")
	must(t, writeBytes(grant.MinSize+mebibyte)(h.point+"/bin/large"))
	mustMount(p, m)
	dir := filepath.Join(p.VolumePath(), "tools")
	must(t, os.Rename(dir+"/bin", dir+"/renamed"))
	untilFull(t, dir+"/renamed", 0, writeBytes(mebibyte))
	want := describeTree(p, "tools")
	suspend(p)
	n.Restart()
	mustMount(p, m)
	mustHaveTree(p, "tools", want)
}
