package controllercmd

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/soak"
)

// controller is a process, and counts its requests itself.
type controller struct {
	*testing.T
	pid     int
	metrics string
}

func startController(t *testing.T, s *apiserver.Server, rights ...rbacv1.PolicyRule) controller {
	t.Helper()
	c := controller{T: t, metrics: "127.0.0.1:" + ports.Reserve(t)}
	cmd := exec.Command(os.Args[0], "--namespace", namespace, "--metrics-listen", c.metrics, "--health-listen", "0")
	s.User(t, "controller", rights...)
	cmd.Env = append(os.Environ(), runVariable+"=1", defaultTimingVariable+"=1", "KUBECONFIG="+s.Kubeconfig(t, "controller"))
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	c.pid = cmd.Process.Pid
	return c
}

// requests are those that it has sent so far.
func (c controller) requests() int { return c.sum("rest_client_requests_total{") }

// reconciles counts those of Pods' grants.
func (c controller) reconciles() int {
	return c.sum(`controller_runtime_reconcile_total{controller="pods"`)
}

// sum adds the metrics that start with prefix.
func (c controller) sum(prefix string) (all int) {
	c.Helper()
	r, err := http.Get("http://" + c.metrics + "/metrics")
	if err != nil {
		c.Fatal(err)
	}
	defer r.Body.Close()
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), prefix) {
			n, _ := strconv.Atoi(lines.Text()[strings.LastIndex(lines.Text(), " ")+1:])
			all += n
		}
	}
	return all
}

// readMetric returns the values of a metric by their labels, such as `{resource="pods"}`. It fails if there are none.
func readMetric(address, name string) (map[string]float64, error) {
	r, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	series := map[string]float64{}
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		id, value, _ := strings.Cut(lines.Text(), " ") // none of our labels has a space
		if labels, found := strings.CutPrefix(id, name); found && (labels == "" || labels[0] == '{') {
			if series[labels], err = strconv.ParseFloat(value, 64); err != nil {
				return nil, err
			}
		}
	}
	if len(series) == 0 {
		return nil, fmt.Errorf("there is no metric %s", name)
	}
	return series, nil
}

// memory is what it has taken at most, in MB.
func (c controller) memory() int {
	c.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.pid))
	if err != nil {
		c.Fatal(err)
	}
	_, peak, _ := strings.Cut(string(text), "VmHWM:")
	kB, err := strconv.Atoi(strings.Fields(peak)[0])
	if err != nil {
		c.Fatal(err)
	}
	return kB / 1000
}

// waitUntilIdle waits until nothing is requested or reconciled, and no status is withheld. An object with a withheld
// status is reconciled every waitReportDelay.
func (c controller) waitUntilIdle(in cluster) {
	c.Helper()
	activity := func() int {
		return c.requests() + c.reconciles() + c.sum(`controller_runtime_reconcile_total{controller="mountbindings"`)
	}
	before := -1
	await.Within(10*time.Minute).Every(defaultTiming().waitReportDelay+time.Second).NoError(in, "the controller is idle", func() error {
		more := activity() - before
		before += more
		if more != 0 {
			return fmt.Errorf("%d requests and reconciles more", more)
		}
		return nil
	})
}

// waitForCount waits until want of all Pods have a source in their grant.
func (c cluster) waitForCount(pods int, source string, want int) {
	c.Helper()
	// To list them all costs the API server as much as hundreds of changes.
	await.Within(time.Duration(2+pods/400)*time.Minute).Every(time.Duration(100+pods)*time.Millisecond).NoError(c, source, func() error {
		all := metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PodList"}}
		c.must(c.List(c.Context(), &all))
		has := 0
		for _, p := range all.Items {
			if strings.Contains(p.Annotations[names.Mounts], source) {
				has++
			}
		}
		if has != want {
			return fmt.Errorf("%d of %d Pods have it", has, want)
		}
		return nil
	})
}

