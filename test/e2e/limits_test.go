package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/test/node"
)

// TestOneUserCannotHurtAnotherTeam takes the rows of "Resources" in docs/reference/security.md to their limits, on a
// node for 30 Pods. The subtests run in order. Ada keeps what she has taken, except what stalls: those subtests
// check blue themselves.
//
// The limits are the defaults, except limits.stored (256Mi), limits.nodeDisk (32Gi), kinds.git.checkoutSize (1Mi), and
// the cacheSize (64Mi) and memory (128Mi) of kinds.bucket. Other tests reach these:
//   - a node's mounts, memory for Secrets and daemons, which take many Pods: TestLimitsRefuseTheNewSetAndNeverTheRevocation,
//     TestSecretsCannotExhaustTheAgentsMemory and TestRunningAndExitedChildrenAreLimited
//   - threads on NFS servers and for the store: TestOnePodCannotBlockThreadsOnEverNewServers and
//     TestCanceledCallsOnASlowVolumeFailNoOtherPod
//   - the memory of git and of a save: TestGitsResourceLimitsAreEnforced and
//     TestWithoutASlotASaveOfAHugeDirectoryNeitherWaitsNorTakesMuchMemory
//   - the disk space of a bridge: TestEachPodHasItsOwnSandboxOnlyDirectoryWithinTheNodesLimit
//   - the agent's workers: TestBlockedReconcilesDoNotKeepOtherPodsWaiting. The rate of Events is client-go's
//   - the order of turns: TestUsersTakeTurnsInTheQueue
//
//soak:only mounts
func TestOneUserCannotHurtAnotherTeam(t *testing.T) {
	w := newTeamsWorld(t)
	before := w.components(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T, *teamsWorld)
	}{
		{"a private image stays in the node's cache", privateImageIsRefused},
		{"claim space", forksReachTheStoredLimit},
		{"loop devices and held mounts", heldCopiesReachTheirLimit},
		{"the agent's memory for Secrets", secretsReachTheirLimit},
		{"holders", holdersReachTheirLimit},
		{"Git fetches", fetchesStall},
		{"checkouts", checkoutsReachTheirLimit},
		{"saves in progress", savesStall},
		{"the agent's threads", directoriesStall},
		{"mounts and the controller's time", mountsReachTheirLimit},
		{"a bucket's disk space and FUSE daemons", daemonsStall},
		{"the memory of FUSE daemons", daemonsReachTheirMemoryLimit},
		{"bridges and their Secrets", bridgesReachTheirLimit},
		{"node disk", copiesReachTheirLimit},
		{"API objects and the controllers' memory", objectsReachTheirLimit},
		{"blue works with its reservation at all limits", func(t *testing.T, w *teamsWorld) { w.blueWorks(t, "cy-warm") }},
	} {
		t.Run(step.name, func(t *testing.T) {
			defer w.logIfFailed(t)
			step.run(t, w)
		})
	}
	if after := w.components(t); !slices.Equal(after, before) || strings.Count(fmt.Sprint(after), "running=true restarts=0") != len(after) {
		t.Errorf("the components were\n%s\nand are\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	t.Logf("the agent uses %.0f MiB", w.burden(t).bytes/(1<<20))
	w.removeAll(t, slices.Collect(maps.Values(w.pods))...)
}

func privateImageIsRefused(t *testing.T, w *teamsWorld) {
	private, p := pushTools(t, "private/model", "secret"), w.pods["ada"]
	blues := w.cy.mount(t, w.pods["cy-warm"], imageAt("model", private.reference))
	own := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		t.Errorf("Ada's registry got the request %s %s", r.Method, r.URL)
		rw.Header().Set("Docker-Content-Digest", private.digest)
	}))
	defer own.Close()
	allowed, _ := newImage(t, "allowed")
	for repository, reason := range map[string]string{
		own.Listener.Addr().String() + "/teams/model": v1alpha1.ReasonPolicyDenied,
		registryHost + "/private/model":               v1alpha1.ReasonPullFailed,
		allowed:                                       v1alpha1.ReasonPullFailed,
	} {
		o := w.ada.sees(t, w.ada.request(t, p, imageAt("model", repository+"@"+private.digest)), reason, "")
		w.insideOnce(t, p)
		w.ada.unmount(t, o)
	}
	for _, pattern := range []string{"**", "*/teams/**"} {
		patch := `[{"op": "add", "path": "/spec/allow/-", "value": {"image": {"reference": "` + pattern + `"}}}]`
		if out, err := w.kubectl(t, "", "patch", "mountpolicy", "researchers", "--dry-run=server", "--type=json", "-p", patch); err == nil || !strings.Contains(out, "registr") {
			t.Errorf("a rule for the images %s: %v: %s", pattern, err, out)
		}
	}
	w.cy.unmount(t, blues)
}

