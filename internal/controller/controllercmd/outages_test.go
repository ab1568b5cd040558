package controllercmd

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/test/await"
)

func TestEachSetOfNamespacesHasItsOwnValidLeaseName(t *testing.T) {
	many := strings.Repeat("a", 63)
	for i := range 50 {
		many += fmt.Sprint(",namespace-", i)
	}
	if problems := validation.IsDNS1123Subdomain(settings{namespace: many}.leaseName()); len(problems) > 0 {
		t.Error(problems)
	}
	if ab, ba, ac := (settings{namespace: "a,b"}).leaseName(), (settings{namespace: "b, a"}).leaseName(), (settings{namespace: "a,c"}).leaseName(); ab != ba || ab == ac {
		t.Errorf("the leases are %s, %s and %s", ab, ba, ac)
	}
	if a, b := (settings{namespace: "a"}).leaseName(), (settings{namespace: "b"}).leaseName(); a == b {
		t.Errorf("two releases wait for the lease %s", a)
	}
}

// Each of these has a controller of its own.
//
//soak:also workspaces
func TestControllers(t *testing.T) {
	t.Parallel() // it waits most of the time
	_, c := startAPI(t)
	agents, stopAgents := context.WithCancel(t.Context())
	go c.runFakeAgents(agents)
	for _, story := range []struct {
		name string
		test func(cluster)
	}{
		{"it is killed after each step", killedAfterEachStep}, // first: it counts all Secrets
		{"a restart between check and grant checks again", restartBetweenCheckAndGrant},
		{"plain mounts need no access to Secrets", noRightToReadSecrets},
		{"hanging requests for Secrets delay no revocation", secretRequestsHang},
		{"an object is recreated while the watch is down", recreatedDuringOutage},
		{"a Pod that changes before each write loses its mounts", podChangesBeforeEachWrite},
		{"revocation needs no claim lookup", claimLookupFails},
		{"a terminating Pod has time to save", terminatingPodSaves},
		{"a forbidden namespace stops no other", forbiddenNamespace},
		{"an object is not ready while a removed mount is held", notReadyWhileHeld},
		{"a claim is proven without a request", claimsNeedNoRequests},
	} {
		t.Run(story.name, func(t *testing.T) { story.test(c.on(t)) })
	}
	stopAgents() // package crowd plays its own
	t.Run("among many workspaces", func(t *testing.T) { amongManyWorkspaces(t, c) })
}

// A controller that serves all namespaces may not read Secrets.
func noRightToReadSecrets(c cluster) {
	p := c.pod("elsewhere", nil)
	o := c.mounts("elsewhere", v1alpha1.PodSelector{Name: p.Name}, homeAt("home", "home"), v1alpha1.Mount{Target: "thesis", Bridge: &v1alpha1.BridgeSource{UID: "b7"}},
		v1alpha1.Mount{Target: "keys", Secret: &v1alpha1.SecretSource{Name: "own"}})
	startController(c.T, c.server, slices.DeleteFunc(slices.Clone(rights), func(r rbacv1.PolicyRule) bool { return r.Resources[0] == "secrets" })...)
	c.waitForGrants(p, map[string]string{"home": "home", "keys": "own"})
	c.waitForCondition(o, "SecretRefused", "thesis: ")
}

// An object that was recreated while the watch was down is another one, though its generation is the same.
func recreatedDuringOutage(c cluster) {
	api := c.handler()
	var isAway, isExpired atomic.Bool
	listening, interrupt := context.WithCancel(c.Context())
	kill := c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch isWatch := r.URL.Query().Get("watch") != ""; {
		case !strings.HasSuffix(r.URL.Path, "/mountbindings"):
		case isAway.Load():
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		case isWatch && isExpired.CompareAndSwap(true, false):
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusGone)
			_, _ = w.Write([]byte(`{"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Expired", "code": 410}`))
			return
		case isWatch && listening.Err() == nil:
			ctx, cancel := context.WithCancel(r.Context())
			defer cancel()
			defer context.AfterFunc(listening, cancel)()
			r = r.WithContext(ctx)
		}
		api.ServeHTTP(w, r)
	}))
	defer kill()
	p := c.pod("again", nil)
	o := c.mounts("again", v1alpha1.PodSelector{Name: p.Name}, homeAt("old", "home"))
	c.waitForCondition(o, "Mounted", "")
	isAway.Store(true)
	interrupt()
	c.must(c.Delete(c.Context(), o))
	c.mounts(o.Name, o.Spec.Pods, homeAt("new", "home"))
	isExpired.Store(true)
	isAway.Store(false)
	c.waitForGrants(p, map[string]string{"home": "new"})
	if isExpired.Load() {
		c.Error("the controller has not listed the objects again")
	}
}

