package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/fscheck"
	"github.com/datalayer/node-mounts/test/soak"
)

// fscheckPasses makes the checker's system calls inside the sandbox.
func fscheckPasses(t *testing.T, w *cowWorld, pods tenants) {
	pods.each(t, func(t *testing.T, p *corev1.Pod) {
		m := scratch("scratch")
		m.Size = 256 << 20
		w.mustGrant(t, p, m)
		fscheck.Check(t, fscheck.Options{
			Dir: inPod + "/scratch", Seed: soak.Seed(t), Duration: time.Duration(soak.Size(3, 60)) * time.Second, Processes: 2,
			Command: func(env []string) *exec.Cmd {
				kubectl := []string{"--kubeconfig", w.Kubeconfig(), "exec", "-i", "-n", p.Namespace, p.Name, "--", "env"}
				return exec.Command(installed("kubernetes", "kubectl"), slices.Concat(kubectl, env, []string{"tenant"})...)
			},
		})
	})
}

// copiesEqualTheirShadows applies the same random operations to a workspace of the repository and to a plain
// directory. It mounts a copy of each snapshot only at the end, under the other runtime.
func copiesEqualTheirShadows(t *testing.T, w *cowWorld, pods tenants) {
	type checkpoint struct {
		copy grant.Mount
		tree string // of the shadow copy
	}
	for range soak.Size(1, 8) {
		var checkpoints [len(pods)][]checkpoint
		pods.each(t, func(t *testing.T, p *corev1.Pod) {
			shadow := home(fmt.Sprint("shadow-", rand.Uint32()))
			shadowDir := inPod + "/" + shadow.Target
			app := w.asWorkspace(t, w.app())
			w.mustGrant(t, p, app, shadow)
			base := filepath.Join(w.copyDir(t, p), "base")
			before := snapshot(t, base)
			w.createShadow(t, p, appDir, shadowDir)
			random := soak.Rand(t)
			for range soak.Size(2, 5) {
				// Few operations at a time, so that much of the base is left for the snapshots.
				seed, count := random.Uint64(), 10+random.IntN(100)
				t.Logf("seed %d, %d operations", seed, count)
				w.in(t, p, "tenant", "mutate", fmt.Sprint("-seed=", seed), fmt.Sprint("-count=", count), appDir, shadowDir)
				want := w.in(t, p, "tenant", "tree", shadowDir)
				w.wantTree(t, p, "app", want)
				i := slices.Index(pods[:], p)
				checkpoints[i] = append(checkpoints[i], checkpoint{w.snapshotCopy(t, w.save(t, app), "copy"), want})
			}
			untouched(t, before, base)
		})
		pods.each(t, func(t *testing.T, p *corev1.Pod) {
			for _, c := range checkpoints[1-slices.Index(pods[:], p)] {
				w.discardAll(t, p)
				w.mustGrant(t, p, c.copy)
				w.wantTree(t, p, "copy", c.tree)
			}
			w.discardAll(t, p)
		})
	}
}

func inheritedFilesSeeWrites(t *testing.T, w *cowWorld, pods tenants) {
	pods.each(t, func(t *testing.T, p *corev1.Pod) {
		origin := w.asWorkspace(t, scratch("origin"))
		w.mustGrant(t, p, origin)
		w.in(t, p, "sh", "-ec", `cd "$1"; echo 1 >app.db; echo 1 >first; ln first second`, "-", inPod+"/origin")
		saved := w.save(t, origin)
		w.mustGrant(t, p, w.fork(t, saved, "fork"), w.snapshotCopy(t, saved, "copy"))
		for _, target := range []string{"fork", "copy"} {
			const script = `tenant write-mapped app.db app.db; tenant write-mapped first second; cat app.db first`
			w.wantOutput(t, p, "cd "+inPod+"/"+target+"; "+script, "2\n2\n")
		}
	})
}

// createShadow copies a clone to a plain directory, in which every operation must have the same result. It first makes
// ordinary files of the two that are special in a clone:
//   - The index of a restored base names that node's inodes. One in the copy is stored like any other file.
//   - The pack belongs to root, so that chmod(2) and link(2) fail for it, but would not for its shadow.
func (w *cowWorld) createShadow(t *testing.T, p *corev1.Pod, clone, shadow string) {
	t.Helper()
	const script = `cd "$1"
		: >>.git/index
		for pack in .git/objects/pack/*.pack; do cp "$pack" "$pack.own"; mv -f "$pack.own" "$pack"; done
		mkdir -p "$2"
		cp -a . "$2"`
	w.in(t, p, "sh", "-ec", script, "-", clone, shadow)
}

// wantTree compares a mount with the output of `tenant tree`.
func (w *cowWorld) wantTree(t *testing.T, p *corev1.Pod, target, tree string) {
	t.Helper()
	got, want := strings.Split(w.in(t, p, "tenant", "tree", inPod+"/"+target), "\n"), strings.Split(tree, "\n")
	for i := range min(len(got), len(want)) { // both end with an empty line
		if got[i] != want[i] {
			t.Fatalf("%s differs from the shadow copy:\n got %s\nwant %s", target, got[i], want[i])
		}
	}
}
