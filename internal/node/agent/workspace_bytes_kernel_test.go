package agent_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// storeVolume is a filesystem that holds only the store. Its usage is that of one instant, and includes temporary
// files that have no name.
type storeVolume struct {
	t   *testing.T
	dir string
}

func mountStore(t *testing.T, n *agenttest.Node, size int64) storeVolume {
	t.Helper()
	v := storeVolume{t: t, dir: filepath.Join(n.SharedVolume, storedir.Reserved)}
	must(t, os.MkdirAll(v.dir, 0o700))
	must(t, unix.Mount("tmpfs", v.dir, "tmpfs", 0, fmt.Sprint("huge=never,size=", size)))
	return v
}

func (v storeVolume) used() int64 {
	var usage unix.Statfs_t
	if err := unix.Statfs(v.dir, &usage); err != nil {
		v.t.Error(err)
	}
	return int64(usage.Blocks-usage.Bfree) * usage.Bsize
}

// watch samples the usage until the test ends. The function returns the highest so far.
func (v storeVolume) watch() (peak func() int64) {
	var highest atomic.Int64
	var sampler sync.WaitGroup
	v.t.Cleanup(sampler.Wait)
	sampler.Go(func() {
		ticks := time.Tick(time.Millisecond)
		for v.t.Context().Err() == nil {
			highest.Store(max(highest.Load(), v.used()))
			<-ticks
		}
	})
	return func() int64 { return max(highest.Load(), v.used()) }
}

func randomBytes(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.Read(data) // it never fails
	return data
}

func writeRandom(size int) func(path string) error {
	return func(path string) error { return os.WriteFile(path, randomBytes(size), 0o644) }
}

// linkOften gives a file many more names, each of which takes a few bytes of the workspace.
func linkOften(path string) error {
	for i := range 4000 {
		if err := os.Link(path, fmt.Sprint(path, ".", i)); err != nil {
			return err
		}
	}
	return nil
}

// waysToInflateASave create what takes little space in a workspace, or what cannot be compressed.
func waysToInflateASave() map[string]func(path string) error {
	return map[string]func(string) error{
		"incompressible files": writeRandom(mebibyte),
		"hard links to long symlinks": func(path string) error {
			target := strings.ReplaceAll(string(randomBytes(4095)), "\x00", "0")
			if err := os.Symlink(target, path); err != nil {
				return err
			}
			return linkOften(path)
		},
		"hard links with extended attributes": func(path string) error {
			if err := os.WriteFile(path, nil, 0o644); err != nil {
				return err
			}
			if err := unix.Setxattr(path, "user.a", randomBytes(4000), 0); err != nil {
				return err
			}
			return linkOften(path)
		},
		"empty directories": func(path string) error { return os.Mkdir(path+strings.Repeat(rand.Text(), 9), 0o755) },
		"sparse files": func(path string) error {
			f, err := os.Create(path)
			if err != nil {
				return err
			}
			for i := int64(1); i <= 256 && err == nil; i++ {
				_, err = f.WriteAt(randomBytes(4096), i<<30+i*4096)
			}
			return errors.Join(err, f.Close())
		},
	}
}

// replaceContent deletes all that dir has, and calls create up to count times, or until the workspace is full.
func replaceContent(t *testing.T, dir string, count int, create func(path string) error) {
	t.Helper()
	must(t, os.RemoveAll(dir))
	must(t, os.Mkdir(dir, 0o755))
	for i := range count {
		err := create(filepath.Join(dir, fmt.Sprint(i)))
		if errors.Is(err, unix.ENOSPC) {
			return
		}
		must(t, err)
	}
}

// lowerBudget gives the history a budget that a few saves exceed, and returns the most that the store may then hold.
func lowerBudget(n *agenttest.Node, m grant.Mount) (bound int64) {
	budget := m.Size / 16
	changeRecord(n, workspaceRef, func(head *records.Record) { head.Object.HistoryBudget = budget })
	return grant.StoreFactor*m.Size + budget
}

//soak:also workspaces
func TestWhateverATenantWritesTheStoreHoldsAtMostThreeTimesTheSizeAndTheBudget(t *testing.T) {
	t.Parallel()
	for name, create := range waysToInflateASave() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// On a slow machine, 800,000 names exceed the default pause (docs/design/store.md#the-freeze), and their restore
			// takes a minute.
			const slowStep = 10 * time.Minute
			n := agenttest.NewNode(t)
			n.Overlay.MaxPause, n.StatusTimeout = slowStep, slowStep
			volume := mountStore(t, enableCopyOnWrite(n), 16*grant.MinSize)
			p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
			dir := filepath.Join(p.VolumePath(), "w/files")
			count, rounds := 4000, soak.Size(4, 20)
			if strings.HasPrefix(name, "hard links") { // 64 MB, if each name repeats what the file has
				count, rounds = soak.Size(4, 200), soak.Size(1, 4)
			}
			if name == "empty directories" { // they are slow to create, and a round stores only one MB
				rounds = soak.Size(1, 60)
			}
			bound, peak := lowerBudget(n, m), volume.watch()
			for round := range rounds {
				mustMount(p, m)
				replaceContent(t, dir, count, create)
				if isFinalSave := round%3 == 2; isFinalSave {
					suspend(p)
				} else {
					mustSave(p, "w")
				}
			}
			if peak() > bound {
				t.Errorf("a workspace of %d bytes has taken %d in the store", m.Size, peak())
			}
			mustMount(p, m)
			other := copyNodeBeside(t, n)
			other.StatusTimeout = slowStep
			mustResumeElsewhere(p, other.RunningPod("next"), m)
		})
	}
}

