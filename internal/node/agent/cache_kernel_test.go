package agent_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// restartWithoutCaches starts an agent that has neither kept images nor cached packs.
func restartWithoutCaches(n *agenttest.Node) {
	n.T.Helper()
	n.StopAgent()
	must(n.T, os.RemoveAll(n.Overlay.Root+"/saved"))
	n.Restart()
}

// writeProject writes that many files of 16 KiB into the target "w".
func writeProject(p *agenttest.Pod, files int) {
	p.N.T.Helper()
	for i := range files {
		name := filepath.Join(p.VolumePath(), "w", fmt.Sprint(i/20), fmt.Sprint(i))
		must(p.N.T, os.MkdirAll(filepath.Dir(name), 0o755))
		must(p.N.T, os.WriteFile(name, randomBytes(16<<10), 0o644))
	}
}

func TestANodeDownloadsOnlyWhatItLacksAlsoAfterARestart(t *testing.T) {
	t.Parallel()
	const files, little = 400, 100 << 10
	first := newCopyNode(t)
	second, meter := copyNodeBeside(t, first), first.MeterStore()
	first.Restart()
	a, b, m := first.RunningPod("a"), second.RunningPod("b"), workspaceOf(first, scratch("w"))
	m.Size = 64 * mebibyte
	mustMount(a, m)
	writeProject(a, files)
	want := describeTree(a, "w")
	suspend(a)
	var image unix.Stat_t
	must(t, unix.Stat(keptImages(first)[0]+"/disk.img", &image))
	if taken := image.Blocks * 512; taken > m.Size/4 {
		t.Errorf("the kept image takes %d bytes", taken)
	}
	mountWithin := func(limit int64, found string, m grant.Mount) {
		t.Helper()
		first.Restart()
		meter.Bytes.Store(0)
		mustMount(a, m)
		mustHaveTree(a, "w", want)
		if bytes, opens := meter.Bytes.Load(), opensWith(first, found); bytes > limit || opens != 1 {
			t.Errorf("the mount has downloaded %d bytes, and %v have found %s", bytes, opens, found)
		}
		suspend(a)
	}
	mountWithin(0, "copy", m)
	mountWithin(0, "packs", forkFrom(first, m, "fork@f1"))

	mustMount(b, m)
	must(t, os.WriteFile(b.VolumePath()+"/w/0/0", []byte("one line\n"), 0o644))
	want = describeTree(b, "w")
	suspend(b)
	mountWithin(little, "outdated_copy", m)
	if restores := operations(first, "restore"); restores != 0 {
		t.Errorf("the return has made %v restores", restores)
	}
	m.Size *= 2 // the image does not fit
	mountWithin(0, "packs", m)
	must(t, os.RemoveAll(first.Overlay.Root+"/saved"))
	mountWithin(files*17<<10+little, "nothing", m)
}

func opensWith(n *agenttest.Node, found string) (count float64) {
	families, err := n.Metrics.Gatherer().Gather()
	must(n.T, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if l := m.GetLabel(); len(l) == 1 && l[0].GetName() == "found" && l[0].GetValue() == found {
				count += m.GetCounter().GetValue()
			}
		}
	}
	return count
}

// damageCaches deletes, truncates or overwrites some of the files that the node has cached.
func damageCaches(n *agenttest.Node, random *rand.Rand) {
	for _, pattern := range []string{"packs/*/*", "*/disk.img", "*/kept.json", "*/index/*"} {
		files, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "saved", pattern))
		for _, name := range files {
			file, err := os.OpenFile(name, os.O_RDWR, 0)
			if err != nil { // the agent has just deleted it
				continue
			}
			info, err := file.Stat()
			must(n.T, err)
			switch offset := random.Int64N(info.Size() + 1); random.IntN(8) {
			case 0:
				_ = os.Remove(name)
			case 1:
				err = file.Truncate(offset)
			case 2:
				_, err = file.WriteAt(randomBytes(1000), offset)
			}
			must(n.T, errors.Join(err, file.Close()))
		}
	}
}

func TestAKeptImageThatCannotBeMountedIsReplaced(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "content")
	suspend(p)
	name := keptImages(n)[0] + "/disk.img"
	info, err := os.Stat(name)
	must(t, err)
	must(t, os.WriteFile(name, make([]byte, info.Size()), 0))
	must(t, os.Chtimes(name, info.ModTime(), info.ModTime())) // as a failing disk would leave it
	mustMount(p, m)
	mustRead(p, "w/file", "content")
}

