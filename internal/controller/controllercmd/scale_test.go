package controllercmd

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/ports"
)

// controller is a process, and counts its requests itself.
type controller struct {
	*testing.T
	pid     int
	metrics string
}

func startController(t *testing.T, s *apiserver.Server, rights ...rbacv1.PolicyRule) controller {
	t.Helper()
	c := controller{T: t, metrics: "127.0.0.1:" + ports.Free(t, "127.0.0.1")}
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
func (c controller) requests() (all int) {
	c.Helper()
	r, err := http.Get("http://" + c.metrics + "/metrics")
	if err != nil {
		c.Fatal(err)
	}
	defer r.Body.Close()
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "rest_client_requests_total{") {
			n, _ := strconv.Atoi(lines.Text()[strings.LastIndex(lines.Text(), " ")+1:])
			all += n
		}
	}
	return all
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

func TestAChangeCostsTheSameAmongManyPods(t *testing.T) {
	pods, objects := 200, 20
	if os.Getenv("NODE_MOUNTS_SOAK") != "" {
		pods, objects = 10_000, 1_000
	}
	s, c := startAPI(t)
	var making errgroup.Group
	making.SetLimit(8)
	for i := range pods {
		making.Go(func() error {
			return c.Create(t.Context(), newPod(fmt.Sprint("pod-", i), map[string]string{"group": fmt.Sprint(i % objects)}))
		})
	}
	c.must(making.Wait())
	group := func(i int) v1alpha1.PodSelector {
		return v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"group": fmt.Sprint(i)}}}
	}
	var last *v1alpha1.PodMounts
	for i := range objects {
		last = c.mounts(fmt.Sprint("group-", i), group(i), v1alpha1.Mount{Source: fmt.Sprint("home/", i), Target: "home"})
	}
	began, is := time.Now(), startController(t, s, rights...)
	granted := func(source string, want int) {
		// To list them all costs the API server as much as hundreds of changes.
		c.within(time.Duration(2+pods/400)*time.Minute, time.Duration(1+pods/1000)*time.Second, source, func() error {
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
	granted(`"home/`, pods)
	t.Logf("%d Pods with %d objects are granted %s after the start", pods, objects, time.Since(began).Round(time.Second))
	c.within(10*time.Minute, 0, "the statuses", func() error {
		before := is.requests()
		<-time.After(time.Second)
		if now := is.requests(); now != before {
			return fmt.Errorf("%d requests more", now-before)
		}
		return nil
	})

	before := is.requests()
	was := last.DeepCopy()
	last.Spec.Mounts[0].Source = "another"
	c.must(c.Patch(c.Context(), last, client.MergeFrom(was)))
	granted(`"another"`, pods/objects)
	<-time.After(time.Second)
	// Each of its Pods is read and patched, and perhaps read once more; and the object's status is written.
	if sent, most := is.requests()-before, 3*pods/objects+5; sent > most {
		t.Errorf("a change for %d Pods costs %d requests, want %d at most", pods/objects, sent, most)
	}
	t.Logf("%d MB of memory at most", is.memory())
	if is.memory() > 150 {
		t.Errorf("it takes %d MB of memory, want 150 at most", is.memory())
	}
}
