package controllercmd

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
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
func TestControllers(t *testing.T) {
	t.Parallel() // it waits most of the time
	_, c := startAPI(t)
	go c.runFakeAgents(t.Context())
	for _, story := range []struct {
		name string
		test func(cluster)
	}{
		{"it is killed after each step", killedAfterEachStep}, // first: it counts all Secrets
		{"a restart between check and grant checks again", restartBetweenCheckAndGrant},
		{"plain mounts need no access to Secrets", noRightToReadSecrets},
		{"hanging requests for Secrets delay no revocation", secretRequestsHang},
		{"an object is recreated while the watch is down", recreatedDuringOutage},
		{"a claim names its sandbox during a lookup", claimStatusChangesDuringLookup},
		{"a Pod that changes before each write loses its mounts", podChangesBeforeEachWrite},
		{"revocation needs no claim lookup", claimLookupFails},
		{"a terminating Pod has time to save", terminatingPodSaves},
		{"a forbidden namespace stops no other", forbiddenNamespace},
		{"an object is not ready while a removed mount is held", notReadyWhileHeld},
		{"forged claim labels delay no other Pod", forgedClaims},
	} {
		t.Run(story.name, func(t *testing.T) { story.test(c.on(t)) })
	}
}

// A controller that serves all namespaces may not read Secrets.
func noRightToReadSecrets(c cluster) {
	p := c.pod("elsewhere", nil)
	o := c.mounts("elsewhere", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Source: "home", Target: "home"}, v1alpha1.Mount{Kind: "local-bridge", Source: "b7", Target: "thesis"},
		v1alpha1.Mount{Kind: "secret", Source: "own", Target: "keys"})
	startController(c.T, c.server, slices.DeleteFunc(slices.Clone(rights), func(r rbacv1.PolicyRule) bool { return r.Resources[0] == "secrets" })...)
	c.waitForGrants(p, map[string]string{"home": "home", "keys": "own"})
	c.waitForCondition(o, "NODE_MOUNT_GATEWAY_SECRET_REFUSED", "thesis: ")
}

// An object that was recreated while the watch was down is another one, though its generation is the same.
func recreatedDuringOutage(c cluster) {
	api := c.handler()
	var isAway, isExpired atomic.Bool
	listening, interrupt := context.WithCancel(c.Context())
	kill := c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch isWatch := r.URL.Query().Get("watch") != ""; {
		case !strings.HasSuffix(r.URL.Path, "/podmounts"):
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
	o := c.mounts("again", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Source: "old", Target: "home"})
	c.waitForCondition(o, "Mounted", "")
	isAway.Store(true)
	interrupt()
	c.must(c.Delete(c.Context(), o))
	c.mounts(o.Name, o.Spec.Pods, v1alpha1.Mount{Source: "new", Target: "home"})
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
	o := &v1alpha1.PodMounts{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "concurrent"}, Spec: v1alpha1.PodMountsSpec{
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
		<-time.After(10 * time.Millisecond)
	}
}

// A user who may create Pods can cause many lookups, and each may be slow.
func forgedClaims(c cluster) {
	api := c.handler()
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/sandboxes/") {
			<-time.After(time.Second)
		}
		api.ServeHTTP(w, r)
	}))()
	p := c.pod("waiting", nil)
	c.waitForGrants(p, map[string]string{})
	c.waitForCondition(c.mounts("first", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Source: "first", Target: "first"}), "Mounted", "")
	yes := true
	for i := range 40 {
		c.pod(fmt.Sprint("forged-", i), map[string]string{"agents.x-k8s.io/claim-uid": "any"}, metav1.OwnerReference{
			APIVersion: "agents.x-k8s.io/v1beta1", Kind: "Sandbox", Name: "none", UID: "none", Controller: &yes,
		})
	}
	c.mounts("claimed", v1alpha1.PodSelector{SandboxClaim: "ada"}, v1alpha1.Mount{Source: "home", Target: "home"})
	c.mounts("second", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Source: "second", Target: "second"})
	c.waitForGrants(p, map[string]string{"first": "first", "second": "second"})
}

// Claims are not watched, and one may name its sandbox between two reads.
func claimStatusChangesDuringLookup(c cluster) {
	api, claim := c.handler(), c.object("extensions.agents.x-k8s.io/v1beta1", "SandboxClaim", "late", map[string]any{})
	p := c.pod("late", hasClaim(claim), c.sandbox("late", claim))
	o := c.mounts("late", v1alpha1.PodSelector{SandboxClaim: "late"}, v1alpha1.Mount{Source: "home", Target: "home"})
	updated := c.read(claim)
	updated.Object["status"] = map[string]any{"sandbox": map[string]any{"name": p.Name}}
	var looking sync.Mutex
	var looked time.Time
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "/sandboxclaims/late") {
			api.ServeHTTP(w, r)
			return
		}
		looking.Lock()
		defer looking.Unlock()
		api.ServeHTTP(w, r)
		if !looked.IsZero() && time.Since(looked) > 500*time.Millisecond && updated != nil { // the controller begins to look again
			if err := c.Update(c.Context(), updated); err != nil {
				c.Error(err)
			}
			updated = nil
		}
		looked = time.Now()
	}))()
	c.waitForGrants(p, map[string]string{"home": "home"})
	c.waitForCondition(o, "Mounted", "")
}