// forksReachTheStoredLimit fills limits.stored with a workspace and a fork, which count 112Mi each, and two snapshots.
func forksReachTheStoredLimit(t *testing.T, w *teamsWorld) {
	const refusal = "of the 256Mi that limits.stored"
	ada, p := w.ada.under("red-tools"), w.pods["ada-copies"]
	template := v1alpha1.WorkspaceTemplate{Size: sizeOf(32), SaveIntervalSeconds: noPeriodicSaves, History: v1alpha1.History{Budget: sizeOf(16)}}
	ada.mount(t, p, workspaceAt("parent", template))
	w.in(t, p, "dd", "if=/dev/urandom", "of="+inPod+"/parent/file", "bs=1M", "count=13")
	saved, err := ada.save(within(t, 2*time.Minute), p.Namespace, "parent")
	must(t, err)

	template.Fork = forkSource(saved)
	ada.mount(t, p, workspaceAt("first-fork", template))
	ada.unmount(t, ada.sees(t, ada.request(t, p, workspaceAt("second-fork", template)), v1alpha1.ReasonLimitExceeded, refusal))
	must(t, ada.takeSnapshot(t, saved))
	must(t, ada.takeSnapshot(t, saved))
	if text := fmt.Sprint(ada.takeSnapshot(t, saved)); !strings.Contains(text, v1alpha1.ReasonLimitExceeded) || !strings.Contains(text, refusal) {
		t.Errorf("the third snapshot: %s", text)
	}
	must(t, node.Until(within(t, time.Minute), "the claim to keep the file only for the parent and two snapshots", func(context.Context) error {
		var bytes int64
		err := filepath.Walk(w.claim(storedir.Root, "red"), func(_ string, info fs.FileInfo, err error) error {
			if err == nil {
				bytes += info.Size()
			}
			return err
		})
		if err == nil && bytes>>20 != 3*13 {
			err = fmt.Errorf("it has %d MiB", bytes>>20)
		}
		return err
	}))
}

func heldCopiesReachTheirLimit(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-held"]
	first := w.ada.mount(t, p, several("a", 8, emptyCopy(16))...)
	w.holdAndRevoke(t, first)
	w.ada.discard(t, first)
	second := w.ada.mount(t, p, several("b", 32, emptyCopy(16))...)
	w.ada.unmount(t, w.ada.sees(t, w.ada.request(t, p, emptyCopy(16)("more")), v1alpha1.ReasonTooManyMounts, "32"))
	w.holdAndRevoke(t, second)
	w.ada.discard(t, second)
	for _, m := range []v1alpha1.Mount{emptyCopy(16)("copy"), teamFolder("folder")} {
		w.ada.sees(t, w.ada.request(t, p, m), v1alpha1.ReasonHeld, "too many revoked mounts")
	}
	if devices := loopDevices(p); len(devices) != 40 {
		t.Errorf("the Pod has %d loop devices", len(devices))
	}
}

func secretsReachTheirLimit(t *testing.T, w *teamsWorld) {
	w.ada.sees(t, w.ada.request(t, w.pods["ada-code"], several("keys", 17, largeSecret)...), v1alpha1.ReasonMountFailed, "16 MiB")
}

// holdersReachTheirLimit grants, keeps a file open and revokes: first one image under ever new tags, then new images.
func holdersReachTheirLimit(t *testing.T, w *teamsWorld) {
	p := w.pods["ada"]
	wantHolders := func(want int) {
		t.Helper()
		must(t, node.Until(within(t, time.Minute), fmt.Sprint(want, " holders"), func(ctx context.Context) error {
			all, err := w.api.CoreV1().Pods("red").List(ctx, metav1.ListOptions{LabelSelector: holder.Label})
			if err == nil && len(all.Items) != want {
				err = fmt.Errorf("there are %d", len(all.Items))
			}
			return err
		}))
	}
	repository, digest := newImage(t, "spelled")
	for i := range 19 {
		w.holdAndRevoke(t, w.ada.mount(t, p, imageAt(fmt.Sprint("tag", i), fmt.Sprintf("%s:tag%d@%s", repository, i, digest))))
	}
	wantHolders(1)
	next := func(name string) v1alpha1.Mount {
		repository, digest := newImage(t, name)
		return imageAt(name, repository+"@"+digest)
	}
	w.holdAndRevoke(t, w.ada.mount(t, p, several("image", 7, next)...))
	w.ada.sees(t, w.ada.request(t, p, next("ninth")), v1alpha1.ReasonLimitExceeded, "8 of the 8 that limits.holders")
	wantHolders(8)
	w.run(t, teamPod(t, "blue", "new", nil))
}

