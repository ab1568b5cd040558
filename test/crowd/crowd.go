// Package crowd runs the workspace controller among any number of simulated workspaces, and measures the calls of one
// user. The API server and that user's objects are real. The other workspaces are clones of a real one, which a proxy
// adds to the API server's responses. The store is a bucket in memory, and the package plays the node agent.
package crowd

import (
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	// PerUser is how many simulated workspaces each simulated user owns.
	PerUser = 10
	// WithinLimit is how many workspaces fit into limits.stored for a user of [Crowd.Limited].
	WithinLimit = 2

	workspaceSize = 1 << 30
)

// Config describes a crowd.
type Config struct {
	// Admin is the administrator of an API server with our CRDs.
	Admin *rest.Config
	// Namespace is created. It also names the crowd's Node and MountPolicies.
	Namespace string
	// Workspaces and Retained are the numbers of simulated idle workspaces, and of deleted ones with a RetainedData.
	Workspaces, Retained int
	// Latency is added to each of the controller's requests to the store, and to each further 1,000 entries of a listing.
	Latency time.Duration
	// Run starts node-mounts-controller with these arguments, and with api as its API server.
	Run func(api http.Handler, args ...string) (kill func())
}

// Crowd is a namespace with its own store and workspace controller.
type Crowd struct {
	Config
	// API reads and writes only real objects.
	API client.Client
	// Padded is the API server as the controller sees it.
	Padded http.Handler
	Store  *Store

	t      testing.TB
	socket string
	kill   func() // nil while the controller is stopped
	serial int    // of the last name that newName has returned
}

// New creates a crowd. Its controller has finished its start, and runs until the test ends.
func New(t testing.TB, config Config) *Crowd {
	t.Helper()
	c := &Crowd{Config: config, t: t, socket: filepath.Join(t.TempDir(), "store.sock")}
	c.createObjects()
	c.serveStore()
	api := c.newPaddedAPI()
	c.Padded = api
	t.Cleanup(c.Stop)

	c.Start()
	workspaces, retained := c.createOriginals()
	c.Stop()
	api.clones.Store("workspaces", workspaces)
	api.clones.Store("retaineddata", retained)
	c.Store.add(workspaces, retained)
	c.Start()
	c.awaitStartup()
	return c
}

func (c *Crowd) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *Crowd) newName(prefix string) string {
	c.serial++
	return fmt.Sprint(prefix, "-", c.serial)
}

// Ordinary returns a service's user with the default limits.
func (c *Crowd) Ordinary(user string) v1alpha1.Access {
	return v1alpha1.Access{Policy: c.Namespace, User: user}
}

// Limited returns a service's user who may store WithinLimit workspaces.
func (c *Crowd) Limited(user string) v1alpha1.Access {
	return v1alpha1.Access{Policy: c.Namespace + "-limited", User: user}
}

func (c *Crowd) createObjects() {
	scheme := runtime.NewScheme()
	c.must(corev1.AddToScheme(scheme))
	c.must(v1alpha1.AddToScheme(scheme))
	var err error
	c.API, err = client.New(c.Admin, client.Options{Scheme: scheme})
	c.must(err)

	ordinary := policy.Default()
	ordinary.Spec.Allow = []v1alpha1.Rule{{Empty: &v1alpha1.EmptySource{}}}
	limited := ordinary.DeepCopy()
	ordinary.Name, limited.Name = c.Ordinary("").Policy, c.Limited("").Policy
	limited.Spec.Limits = &v1alpha1.Totals{Stored: resource.NewQuantity(WithinLimit*(grant.StoreFactor+grant.DefaultHistoryFactor)*workspaceSize, resource.BinarySI)}
	named := metav1.ObjectMeta{Name: c.Namespace}
	ready := corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}
	for _, o := range []client.Object{ordinary, limited, &corev1.Namespace{ObjectMeta: named}, &corev1.Node{ObjectMeta: named, Status: ready}} {
		c.must(c.API.Create(c.t.Context(), o))
	}
}

func (c *Crowd) serveStore() {
	c.Store = newStore(c.Namespace, c.Latency)
	listener, err := proxy.Listen(c.socket)
	c.must(err)
	server := &proxy.Server{Storage: c.Store, Observe: func(proxy.Call) {}, Log: slog.New(slog.DiscardHandler)}
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(c.t.Context(), listener) })
	c.t.Cleanup(serving.Wait)
}

// Start starts the stopped controller, and does not wait for it.
func (c *Crowd) Start() {
	c.Store.forgetReads()
	c.kill = c.Run(c.Padded, "workspaces", "--namespace="+c.Namespace, "--store-socket="+c.socket, "--log-level=warn")
}

// Stop kills the controller.
func (c *Crowd) Stop() {
	if c.kill != nil {
		c.kill()
		c.kill = nil
	}
}

// awaitStartup waits until the controller has read each retained directory, and has counted what the namespace stores.
// It does both once in the background, and admits no user's workspace before that count.
func (c *Crowd) awaitStartup() {
	c.Create(c.newName("counted"), c.Limited(c.newName("user")))
	await.Until(c.t, "a read of each retained directory", func() bool { return c.Store.retainedReads() == c.Retained })
}