func TestASaveStoresLittleMoreThanWhatHasChanged(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	volume := mountStore(t, n, 16*grant.MinSize)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.Size = 4 * grant.MinSize
	mustMount(p, m)
	dir := filepath.Join(p.VolumePath(), "w")
	must(t, writeRandom(16*mebibyte)(dir+"/database"))
	must(t, writeRandom(8*mebibyte+1)(dir+"/log"))
	replaceContent(t, dir+"/modules", 500, writeRandom(8000))
	mustSave(p, "w")

	writeAt := func(name string, offset int64) {
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt(randomBytes(100), offset)
		must(t, errors.Join(err, f.Close()))
	}
	for name, change := range map[string]func(){
		"a few changed rows": func() {
			for row := range int64(3) {
				writeAt("database", row*5*mebibyte)
			}
		},
		"an appended line":    func() { writeAt("log", 8*mebibyte+1) },
		"a renamed directory": func() { must(t, os.Rename(dir+"/modules", dir+"/renamed")) },
		"text": func() {
			var text []byte
			for line := 0; len(text) < 4*mebibyte; line++ {
				text = fmt.Appendf(text, "the request with the number %d has been served without an error\n", line)
			}
			must(t, os.WriteFile(dir+"/text", text, 0o644))
		},
	} {
		before := volume.used()
		change()
		result := saveNow(p, "w")
		added := volume.used() - before
		if added > mebibyte || result.Checkpoint.Bytes > mebibyte || result.Checkpoint.Bytes == 0 {
			t.Errorf("%s: the store has grown by %d bytes, and the result is %+v", name, added, result)
		}
	}
	mustResumeElsewhere(p, copyNodeBeside(t, n).RunningPod("next"), m)
}

// stepUpTo advances a clock a little, unless it has reached the limit.
func stepUpTo(clock *clocktesting.FakeClock, limit time.Time) {
	if clock.Now().Before(limit) {
		clock.Step(100 * time.Millisecond)
	}
}

// After ten minutes, a save is tried again in any case, so the clock stops before that.
func TestTheRetriesOfASaveThatDoesNotFitLeaveTheSharedVolumeToOthers(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	enableCopyOnWrite(n)
	volume := mountStore(t, n, 12*mebibyte)
	must(t, writeRandom(8*mebibyte)(volume.dir+"/other"))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	content := string(randomBytes(6 * mebibyte))
	write(p, "w/file", content)
	before, started := volume.used(), clock.Now()
	if result := saveNow(p, "w"); result.Failure.Code != grant.CodeNoSpace {
		t.Fatalf("the result is %+v", result)
	}

	// Unlike the usage, the time of the directory's last change shows even the shortest attempt.
	packs := storeDir(n, workspaceRef) + "/packs"
	must(t, os.Chtimes(packs, time.Unix(0, 0), time.Unix(0, 0)))
	mustMount(p)
	mustReportOnWorkspace(p, grant.CodeNoSpace, "the shared volume is full")
	failures := operationsWith(n, "save", "failure")
	for retry := range 3 {
		await.Until(t, "a retry", func() bool {
			stepUpTo(clock, started.Add(4*time.Minute))
			return operationsWith(n, "save", "failure") > failures+float64(retry)
		})
	}
	info, err := os.Stat(packs)
	if must(t, err); info.ModTime().Unix() != 0 || volume.used() > before+mebibyte/4 {
		t.Errorf("the packs have changed at %v, and the volume has grown by %d bytes", info.ModTime(), volume.used()-before)
	}

	must(t, os.Remove(volume.dir+"/other"))
	await.Until(t, "the release", func() bool { stepUpTo(clock, started.Add(8*time.Minute)); return headOf(n).Released })
	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustRead(next, "w/file", content)
}

func TestFullVolumeKeepsTheHistoryAndAPurgeLetsTheSaveSucceed(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	mountStore(t, n, 7*mebibyte)
	p := n.RunningPod("pod")
	mustMount(p, workspaceOf(n, scratch("w")))
	storeSnapshot(n, "other@1", map[string]string{"file": string(randomBytes(2 * mebibyte))})
	for range 2 {
		write(p, "w/file", string(randomBytes(2*mebibyte)))
		mustSave(p, "w")
	}
	write(p, "w/file", string(randomBytes(2*mebibyte)))
	if result := saveNow(p, "w"); result.Failure.Code != grant.CodeNoSpace {
		t.Fatalf("the result is %+v", result)
	}
	must(t, inStore(n, "other@1").Purge(t.Context()))
	if head := mustSave(p, "w"); len(head.Checkpoints) != 3 {
		t.Errorf("the checkpoints are %+v", head.Checkpoints)
	}
}