func fetchesStall(t *testing.T, w *teamsWorld) {
	o := w.ada.request(t, w.pods["ada-code"], several("stalls", 6, func(target string) v1alpha1.Mount {
		commit := w.stalling.CommitFiles(target, map[string]string{"name": target})
		return v1alpha1.Mount{Target: target, Git: &v1alpha1.GitSource{URL: w.server.URL(w.stalling.Name), Commit: commit}}
	})...)
	twoRun := func(context.Context) error {
		if n := w.stalled.Load(); n != 2 {
			return fmt.Errorf("%d fetches run", n)
		}
		return nil
	}
	must(t, node.Until(within(t, time.Minute), "Ada's fetches", twoRun))
	w.blueWorks(t, "cy")
	must(t, twoRun(t.Context()))
	w.ada.unmount(t, w.ada.sees(t, o, v1alpha1.ReasonInProgress, ""))
}

func checkoutsReachTheirLimit(t *testing.T, w *teamsWorld) {
	files := map[string]string{}
	for i := range 200 {
		files[fmt.Sprint(i)] = ""
	}
	p, commit := w.pods["ada-code"], w.repo.CommitFiles("empty", files)
	tree := strings.TrimSpace(w.repo.Git("rev-parse", commit+"^{tree}"))
	mounts := several("checkout", 5, func(target string) v1alpha1.Mount {
		commit = w.repo.Commit(target, tree, commit)
		return v1alpha1.Mount{Target: target, Git: &v1alpha1.GitSource{URL: w.server.URL(w.repo.Name), Commit: commit}}
	})
	w.ada.mount(t, p, mounts[:4]...)
	w.ada.sees(t, w.ada.request(t, p, mounts[4]), v1alpha1.ReasonMountFailed, "4 times kinds.git.checkoutSize")
}

// savesStall keeps the freezes of two workspaces waiting, with writes that do not return.
func savesStall(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-copies"]
	frozen := several("frozen", 2, func(name string) v1alpha1.Mount {
		return workspaceAt(name, v1alpha1.WorkspaceTemplate{Size: sizeOf(16)})
	})
	w.ada.mount(t, p, frozen...)
	var endWrites []func()
	for _, m := range frozen {
		endWrite := fsfreezetest.BlockWrite(t, w.Path(agentRoot, "pods", string(p.UID), m.Target, "log"))
		defer endWrite()
		endWrites = append(endWrites, endWrite)
		w.ada.do(t, "kubectl patch workspace "+m.Target+` --type=merge -p '{"spec": {"saveRequest": 1}}'`)
	}
	w.blueWorks(t, "cy")
	for i, m := range frozen {
		if saved := w.ada.do(t, "kubectl get workspace "+m.Target+" -o jsonpath='{.status.saveRequestCheckpoint}'"); saved != "" {
			t.Errorf("the save of %s has not stalled: %s", m.Target, saved)
		}
		endWrites[i]()
		must(t, node.Until(within(t, 2*time.Minute), "a save of "+m.Target, func(ctx context.Context) error {
			_, err := w.ada.save(ctx, p.Namespace, m.Target)
			return err
		}))
	}
}

