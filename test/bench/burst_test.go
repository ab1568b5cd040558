package bench

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	watchtools "k8s.io/client-go/tools/watch"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/test/apiserver"
)

const (
	burstSize       = 1500
	podsPerFakeNode = 100
	burstWriters    = 16
	burstTimeout    = 15 * time.Minute
)

// BenchmarkBurst measures what the control plane spends on a burst of MountBindings, and replaces only that section
// of the report. With -short it creates few, to check the benchmark itself.
func BenchmarkBurst(b *testing.B) {
	size := burstSize
	if testing.Short() {
		size = 50
	}
	path := build(b, "cmd/node-mounts-controller")
	load, err := os.ReadFile("/proc/loadavg")
	must(b, err)
	c := newRelease(b)
	for i := 0; i <= size; i += podsPerFakeNode {
		c.startFakeNode(fakeNodeOf(i))
	}
	must(b, concurrently(size+1, c.createClaimedPod))
	controller := c.startController(path, "controller")
	c.bind(size, 1) // it is Ready once the controller has filled its caches

	apiBefore, controllerBefore, began := apiserver.ReadUsage(b, c.admin), controller.cpu(), time.Now()
	c.bind(0, size)
	took, controllerCPU, api := time.Since(began), controller.cpu()-controllerBefore, apiserver.ReadUsage(b, c.admin).Since(apiBefore)
	_, peak := controller.memory()

	var r report
	r.printf(`
## A burst of claims

%[2]d writers create %[3]d MountBindings, each with a home folder for the Pod of one SandboxClaim. The clock stops when all
are Ready. The controller, the admission policies and the API server (with GOGC=400) are real. Fake nodes with %[4]d Pods
each report a status and an Event, and mount nothing. The claims already have their Pods, so agent-sandbox's own work is
not included. From one run of %[1]smake bench BENCH=Burst%[1]s on %[5]s,
load average %[6]s before the run.
`, "`", burstWriters, size, podsPerFakeNode, machine(), strings.Fields(string(load))[0])
	perSecond := func(d time.Duration) string { return fmt.Sprintf("%.0f", float64(size)/d.Seconds()) }
	perBinding := func(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()*1000/float64(size)) }
	r.table("What", "ms per binding", "limit, claims per second")
	r.row("the API server's CPU", perBinding(api.CPU), perSecond(api.CPU)+" per core")
	r.row("the controller's CPU", perBinding(controllerCPU), perSecond(controllerCPU)+" per core")
	r.row("elapsed, with etcd, the writers and the fake nodes on the same cores", perBinding(took), "**"+perSecond(took)+"**")
	var writes []string
	for _, resource := range slices.Sorted(maps.Keys(api.Writes)) {
		writes = append(writes, fmt.Sprintf("%s %.2f", resource, float64(api.Writes[resource])/float64(size)))
	}
	r.printf("\nWrites to etcd per binding, by the API server's metrics (target: 5): %.2f (%s).\nThe controller's RSS peaked at %s MB.\n",
		float64(api.TotalWrites())/float64(size), strings.Join(writes, ", "), mb(peak))
	publish(b, r.part("burst", nil))
}

func claimName(i int) string  { return fmt.Sprint("claim-", i) }
func fakeNodeOf(i int) string { return fmt.Sprint("fake-", i/podsPerFakeNode) }

// concurrently calls do for 0 to n-1, from burstWriters goroutines.
func concurrently(n int, do func(i int) error) error {
	var all errgroup.Group
	all.SetLimit(burstWriters)
	for i := range n {
		all.Go(func() error { return do(i) })
	}
	return all.Wait()
}

