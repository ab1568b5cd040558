package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-logr/logr"
	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/crowd"
)

const measuredWakes = 9

// BenchmarkSleep measures both controllers among many sleeping sandboxes.
func BenchmarkSleep(b *testing.B) {
	log.SetLogger(logr.Discard()) // envtest warns if no logger is set
	setup := scaleSetup{b: b, program: build(b, "cmd/node-mounts-controller"), admin: apiserver.Start(b).Admin, memoryLimit: chartMemoryLimit(b)}
	setup.admin.QPS = -1
	var definitions []byte
	for _, r := range []agentsandbox.Resource{agentsandbox.Claims(), agentsandbox.Sandboxes()} {
		definitions = fmt.Appendf(definitions, sandboxDefinition, r.Plural, r.GroupVersionResource().Group, r.Kind)
	}
	file := filepath.Join(b.TempDir(), "agent-sandbox.yaml")
	must(b, os.WriteFile(file, definitions, 0o600))
	_, err := envtest.InstallCRDs(setup.admin, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files", file}, ErrorIfPathMissing: true})
	must(b, err)
	count := manyWorkspaces
	if testing.Short() {
		count = 3 * fewWorkspaces
	}
	few, many := setup.measureWakes(fewWorkspaces), setup.measureWakes(count)

	var r report
	r.printf(`
## Many sleeping sandboxes

The sandboxes are real objects in the API server. Each has two idle workspaces, for its workdir and its $HOME, which are
simulated as [above](#many-workspaces). A wake lasts from the client's write until the controller has recorded the new claim.
What follows does not involve other sandboxes. The wake is the median of %[2]d, from one run of %[1]smake bench BENCH=Sleep%[1]s on
%[3]s.
`, "`", measuredWakes, machine())
	r.table("Sleeping sandboxes", fmt.Sprint(fewWorkspaces), fmt.Sprint(count))
	r.row("peak RSS of the workspace controller, MiB", few.workspaces.peak>>20, many.workspaces.peak>>20)
	r.row("peak RSS of the controller of MountBindings, MiB", few.bindings.peak>>20, many.bindings.peak>>20)
	for _, call := range few.calls {
		r.row(call+", ms", few.durations[call].p50().Milliseconds(), many.durations[call].p50().Milliseconds())
	}
	publish(b, r.part("sleep", nil))
}

func (s scaleSetup) measureWakes(count int) *scaleRun {
	r := &scaleRun{b: s.b, workspaces: scaleController{scaleSetup: s}, bindings: scaleController{scaleSetup: s}, durations: map[string]samples{}}
	r.crowd = crowd.New(s.b, crowd.Config{
		Admin: s.admin, Namespace: fmt.Sprint("among-", count), Workspaces: 2 * count, Retained: 1, Latency: scaleLatency, Run: r.workspaces.run,
	})
	var creations errgroup.Group
	creations.SetLimit(32)
	for i := range count {
		creations.Go(func() error { return r.crowd.API.Create(s.b.Context(), r.sleepingSandbox(i)) })
	}
	must(s.b, creations.Wait())

	began := time.Now()
	r.stopBindings = r.bindings.run(r.crowd.Padded, "--workspaces", "--namespace="+r.crowd.Namespace)
	r.wake(measuredWakes)
	r.record("restart the controller of MountBindings, and the first wake", time.Since(began))
	await.Expiry(5 * time.Second) // Its event handlers work off the first list.
	for i := range measuredWakes {
		began = time.Now()
		r.wake(i)
		r.record("wake", time.Since(began))
	}
	r.stop()
	return r
}

// sleepingSandbox has a simulated workspace as its workdir. Its $HOME is off, because no clone has that name.
func (r *scaleRun) sleepingSandbox(i int) *v1alpha1.MountBinding {
	workdir, user := crowd.Simulated(2 * i)
	owner := r.crowd.Ordinary(user)
	name := v1alpha1.SandboxName(owner, workdir)
	return &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: r.crowd.Namespace, Name: name, Labels: map[string]string{v1alpha1.AsleepLabel: "true"}},
		Spec: v1alpha1.MountBindingSpec{
			Access: owner, Pods: v1alpha1.PodSelector{SandboxClaim: name},
			Mounts:  []v1alpha1.Mount{{Target: "app", Workspace: &v1alpha1.WorkspaceSource{Name: workdir}}},
			Sandbox: &v1alpha1.SandboxSpec{Pool: "pool", Workdir: "app", WakeRequest: 1, IdleTimeoutSeconds: 300, Home: v1alpha1.SandboxHome{Disabled: true}},
		},
	}
}

func (r *scaleRun) wake(i int) {
	api, o := r.crowd.API, r.sleepingSandbox(i)
	patch := fmt.Appendf(nil, `{"metadata": {"labels": null}, "spec": {"sandbox": {"wakeRequest": 2, "awakeUntil": %q}}}`, time.Now().Add(time.Hour).Format(time.RFC3339))
	must(r.b, api.Patch(r.b.Context(), o, client.RawPatch(types.MergePatchType, patch)))
	crowd.Poller().Until(r.b, "the claim", func() bool {
		must(r.b, api.Get(r.b.Context(), client.ObjectKeyFromObject(o), o))
		return o.Status.Claim.UID != ""
	})
}
