package agent_test

import (
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// mustEqualFullSave saves the Pod's only workspace, which has no lower layer. It compares the checkpoint with a save that
// has no index, and so reads every file.
func mustEqualFullSave(p *agenttest.Pod, after string) {
	t := p.N.T
	t.Helper()
	mustSave(p, "w")
	saved := openStored(p.N, workspaceRef).Changes
	header, err := layer.ReadHeader(t.Context(), saved)
	must(t, err)
	full := saveInFull(t, copyDir(p)+"/disk/upper", header)
	if full.Root != saved.Root && withoutOverlayHints(t, full, header) != withoutOverlayHints(t, saved, header) {
		t.Fatalf("after %s, a full save has %s, and the checkpoint %s", after, full.Root, saved.Root)
	}
}

func saveInFull(t testing.TB, dir string, like layer.Header) layer.Tree {
	t.Helper()
	upper, err := beneath.OpenRoot(dir)
	must(t, err)
	defer upper.Close()
	base, err := beneath.OpenRoot(t.TempDir())
	must(t, err)
	defer base.Close()
	chunks, options := &packtest.Memory{}, upperdir.SaveOptions{Header: layer.Header{Base: like.Base, Owner: like.Owner}}
	full, err := upperdir.Save(t.Context(), chunks, upperdir.Stack{Upper: upper, Base: base}, options)
	must(t, err)
	return layer.Tree{Chunks: chunks, Root: full.Root}
}

// withoutOverlayHints returns the digest that a tree would have if no directory were marked as impure. overlayfs removes
// that mark when it lists a directory, which a save rightly does not count as a change.
func withoutOverlayHints(t testing.TB, tree layer.Tree, header layer.Header) string {
	t.Helper()
	dir := t.TempDir()
	upper, err := beneath.OpenRoot(dir)
	must(t, err)
	defer upper.Close()
	_, err = upperdir.Restore(t.Context(), tree, upperdir.Stack{Upper: upper}, upperdir.RestoreOptions{Owner: header.Owner, SetID: true})
	must(t, err)
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		_ = unix.Lremovexattr(path, "trusted.overlay.impure") // most entries lack it
		return err
	}))
	return fmt.Sprint(saveInFull(t, dir, header).Root)
}

//soak:also workspaces
func TestCheckpointsEqualFullSavesAfterKillsPowerCutsAndResizes(t *testing.T) {
	t.Parallel()
	for seed := range soak.Size(uint64(1), 12) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { disturbSaves(t, rand.New(rand.NewPCG(seed, 11))) })
	}
}

func disturbSaves(t *testing.T, random *rand.Rand) {
	t.Helper()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, soak.Size("1G", "40G")), mountExt4(t, n.SharedVolume, "256M")
	p, m := enableCopyOnWrite(n).RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	change := func(p *agenttest.Pod, count int) {
		changes := mutator.Mutator{Rand: random, Root: p.VolumePath() + "/w", Scope: mutator.Unprivileged}
		for range count {
			changes.Mutate()
		}
	}
	startSave := func() {
		p.RequestSave(mountedCopy(p, "w").ID)
		p.Reconcile()
		for range random.IntN(40) { // to any of its steps
			headOf(n)
		}
	}
	sizes, forks := soak.Size([]int64{200}, []int64{200, 9000, 17000}), 0
	steps := []struct {
		name string
		run  func()
	}{
		{"a change", func() {}},
		{"a rewind", func() {
			kept := headOf(n).Checkpoints
			mustRewind(p, kept[random.IntN(len(kept))].Number)
		}},
		{"a promotion", func() {
			forks++
			other, fork := n.RunningPod(fmt.Sprint("fork", forks)), forkFrom(n, m, fmt.Sprint("fork@f", forks))
			mustMount(other, fork)
			change(other, 3)
			want := describeTree(other, "w")
			mustSave(other, "w")
			suspend(other)
			terminate(n, other)
			must(t, other.Ctr.Stop())
			tearDown(t, other)
			n.API.Delete(other.UID)
			mustPromote(p, fork)
			mustHaveTree(p, "w", want)
		}},
		{"a restart during a save", func() { startSave(); n.Restart(); mustMount(p, m) }},
		{"a power cut during a save", func() {
			startSave()
			claim.cutPower()
			root.cutPower()
			rebootDisks(t, p, root, claim)
			startAgain(p)
		}},
		{"a resize", func() {
			if len(sizes) > 0 {
				m.Size, sizes = sizes[0]*mebibyte, sizes[1:]
			}
			mustMount(p, m)
		}},
		{"a resume", func() { suspend(p); mustMount(p, m) }},
	}
	change(p, 100)
	mustEqualFullSave(p, "the first changes")
	for range soak.Size(1, 4) {
		for _, i := range random.Perm(len(steps)) {
			change(p, 3)
			steps[i].run()
			mustEqualFullSave(p, steps[i].name)
			change(p, 3)
			mustEqualFullSave(p, "the changes that follow "+steps[i].name)
		}
	}
	suspend(p)
	if missed := operationsWith(n, "scan", "failure"); missed > 0 {
		t.Errorf("%v walks have found what the scan has missed", missed)
	}
}