// startFakeNode reports every grant of a node's Pods as mounted, with the agent's account and requests.
func (c *release) startFakeNode(name string) {
	node, err := c.admin.CoreV1().Nodes().Create(c.b.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{})
	must(c.b, err)
	config := c.configOf(agentAccount, node)
	config.ContentType = "application/vnd.kubernetes.protobuf"
	api, ctx, names := kubernetes.NewForConfigOrDie(config).CoreV1(), c.b.Context(), grant.NamesFor("")
	report := func(p *corev1.Pod) {
		if p.Annotations[names.Mounts] == "" || respondTo(ctx, api.Pods(namespace), p, names) != nil || p.Annotations[names.Ready] != "" {
			return // a conflict comes with another event, and any other error makes bind time out
		}
		_, _ = api.Events(namespace).Create(ctx, &corev1.Event{ // best effort, as in the agent; the report counts them
			ObjectMeta:     metav1.ObjectMeta{GenerateName: p.Name},
			InvolvedObject: corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: p.Name, UID: p.UID},
			Type:           corev1.EventTypeNormal, Reason: "Mounted",
		}, metav1.CreateOptions{})
	}
	go func() {
		options := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector("spec.nodeName", name).String()}
		_ = follow(ctx, api.Pods(namespace), options, func(p *corev1.Pod) { go report(p) }) // it ends with the benchmark
	}()
}

// admissiblePod returns a pooled Pod that the chart's admission policies accept.
func admissiblePod(name, node string) *corev1.Pod {
	pod := template(name, node)
	pod.Labels = map[string]string{grant.NamesFor("").Label: "true"}
	pod.Spec.AutomountServiceAccountToken = new(false)
	pod.Spec.SecurityContext = &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}}
	return pod
}

// createClaimedPod creates a SandboxClaim, its Sandbox and its Pod, as agent-sandbox leaves them.
func (c *release) createClaimedPod(i int) error {
	ctx, name := c.b.Context(), claimName(i)
	pod := admissiblePod(name, fakeNodeOf(i))
	for _, resource := range []agentsandbox.Resource{agentsandbox.Claims(), agentsandbox.Sandboxes()} {
		o := &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": resource.APIVersion, "kind": resource.Kind, "metadata": map[string]any{"name": name},
			"status": map[string]any{"sandbox": map[string]any{"name": name}},
		}}
		o.SetOwnerReferences(pod.OwnerReferences)
		o, err := c.objects.Resource(resource.GroupVersionResource()).Namespace(namespace).Create(ctx, o, metav1.CreateOptions{})
		if err != nil {
			return err
		}
		pod.OwnerReferences = []metav1.OwnerReference{*metav1.NewControllerRef(o, o.GroupVersionKind())}
		if resource == agentsandbox.Claims() {
			pod.Labels[agentsandbox.ClaimUIDLabel] = string(o.GetUID())
		}
	}
	_, err := c.admin.CoreV1().Pods(namespace).Create(ctx, pod, metav1.CreateOptions{})
	return err
}

// bind creates the bindings of n claims as a service does, and waits until all are Ready.
func (c *release) bind(first, n int) {
	ctx, cancel := context.WithTimeout(c.b.Context(), burstTimeout)
	defer cancel()
	config := c.configOf(serviceAccount, nil)
	objects := dynamic.NewForConfigOrDie(config).Resource(v1alpha1.GroupVersion.WithResource("mountbindings")).Namespace(namespace)
	existing, err := objects.List(ctx, metav1.ListOptions{})
	must(c.b, err)
	changes, err := watchtools.NewRetryWatcherWithContext(ctx, existing.GetResourceVersion(), &cache.ListWatch{WatchFuncWithContext: objects.Watch})
	must(c.b, err)
	bindings, created := client.NewMountBindings(kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()), make(chan error, 1)
	go func() {
		err := concurrently(n, func(i int) error {
			name := claimName(first + i)
			_, err := bindings.Apply(ctx, &v1alpha1.MountBinding{
				ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: name + "-"},
				Spec: v1alpha1.MountBindingSpec{
					Pods: v1alpha1.PodSelector{SandboxClaim: name}, Mounts: []v1alpha1.Mount{v1alpha1.MountOf(files("home/users/"+name, target))},
				},
			})
			return err
		})
		if err != nil {
			cancel()
		}
		created <- err
	}()
	ready := map[string]bool{}
	for e := range changes.ResultChan() {
		if o, ok := e.Object.(*unstructured.Unstructured); ok {
			if pods, _, _ := unstructured.NestedInt64(o.Object, "status", "readyPods"); pods == 1 {
				ready[o.GetName()] = true
			}
		}
		if len(ready) == n {
			break
		}
	}
	must(c.b, <-created)
	if len(ready) < n {
		c.b.Fatalf("%d of %d bindings are Ready", len(ready), n)
	}
}
