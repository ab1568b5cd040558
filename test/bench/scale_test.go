package bench

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-logr/logr"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/crowd"
	"github.com/datalayer/node-mounts/test/ports"
)

const (
	fewWorkspaces, manyWorkspaces = 100, 100_000
	// workspacesPerRetained is how many idle workspaces there are for each retained directory.
	workspacesPerRetained = 100
	scaleLatency          = 30 * time.Millisecond
	scaleRounds           = 3
	scaleMemoryTarget     = 400 << 20
	scrapeInterval        = 15 * time.Second
	// sweepWindow is long enough for a sweep of manyWorkspaces.
	sweepWindow = 10 * time.Second
)

// BenchmarkScale measures both controllers among many idle workspaces, and replaces only that section of the report.
// With -short it does not wait ten minutes for a sweep.
func BenchmarkScale(b *testing.B) {
	log.SetLogger(logr.Discard()) // envtest warns if no logger is set
	load, err := os.ReadFile("/proc/loadavg")
	must(b, err)
	setup := scaleSetup{b: b, program: build(b, "cmd/node-mounts-controller"), admin: apiserver.Start(b).Admin, memoryLimit: chartMemoryLimit(b)}
	_, err = envtest.InstallCRDs(setup.admin, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(b, err)
	few := setup.measure(fewWorkspaces)
	few.stop()
	many := setup.measure(manyWorkspaces)
	var background string
	if !testing.Short() {
		background = many.measureBackground()
	}
	many.stop()

	var r report
	r.printf(`
## Many workspaces

Both controllers run as processes, with the chart's GOMEMLIMIT, and their metrics are scraped. The API server and the
measured workspaces are real. The idle workspaces, %[2]d for each user, are clones that a proxy adds to the API server's
responses, and so is one retained directory for every %[3]d of them. The store is a bucket in memory that takes %[4]s for
each request. No admission policy is installed, and the simulated node takes no time, so these are only the controllers'
shares of each call. Medians of %[5]d, from one run of %[1]smake bench BENCH=Scale%[1]s on
%[6]s, load average %[7]s before the run.
`, "`", crowd.PerUser, workspacesPerRetained, scaleLatency, scaleRounds, machine(), strings.Fields(string(load))[0])
	r.scale(few, many)
	r.printf("\n%s\n", background)
	publish(b, r.part("scale", nil))
}

func (r *report) scale(few, many *scaleRun) {
	among := func(run *scaleRun) string { return fmt.Sprint("among ", run.crowd.Workspaces) }
	r.table("Peak RSS, MiB", among(few), among(many), fmt.Sprint("under ", scaleMemoryTarget>>20))
	r.row("the workspace controller", few.workspaces.peak>>20, many.workspaces.peak>>20, yes(many.workspaces.peak < scaleMemoryTarget))
	r.row("the controller of MountBindings", few.bindings.peak>>20, many.bindings.peak>>20, yes(many.bindings.peak < scaleMemoryTarget))
	r.table("Call, ms", among(few), among(many))
	for _, call := range few.calls {
		r.row(call, few.durations[call].p50().Milliseconds(), many.durations[call].p50().Milliseconds())
	}
}

// chartMemoryLimit returns the GOMEMLIMIT that the chart gives both controllers.
func chartMemoryLimit(b *testing.B) string {
	manifest, err := exec.Command(assets.Path(b, "helm", "bin/helm"), "template", "../../charts/node-mounts", "-s", "templates/workspaces.yaml",
		"--kube-version=v1.37.0", "--set", "profile=sandboxes,sharedVolume.claimName=shared").Output()
	must(b, err)
	found := regexp.MustCompile(`GOMEMLIMIT\s+value: "(\d+)"`).FindSubmatch(manifest)
	if found == nil {
		b.Fatal("the chart sets no GOMEMLIMIT")
	}
	return string(found[1])
}

// scaleSetup is what the runs of all sizes share.
type scaleSetup struct {
	b                    *testing.B
	program, memoryLimit string
	admin                *rest.Config
}

// scaleController is one of the two controllers, across its restarts.
type scaleController struct {
	scaleSetup
	current *process
	metrics string // its address
	peak    int64  // the highest RSS of the processes that have ended, in bytes
}

func (c *scaleController) run(api http.Handler, args ...string) (kill func()) {
	front := httptest.NewServer(api)
	c.metrics = "127.0.0.1:" + ports.Reserve(c.b)
	cmd := exec.Command(c.program, append(args, "--log-level=info", "--metrics-listen="+c.metrics, "--health-listen=0")...)
	cmd.Env = []string{"GOMEMLIMIT=" + c.memoryLimit, "KUBECONFIG=" + writeKubeconfig(c.b, &rest.Config{Host: front.URL})}
	c.current = startProcess(c.b, cmd, "Serving metrics server")
	return func() {
		if !c.b.Failed() {
			c.scrape()
			_, peak := c.current.memory()
			c.peak = max(c.peak, peak)
		}
		c.current.end()
		front.Close()
	}
}

func (c *scaleController) scrape() {
	request, err := http.NewRequestWithContext(c.b.Context(), http.MethodGet, "http://"+c.metrics+"/metrics", nil)
	must(c.b, err)
	response, err := http.DefaultClient.Do(request)
	must(c.b, err)
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	must(c.b, err)
}

// scaleRun is both controllers among one number of workspaces.
type scaleRun struct {
	b                    *testing.B
	crowd                *crowd.Crowd
	workspaces, bindings scaleController
	stopBindings         func()

	calls     []string // the keys of durations, in the order of their measurement
	durations map[string]samples
}

// measure times all calls, and leaves both controllers running.
func (s scaleSetup) measure(count int) *scaleRun {
	r := &scaleRun{b: s.b, workspaces: scaleController{scaleSetup: s}, bindings: scaleController{scaleSetup: s}, durations: map[string]samples{}}
	r.crowd = crowd.New(s.b, crowd.Config{
		Admin: s.admin, Namespace: fmt.Sprint("among-", count), Workspaces: count, Retained: count / workspacesPerRetained,
		Latency: scaleLatency, Run: r.workspaces.run,
	})
	for range scaleRounds {
		for _, cost := range r.crowd.MeasureCalls(nil) {
			r.record(cost.Call, cost.Duration)
		}
	}
	for round := range scaleRounds {
		if round > 0 {
			r.stopBindings()
		}
		began := time.Now()
		r.stopBindings = r.bindings.run(r.crowd.Padded, "--workspaces", "--namespace="+r.crowd.Namespace)
		revoke := r.grant(0)
		r.record("restart the controller of MountBindings, and the first grant", time.Since(began))
		revoke()
		await.Expiry(time.Second) // Its event handlers work off the first list.

		began = time.Now()
		revoke = r.grant(1)
		r.record("grant", time.Since(began))
		began = time.Now()
		revoke()
		r.record("revoke", time.Since(began))
	}
	return r
}

func (r *scaleRun) record(call string, took time.Duration) {
	if r.durations[call] == nil {
		r.calls = append(r.calls, call)
	}
	r.durations[call] = append(r.durations[call], took)
}

func (r *scaleRun) stop() {
	r.crowd.Stop()
	r.stopBindings()
}

// grant binds a simulated workspace to a new Pod. It waits for the Pod's annotation, and so does revoke.
func (r *scaleRun) grant(workspace int) (revoke func()) {
	api, pod := r.crowd.API, r.crowd.NewPod()
	name, user := crowd.Simulated(workspace)
	binding := &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name},
		Spec: v1alpha1.MountBindingSpec{
			Access: r.crowd.Ordinary(user), Pods: v1alpha1.PodSelector{Name: pod.Name},
			Mounts: []v1alpha1.Mount{{Target: "scratch", Empty: &v1alpha1.EmptySource{}}, {Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: name}}},
		},
	}
	awaitMounts := func(count int) {
		crowd.Poller().Until(r.b, "the grant annotation", func() bool {
			must(r.b, api.Get(r.b.Context(), client.ObjectKeyFromObject(pod), pod))
			return len(grant.Decode(pod.Annotations[grant.NamesFor("").Mounts]).Mounts) == count
		})
	}
	must(r.b, api.Create(r.b.Context(), pod))
	must(r.b, api.Create(r.b.Context(), binding))
	awaitMounts(2)
	return func() {
		edited := binding.DeepCopy()
		edited.Spec.Mounts = edited.Spec.Mounts[:1] // Deleting the binding would add the wait for a replacement.
		must(r.b, api.Patch(r.b.Context(), edited, client.MergeFrom(binding)))
		awaitMounts(1)
	}
}

