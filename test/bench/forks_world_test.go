package bench

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	forkNodes = 4
	// forkCallTimeout allows for a burst of forks on a small machine.
	forkCallTimeout = 5 * time.Minute
)

// forksWorld is a release with both controllers, simulated nodes with real agents, and a store in a bucket. The benchmark
// calls it as a service does.
type forksWorld struct {
	*release
	scale forksScale
	minio *storetest.S3
	nodes [forkNodes]forkNode
	// fronts are those of the nodes and of the workspace controller.
	fronts []*storetest.Front
	// packWrites counts the requests that create a pack.
	packWrites atomic.Int64
	serial     atomic.Int64

	api        rest.Interface
	workspaces *client.Workspaces
	bindings   *client.MountBindings
}

// forkNode reaches the bucket through a front of its own, which counts its downloads.
type forkNode struct {
	storeNode
	name  string
	front *storetest.Front
}

func newForksWorld(b *testing.B) *forksWorld {
	b.Helper()
	agent, storeProxy, controller := build(b, "cmd/node-mounts-agent"), build(b, "cmd/node-mounts-store"), build(b, "cmd/node-mounts-controller")
	w := &forksWorld{scale: newForksScale(), minio: storetest.StartMinIO(b)}
	controllersFront := w.newFront(b)
	w.release = newRelease(b, "store.url="+controllersFront.URL(storePrefix), "store.secretName=store")
	for i := range w.nodes {
		w.nodes[i] = w.startNode(fmt.Sprint("node-", i), agent, storeProxy)
	}
	_, socket := startStoreProxy(b, storeProxy, w.minio, controllersFront)
	exports := "127.0.0.1:" + ports.Reserve(b)
	w.startController(controller, "controller")
	w.startController(controller, "workspaces", "--store-socket="+socket, "--exports-listen="+exports, "--agent-selector=")

	config := w.configOf(serviceAccount, nil)
	config.Wrap(func(api http.RoundTripper) http.RoundTripper { return serviceProxy{api, exports} })
	w.api = kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()
	w.workspaces, w.bindings = client.NewWorkspaces(w.api), client.NewMountBindings(w.api)

	// The burst gives one user more forks than the default limits allow.
	policies := w.objects.Resource(v1alpha1.GroupVersion.WithResource("mountpolicies"))
	limits := []byte(`{"spec": {"limits": {"objects": 1000, "nodeDisk": "1Ti", "stored": "10Ti"}}}`)
	await.NoError(b, "higher limits", func() error {
		_, err := policies.Patch(b.Context(), v1alpha1.DefaultPolicy, types.MergePatchType, limits, metav1.PatchOptions{})
		return err
	})
	return w
}

// serviceProxy replaces the API server's proxy to the Service of exports, which has no endpoints here.
type serviceProxy struct {
	api     http.RoundTripper
	address string
}

func (p serviceProxy) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.Contains(r.URL.Path, ":exports/proxy/") {
		return p.api.RoundTrip(r)
	}
	r = r.Clone(r.Context())
	r.URL.Host, r.URL.Path = p.address, "/"+path.Base(r.URL.Path)
	direct := http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true} // as in that proxy
	return direct.RoundTrip(r)
}

func (w *forksWorld) newFront(b *testing.B) *storetest.Front {
	front := newSlowFront(b, w.minio)
	front.SetFaults(func(r storetest.Request) storetest.Fault {
		if r.Method == http.MethodPut && strings.HasSuffix(r.Key, ".pack") {
			w.packWrites.Add(1)
		}
		return storetest.None
	})
	w.fronts = append(w.fronts, front)
	return front
}

func (w *forksWorld) startNode(name, agent, storeProxy string) forkNode {
	object, err := w.admin.CoreV1().Nodes().Create(w.b.Context(), &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Status:     corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}},
	}, metav1.CreateOptions{})
	must(w.b, err)
	c := &cluster{b: w.b, pods: w.admin.CoreV1().Pods(namespace), config: writeKubeconfig(w.b, w.configOf(agentAccount, object))}
	front := w.newFront(w.b)
	return forkNode{startStoreNode(&world{cluster: c, path: agent}, name, storeProxy, w.minio, front), name, front}
}

// sandbox is a running Pod.
type sandbox struct {
	client.PodRef
	// volume is the node's path of the directory with its mounts.
	volume string
}

func (w *forksWorld) newName(prefix string) string { return fmt.Sprint(prefix, "-", w.serial.Add(1)) }