// callCost is the node's requests to the store, and the files and directories that it has visited on its disk.
type callCost struct{ requests, entries int }

// costsOfATurn returns the cost of each call, after a change of one line.
func costsOfATurn(t *testing.T, packages int) map[string]callCost {
	t.Helper()
	n := agenttest.NewNode(t)
	var mu sync.Mutex // guards requests and entries
	var requests []string
	var entries int
	n.OnLog = func(line string) {
		if _, count, isTiming := strings.Cut(line, " entries="); isTiming {
			mu.Lock()
			defer mu.Unlock()
			visited, _ := strconv.Atoi(count)
			entries += visited
		}
	}
	n.InterceptStore(func(op storagetest.Op, name string, perform func() error) error {
		isRequest := !slices.Contains([]storagetest.Op{storagetest.Create, storagetest.Write, storagetest.Abort}, op) // a file takes one
		if isRequest && !strings.Contains(name, inquiry.Dir) {                                                        // the node lists those on a timer
			mu.Lock()
			requests = append(requests, fmt.Sprint(op, " ", name))
			mu.Unlock()
		}
		return perform()
	})
	counts := map[string]callCost{}
	count := func(call string, run func()) {
		mu.Lock()
		requests, entries = nil, 0
		mu.Unlock()
		run()
		mu.Lock()
		defer mu.Unlock()
		counts[call] = callCost{len(requests), entries}
		t.Logf("%s among %d packages:\n%s", call, packages, strings.Join(requests, "\n"))
	}
	p, other, m := enableCopyOnWrite(n).RunningPod("parent"), n.RunningPod("fork"), workspaceOf(n, scratch("w"))
	m.Size = 128 * mebibyte
	mustMount(p, m)
	for i := range packages {
		dir := filepath.Join(p.VolumePath(), "w/node_modules", fmt.Sprint(i), "lib")
		must(t, os.MkdirAll(dir, 0o755))
		must(t, os.WriteFile(dir+"/index.js", randomBytes(1000), 0o644))
	}
	mustSave(p, "w")
	mustMount(other, forkFrom(n, m, "earlier@f1"))
	suspend(other)
	awaitNoReaders(n, 1)
	write(p, "w/main", "good")
	good := mustSave(p, "w").Newest().Number
	write(p, "w/main", "better")
	count("checkpoint", func() { mustSave(p, "w") })
	var fork grant.Mount
	count("fork", func() { fork = forkFrom(n, m, "fork@f2"); mustMount(other, fork) })
	write(other, "w/main", "best")
	mustSave(other, "w")
	count("promotion", func() { mustPromote(p, fork) })
	mustRead(p, "w/main", "best")
	write(p, "w/main", "bad")
	count("rewind", func() { mustRewind(p, good) })
	mustRead(p, "w/main", "good")
	return counts
}

func TestTenTimesTheFilesAddNothingToATurn(t *testing.T) {
	t.Parallel()
	want := map[string]callCost{"checkpoint": {6, 3}, "fork": {8, 0}, "promotion": {19, 10}, "rewind": {17, 15}}
	for _, packages := range []int{400, 4000} { // a rewind also reads the index of a pack with fewer than 1,024 chunks
		if got := costsOfATurn(t, packages); !maps.Equal(got, want) {
			t.Errorf("among %d packages, the costs are %v, want %v", packages, got, want)
		}
	}
}

//soak:also workspaces
func TestAnUpdatedLayerSurvivesAPowerCut(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, "1G"), mountExt4(t, n.SharedVolume, "256M")
	origin, m := enableCopyOnWrite(n).RunningPod("origin"), workspaceOf(n, scratch("w"))
	p, random := n.RunningPod("fork"), soak.Rand(t)
	for turn := range soak.Size(2, 12) {
		mustMount(origin, m)
		changes := mutator.Mutator{Rand: random, Root: origin.VolumePath() + "/w", Scope: mutator.Unprivileged}
		for range 30 {
			changes.Mutate()
		}
		want := describeTree(origin, "w")
		mustSave(origin, "w")
		suspend(origin)
		mustMount(p, forkFrom(n, m, fmt.Sprint("fork@f", turn)))
		claim.cutPower()
		root.cutPower()
		rebootDisks(t, p, root, claim)
		startAgain(p)
		mustHaveTree(p, "w", want)
		suspend(p)
		awaitNoReaders(n, 1)
		origin = n.RunningPod(fmt.Sprint("origin", turn))
	}
}