//soak:also workspaces
func TestEveryMountHasItsFilesAfterRandomMovesRewindsForksAndEvictions(t *testing.T) {
	t.Parallel()
	for seed := range soak.Size(uint64(1), 40) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { moveAtRandom(t, rand.New(rand.NewPCG(seed, 7))) })
	}
}

func moveAtRandom(t *testing.T, random *rand.Rand) {
	t.Helper()
	first := newCopyNode(t)
	pods := []*agenttest.Pod{first.RunningPod("a"), copyNodeBeside(t, first).RunningPod("b")}
	p, m := pods[0], workspaceOf(first, scratch("w"))
	m.Size = 64 * mebibyte
	mustMount(p, m)
	shadows := map[int64][]string{} // by checkpoint
	for step := range soak.Size(10, 40) {
		changes := mutator.Mutator{Rand: random, Root: p.VolumePath() + "/w", Scope: mutator.Unprivileged}
		for range 25 {
			changes.Mutate()
		}
		want, head := describeTree(p, "w"), mustSave(p, "w")
		shadows[head.Newest().Number] = want
		earlier := head.Checkpoints[random.IntN(len(head.Checkpoints))].Number
		if shadows[earlier] != nil && random.IntN(3) == 0 {
			mustRewind(p, earlier)
			want = shadows[earlier]
			mustHaveTree(p, "w", want)
		}
		suspend(p)
		p = pods[random.IntN(len(pods))]
		if random.IntN(3) == 0 {
			damageCaches(p.N, random)
		}
		mounts := []grant.Mount{m}
		if step%10 == 5 {
			mounts = []grant.Mount{forkFrom(first, m, fmt.Sprint("fork@f", step)), m}
		}
		for _, next := range mounts {
			suspend(p)
			if p.Grant(next); random.IntN(2) == 0 { // the agent is stopped at some point of the mount
				p.Reconcile()
				for range random.IntN(50) {
					headOf(first)
				}
				p.N.Restart()
			}
			p.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateReady })
			mustHaveTree(p, "w", want)
			if next.Workspace != m.Workspace {
				changes.Root = p.VolumePath() + "/w"
				for range 25 {
					changes.Mutate()
				}
				mustResumeElsewhere(p, pods[random.IntN(len(pods))], next)
				suspend(pods[0])
				suspend(pods[1])
			}
		}
	}
	suspend(p)
}

//soak:also workspaces
func TestAPowerCutDuringOrAfterARestorePutsNoPartialFileIntoACheckpoint(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root := mountExt4(t, n.Root, "512M")
	// A read of a pack cuts the power if it counts this down to zero.
	var readsLeft atomic.Int64
	isCut := make(chan struct{}, 1)
	n.InterceptStore(func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Read && filepath.Ext(name) == ".pack" && readsLeft.Add(-1) == 0 {
			root.cutPower()
			isCut <- struct{}{}
		}
		return perform()
	})
	p, other := enableCopyOnWrite(n).RunningPod("pod"), copyNodeBeside(t, n).RunningPod("other")
	m := workspaceOf(n, scratch("w"))
	m.Size = 64 * mebibyte
	// The rounds take turns at a new image and an outdated one, and at a cut during the restore and after it.
	for round := range soak.Size(4, 40) {
		mustMount(other, m)
		writeProject(other, 200-round)
		want := describeTree(other, "w")
		suspend(other)
		saved := headOf(n).Newest().Root
		if round%2 == 0 {
			restartWithoutCaches(n)
		}
		if round%4 < 2 {
			readsLeft.Store(int64(2 + round/4%3))
			p.Grant(m)
			await.Until(t, "the cut", func() bool { p.Reconcile(); return len(isCut) > 0 })
			<-isCut
		} else {
			mustMount(p, m)
			root.cutPower()
		}
		rebootDisks(t, p, root)
		startAgain(p)
		mustHaveTree(p, "w", want)
		suspend(p)
		if head := headOf(n); head.Newest().Root != saved && !slices.Equal(treeAfterMount(other, m), want) {
			t.Fatalf("in round %d, the checkpoint has other files", round)
		}
	}
}

func treeAfterMount(p *agenttest.Pod, m grant.Mount) []string {
	p.N.T.Helper()
	mustMount(p, m)
	defer suspend(p)
	return describeTree(p, m.Target)
}