// measureBackground describes the CPU time that the controllers use until the next sweep, and for that sweep.
func (r *scaleRun) measureBackground() string {
	workspaces, bindings := r.workspaces.current, r.bindings.current
	workspacesBefore, bindingsBefore := workspaces.cpu(), bindings.cpu()
	sweeps, began := r.crowd.Store.Sweeps(), time.Now()
	var scrapedAt time.Time
	await.Within(2*retention.SweepInterval).Every(time.Second/10).Until(r.b, "the next sweep", func() bool {
		if time.Since(scrapedAt) >= scrapeInterval {
			r.workspaces.scrape()
			r.bindings.scrape()
			scrapedAt = time.Now()
		}
		return r.crowd.Store.Sweeps() > sweeps
	})
	idle, beforeSweep := time.Since(began), workspaces.cpu()
	bindingsShare := ratio(bindings.cpu()-bindingsBefore, idle)
	await.Expiry(sweepWindow)
	return fmt.Sprintf(`Among %d, a sweep takes %.2f CPU seconds. Between sweeps, with a scrape every %s, the workspace controller uses
%.1f%% of a core, and the controller of MountBindings %.1f%%.`,
		r.crowd.Workspaces, (workspaces.cpu() - beforeSweep).Seconds(), scrapeInterval, 100*ratio(beforeSweep-workspacesBefore, idle), 100*bindingsShare)
}