func (w *forksWorld) newSandbox(on forkNode) sandbox {
	w.b.Helper()
	created, err := w.admin.CoreV1().Pods(namespace).Create(w.b.Context(), admissiblePod(w.newName("pod"), on.name), metav1.CreateOptions{})
	must(w.b, err)
	p := &remotePod{c: on.cluster, name: created.Name, uid: string(created.UID)}
	p.run(on.node)
	return sandbox{client.PodRef{Namespace: namespace, Name: p.name, UID: created.UID}, on.node.NewPod(p.uid).VolumePath()}
}

// mounted is a workspace in a sandbox. Its target is its name.
type mounted struct {
	name, dir string
	binding   *v1alpha1.MountBinding
}

// mount creates a binding, and waits until it is ready. It may be called concurrently.
func (w *forksWorld) mount(in sandbox, user, name string, template v1alpha1.WorkspaceTemplate) (mounted, error) {
	ctx, cancel := context.WithTimeout(w.b.Context(), forkCallTimeout)
	defer cancel()
	template.SaveIntervalSeconds = 3600 // so that no periodic save is counted
	m := v1alpha1.Mount{Target: name, Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: &template}}
	binding, err := w.bindings.Apply(ctx, client.NewBinding(in.PodRef, v1alpha1.Access{User: user}, m))
	if err == nil {
		binding, err = w.bindings.Wait(ctx, binding)
	}
	return mounted{name, filepath.Join(in.volume, name), binding}, err
}

func (w *forksWorld) mustMount(in sandbox, user, name string, template v1alpha1.WorkspaceTemplate) mounted {
	w.b.Helper()
	m, err := w.mount(in, user, name, template)
	must(w.b, err)
	return m
}

// call fails the benchmark unless a request succeeds in time.
func (w *forksWorld) call(request func(context.Context) error) {
	w.b.Helper()
	ctx, cancel := context.WithTimeout(w.b.Context(), forkCallTimeout)
	defer cancel()
	must(w.b, request(ctx))
}

func (w *forksWorld) unmount(all ...mounted) {
	w.b.Helper()
	w.call(func(ctx context.Context) error {
		return concurrently(len(all), func(i int) error { return w.bindings.Unmount(ctx, all[i].binding) })
	})
}

func (w *forksWorld) save(m mounted) (saved client.Checkpoint) {
	w.b.Helper()
	w.call(func(ctx context.Context) (err error) {
		saved, err = w.workspaces.Save(ctx, namespace, m.name, "", nil)
		return err
	})
	return saved
}

// snapshot waits until a new snapshot is stored. It may be called concurrently.
func (w *forksWorld) snapshot(user string, of client.Checkpoint) error {
	ctx, cancel := context.WithTimeout(w.b.Context(), forkCallTimeout)
	defer cancel()
	snapshots := client.NewSnapshots(w.api)
	created, err := snapshots.Create(ctx, metav1.ObjectMeta{Namespace: namespace, Name: w.newName("snapshot")}, v1alpha1.MountSnapshotSpec{
		Access: v1alpha1.Access{User: user}, Workspace: &v1alpha1.WorkspaceRef{Name: of.Workspace, Checkpoint: of.Number},
	})
	if err == nil {
		_, err = snapshots.Wait(ctx, created, nil)
	}
	return err
}

// callCost is what the whole cluster has spent on one kind of call. Each count is the highest of any such call.
type callCost struct {
	took                                  samples
	requests, uploaded, downloaded, packs int64
}

// measure adds a call to cost.
func (w *forksWorld) measure(cost *callCost, call func()) {
	w.resetCounts()
	cost.took = append(cost.took, timeOf(call))
	var requests, uploaded, downloaded int64
	for _, front := range w.fronts {
		counts := front.Counts()
		requests += int64(counts.Requests())
		uploaded += counts.Uploaded
		downloaded += counts.Downloaded
	}
	cost.requests = max(cost.requests, requests)
	cost.uploaded = max(cost.uploaded, uploaded)
	cost.downloaded = max(cost.downloaded, downloaded)
	cost.packs = max(cost.packs, w.packWrites.Load())
}

// resetCounts also writes out what earlier calls have left in memory.
func (w *forksWorld) resetCounts() {
	unix.Sync()
	w.packWrites.Store(0)
	for _, front := range w.fronts {
		front.ResetCounts()
	}
}

func timeOf(call func()) time.Duration {
	began := time.Now()
	call()
	return time.Since(began)
}