// Another writer changes its attachments at the same time.
func concurrentAttachmentWriters(c cluster) {
	p := c.pod("concurrent", nil)
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "concurrent"}, Spec: v1alpha1.MountBindingSpec{
		Pods: v1alpha1.PodSelector{Name: p.Name}, Attachments: []v1alpha1.Attachment{{UID: "0", Kind: "datasource", Delivery: "client"}},
	}}
	c.must(c.Create(c.Context(), o))
	api := c.api()
	for i := range 10 {
		c.waitForAttachments(p, map[bool]string{true: "0:", false: fmt.Sprintf("theirs-%d: %d:", i-1, i)}[i == 0])
		before := o.DeepCopy()
		o.Spec.Attachments[0].UID = fmt.Sprint(i + 1)
		c.must(c.Patch(c.Context(), o, client.MergeFrom(before)))
		c.must(datalayer.SetAttachments(c.Context(), api, nodemounts.PodRef{Namespace: namespace, Name: p.Name, UID: p.UID}, datalayer.Attachment{UID: fmt.Sprint("theirs-", i)}))
		await.SimulatedLatency(10 * time.Millisecond)
	}
}

// agent-sandbox may be installed after the controller has started, or never.
//
//soak:only mounts
func TestClaimsAreWatchedOnceTheirCRDsExist(t *testing.T) {
	t.Parallel() // it waits most of the time
	s, c := startAPIWith(t)
	go c.runFakeAgents(t.Context())
	startController(t, s, rights...)
	forged := c.pod("forged", hasClaim(metav1.OwnerReference{UID: "any"}))
	c.waitForCondition(c.mounts(forged.Name, v1alpha1.PodSelector{Name: forged.Name}, home("home")), "Mounted", "")
	o := c.mounts("ada", v1alpha1.PodSelector{SandboxClaim: "ada"}, home("ada"))
	c.waitForCondition(o, "NoPods", "no running Pod")
	_, err := envtest.InstallCRDs(s.Admin, envtest.CRDInstallOptions{Paths: []string{"testdata"}})
	c.must(err)
	claim := c.claim("ada", "warm")
	c.pod("warm", hasClaim(claim), c.sandbox("warm", claim))
	c.waitForCondition(o, "Mounted", "1 of 1")
}

// The proof that a claim owns a Pod comes from watches, so forged labels cause no request either.
func claimsNeedNoRequests(c cluster) {
	api := c.handler()
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/sandboxes/") || strings.Contains(r.URL.Path, "/sandboxclaims/watched") {
			c.Errorf("the controller requests %s", r.URL)
		}
		api.ServeHTTP(w, r)
	}))()
	claim := c.object("extensions.agents.x-k8s.io/v1beta1", "SandboxClaim", "watched", map[string]any{})
	forged := c.pod("forged", hasClaim(claim), metav1.OwnerReference{
		APIVersion: "agents.x-k8s.io/v1beta1", Kind: "Sandbox", Name: "none", UID: "none", Controller: new(true),
	})
	c.pod("watched", hasClaim(claim), c.sandbox("watched", claim))
	o := &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "watched", OwnerReferences: []metav1.OwnerReference{claim}},
		Spec:       v1alpha1.MountBindingSpec{Pods: v1alpha1.PodSelector{SandboxClaim: "watched"}, Mounts: []v1alpha1.Mount{home("home")}},
	}
	c.must(c.Create(c.Context(), o))
	c.waitForCondition(o, "NoPods", "no running Pod")
	c.patch(c.read(claim), `{"status": {"sandbox": {"name": "watched"}}}`) // no Pod changes
	c.waitForCondition(o, "Mounted", "1 of 1")
	c.waitForGrants(forged, map[string]string{})
}