// directoriesStall locks all of a Pod's directories on the claim, until a resync has probed them.
func directoriesStall(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-homes"]
	o := w.ada.binding(p, several("a", 32, teamFolder)...)
	o.Name = "homes-a"
	o = w.ada.sees(t, w.ada.apply(t, o), v1alpha1.ReasonMounted, "1 of 1 Pods")
	for _, m := range o.Spec.Mounts {
		fsfreezetest.LockDirectory(t, w.claim("teams/red", m.Target))
	}
	w.in(t, p, "sh", "-c", "for i in $(seq 0 31); do rmdir "+inPod+"/a$i/missing >/dev/null 2>&1 & done") // a waiting writer blocks all further readers
	w.ada.sees(t, o, v1alpha1.ReasonMountDead, "")
	w.blueWorks(t, "cy")
	text := w.in(t, w.agentPod(within(t, time.Minute), t), "node-mounts-agent", "gateway")
	var view nodeview.Node
	must(t, json.Unmarshal([]byte(text), &view))
	if view.LostThreads != 8 {
		t.Errorf("%d of the agent's threads are blocked", view.LostThreads)
	}
}

// mountsReachTheirLimit adds to the 32 mounts of directoriesStall. Objects of the same second are ordered by name.
func mountsReachTheirLimit(t *testing.T, w *teamsWorld) {
	request := func(prefix string) *v1alpha1.MountBinding {
		o := w.ada.binding(w.pods["ada-homes"], several(prefix, 32, teamFolder)...)
		o.Name = "homes-" + prefix
		return w.ada.apply(t, o)
	}
	w.ada.sees(t, request("b"), v1alpha1.ReasonTooManyMounts, "a Pod may have 32")
	request("c")
	request("d")
	w.ada.sees(t, request("e"), v1alpha1.ReasonLimitExceeded, "more than 128 mounts")
}

// daemonsStall stops Ada's daemons, as if they had uploads to finish.
func daemonsStall(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-buckets"]
	w.noChildren(t)
	o := w.ada.mount(t, p, several("bucket", 8, teamBucket)...)
	if out := w.refused(t, p, "sh", "-ec", "cd "+inPod+"/bucket0; exec 3>temporary; rm temporary; dd if=/dev/zero bs=1M count=100 >&3"); !strings.Contains(out, "No space left") {
		t.Errorf("a file that exceeds the cache: %s", out)
	}
	stopped, kill := w.children(t), []string{"kill", "-STOP"}
	for _, dir := range stopped {
		kill = append(kill, filepath.Base(dir))
	}
	host(t, w.Node, kill...)
	w.ada.unmount(t, o)
	next := w.ada.request(t, p, teamBucket("next"))
	w.blueWorks(t, "cy")
	w.ada.sees(t, next, v1alpha1.ReasonMounted, "")
	if !slices.ContainsFunc(stopped, func(dir string) bool { _, err := os.Stat(dir); return err != nil }) {
		t.Errorf("Ada has a new daemon, although her %d revoked ones have not exited", len(stopped))
	}
	w.ada.unmount(t, next)
}

func daemonsReachTheirMemoryLimit(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-buckets"]
	w.s3.Put(bucketName, "large", make([]byte, 2<<20)) // 32 idle daemons are just about at the limit
	o := w.ada.request(t, p, several("bucket", 32, teamBucket)...)
	kills := regexp.MustCompile(`(?m)^.*exceeds its memory limit.*$`)
	must(t, node.Until(within(t, 2*time.Minute), "the supervisor to kill a daemon", func(context.Context) error {
		if kills.MatchString(w.ContainerLogs("supervisor")) {
			return nil
		}
		return errors.New(w.in(t, p, "sh", "-c", "cat "+inPod+"/bucket*/large 2>/dev/null | wc -c") + " bytes were read")
	}))
	w.blueWorks(t, "cy")
	for _, line := range kills.FindAllString(w.ContainerLogs("supervisor"), -1) {
		if !strings.Contains(line, string(p.UID)) || !strings.Contains(line, fmt.Sprint(4*128<<20)) {
			t.Errorf("not for the limit of Ada's Pod: %s", line)
		}
	}
	w.ada.unmount(t, o)
}

func isForbiddenFor(err error, text string) bool {
	return apierrors.IsForbidden(err) && strings.Contains(err.Error(), text)
}