// populate spreads Pods evenly over objects, and those over policies. It returns the last object and its policy,
// whose last rule allows only that object's mount.
func (c cluster) populate(pods, objects, policies int) (last *v1alpha1.MountBinding, policy *v1alpha1.MountPolicy) {
	var making errgroup.Group
	making.SetLimit(8)
	for i := range pods {
		making.Go(func() error {
			return c.Create(c.Context(), newPod(fmt.Sprint("pod-", i), map[string]string{"group": fmt.Sprint(i % objects)}))
		})
	}
	c.must(making.Wait())
	for i := range policies {
		access := v1alpha1.Access{Policy: fmt.Sprint("policy-", i)}
		var rules []v1alpha1.Rule
		for j := i; j < objects; j += policies {
			group := v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"group": fmt.Sprint(j)}}}
			last = c.mountsWith(access, fmt.Sprint("group-", j), group, homeAt(fmt.Sprint("home/", j), "home"))
			rules = append(rules, folders(fmt.Sprint("home/", j, "/**")))
		}
		policy = c.policy(access.Policy, rules...)
	}
	return last, policy
}

//soak:only mounts
func TestAChangeCostsTheSameAmongManyPods(t *testing.T) {
	pods, objects, policies := soak.Size(200, 10_000), soak.Size(20, 1_000), soak.Size(4, 100)
	s, c := startAPI(t)
	last, policy := c.populate(pods, objects, policies)
	began, is := time.Now(), startController(t, s, rights...)
	c.waitForCount(pods, `"home/`, pods)
	t.Logf("%d Pods with %d objects and %d policies are granted %s after the start", pods, objects, policies, time.Since(began).Round(time.Second))
	is.waitUntilIdle(c)

	changed := pods / objects
	// On a busy machine, a Pod may be reconciled again before the watch has delivered the controller's own write, which
	// costs a few requests that the API server refuses. A cost that grows with the number of Pods shows in every attempt.
	const attempts = 6
	// Each write to a Pod causes another reconcile. The rest is a margin for retries.
	mostReconciles := 2 * (pods/policies + changed)
	measure := func(what string, mostRequests int, change, undo func()) {
		for range attempts {
			requests, reconciles := is.requests(), is.reconciles()
			change()
			is.waitUntilIdle(c)
			requests, reconciles = is.requests()-requests, is.reconciles()-reconciles
			t.Logf("%s for %d Pods costs %d requests and %d reconciles", what, changed, requests, reconciles)
			undo()
			is.waitUntilIdle(c)
			if requests <= mostRequests && reconciles <= mostReconciles {
				return
			}
		}
		t.Errorf("%s: want %d requests and %d reconciles at most", what, mostRequests, mostReconciles)
	}
	path, rules := last.Spec.Mounts[0].Home.Path, slices.Clone(policy.Spec.Allow)
	// Each of its Pods is read and patched, and perhaps read once more; and the object's status is written.
	measure("an object's change", 3*changed+5, func() {
		c.edit(last, func() { last.Spec.Mounts[0].Home.Path = path + "/another" })
		c.waitForCount(pods, `/another"`, changed)
	}, func() {
		c.edit(last, func() { last.Spec.Mounts[0].Home.Path = path })
		c.waitForCount(pods, `/another"`, 0)
	})
	// Each affected Pod gets a patch, perhaps twice, and an Event; and the statuses are written.
	measure("a policy's change", 3*changed+10, func() {
		c.edit(policy, func() { policy.Spec.Allow = slices.Clone(rules[:len(rules)-1]) })
		c.waitForCount(pods, `"home/`, pods-changed)
	}, func() {
		c.edit(policy, func() { policy.Spec.Allow = slices.Clone(rules) })
		c.waitForCount(pods, `"home/`, pods)
	})
	t.Logf("%d MB of memory at most", is.memory())
	if is.memory() > 200 {
		t.Errorf("it takes %d MB of memory, want 200 at most", is.memory())
	}
}