func bridgesReachTheirLimit(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-buckets"]
	create := func(name string, bytes int, dryRun ...string) error {
		_, err := w.ada.api.CoreV1().Secrets("red").Create(t.Context(), &corev1.Secret{Data: map[string][]byte{"mount-token": make([]byte, bytes)}, ObjectMeta: metav1.ObjectMeta{
			Name: name, OwnerReferences: w.ada.binding(p).OwnerReferences,
			Labels: map[string]string{v1alpha1.BridgeLabel: "true"}, Annotations: map[string]string{v1alpha1.AuthorAnnotation: "ada"},
		}}, metav1.CreateOptions{DryRun: dryRun})
		return err
	}
	if err := create("bridge-large", 1<<20); !isForbiddenFor(err, "too large") {
		t.Errorf("a Secret of 1 MiB: %.300v", err)
	}
	mounts := several("bridge-", v1alpha1.MaxBridgeSecrets, func(name string) v1alpha1.Mount {
		must(t, create(name, 100))
		return v1alpha1.Mount{Target: name, Bridge: &v1alpha1.BridgeSource{UID: name, SecretName: name}}
	})
	must(t, node.Until(within(t, time.Minute), "the limit on Secrets", func(context.Context) error {
		if err := create("bridge-more", 100, metav1.DryRunAll); !isForbiddenFor(err, "ada has 32 Secrets") {
			return fmt.Errorf("another one: %w", err)
		}
		return nil
	}))
	w.ada.sees(t, w.ada.request(t, p, mounts[:9]...), v1alpha1.ReasonTooManyMounts, "9 bridges")
}

// copiesReachTheirLimit asks for sixteen copies of the largest size, which is more than the node has.
func copiesReachTheirLimit(t *testing.T, w *teamsWorld) {
	p := w.pods["ada-copies"]
	o := w.ada.request(t, p, several("large", 16, emptyCopy(4096))...)
	w.ada.sees(t, o, v1alpha1.ReasonLimitExceeded, "of the 32Gi that limits.nodeDisk")
	w.ada.await(t, o, "three copies beside her earlier ones", func(now *v1alpha1.MountBinding) bool {
		return countReason(now, v1alpha1.ReasonMounted) == 3 && countReason(now, v1alpha1.ReasonLimitExceeded) == 13
	})
	w.blueWorks(t, "cy")

	// With a limit above the node's budget, only a reservation protects blue.
	w.mustKubectl(t, "patch", "mountpolicy", "researchers", "--type=merge", "-p", `{"spec": {"limits": {"nodeDisk": "1Ti"}}}`)
	hasResult := func(now *v1alpha1.MountBinding) bool {
		return countReason(now, v1alpha1.ReasonMounted)+countReason(now, v1alpha1.ReasonNoSpace) == len(now.Spec.Mounts)
	}
	w.ada.await(t, o, "the node's limit", hasResult)
	for size := int64(2048); size >= 16; size /= 2 {
		w.ada.await(t, w.ada.request(t, p, emptyCopy(size)(fmt.Sprint("rest", size))), "the rest of the disk", hasResult)
	}
	w.ada.sees(t, w.ada.request(t, p, emptyCopy(64)("last")), v1alpha1.ReasonNoSpace, "")
}

// objectsReachTheirLimit creates objects that select no Pod: 240 of 1 MB, and then ones near the limit on size.
func objectsReachTheirLimit(t *testing.T, w *teamsWorld) {
	padding := strings.Repeat("x", 1_000_000)
	create := func(pad func(*v1alpha1.MountBinding)) error {
		o := w.ada.binding(w.pods["ada"], several(padding[:80], 32, teamFolder)...)
		o.Spec.Pods.UID = "00000000-0000-0000-0000-000000000000"
		pad(o)
		_, err := w.ada.bindings.Apply(t.Context(), o)
		return err
	}
	for i := range 240 {
		err := create(func(o *v1alpha1.MountBinding) {
			if i%60 != 0 {
				o.OwnerReferences[0].Name = padding
				return
			}
			for label := range 7000 {
				o.Labels[fmt.Sprint(padding[:55], label)] = padding[:63]
			}
		})
		if !isForbiddenFor(err, "too large") {
			t.Fatalf("the object %d of 1 MB: %.300v", i, err)
		}
	}
	for i := 0; ; i++ {
		err := create(func(o *v1alpha1.MountBinding) { o.Annotations = map[string]string{"padding": padding[:24_000]} })
		if isForbiddenFor(err, "of the 100 that limits.objects") {
			t.Logf("after %d objects: %v", i, err)
			break
		}
		if err != nil || i == 240 {
			t.Fatalf("the object %d: %.300v", i, err)
		}
	}
	if out := w.ada.do(t, "node-mounts can-i"); !regexp.MustCompile(`(?m)^red-tools +100 +160Gi +8 +256Mi$`).MatchString(out) {
		t.Errorf("can-i prints\n%s", out)
	}
}
