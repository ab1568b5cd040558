package controllercmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/ports"
)

// faultyAPI passes requests on, except for the lists and watches of one path while it is broken.
type faultyAPI struct {
	api    http.Handler
	suffix string // of the path
	// hangs makes the requests deliver nothing, as over a dead connection. Otherwise they fail.
	hangs bool

	mu      sync.Mutex // guards the fields below
	broken  bool
	watches []context.CancelFunc
	gets    []string // the paths of all other GET requests
}

func (f *faultyAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !strings.HasSuffix(r.URL.Path, f.suffix) {
		f.api.ServeHTTP(w, r)
		f.mu.Lock()
		defer f.mu.Unlock()
		if r.Method == http.MethodGet {
			f.gets = append(f.gets, r.URL.Path)
		}
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	f.mu.Lock()
	broken := f.broken
	f.watches = append(f.watches, cancel)
	f.mu.Unlock()
	if broken && !f.hangs {
		http.Error(w, "broken by the test", http.StatusInternalServerError)
		return
	}
	if f.hangs {
		defer func() {
			if ctx.Err() != nil { // by set, so the client must not see an end
				_ = recover() // ReverseProxy aborts with a panic
				<-r.Context().Done()
			}
		}()
	}
	if broken {
		cancel()
		return
	}
	f.api.ServeHTTP(w, r.WithContext(ctx))
}

// set breaks or repairs the path. Breaking it also stops the open watches.
func (f *faultyAPI) set(broken bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken, f.gets = broken, nil
	for _, cancel := range f.watches {
		cancel()
	}
	f.watches = nil
}

func (f *faultyAPI) hasServed(pathSuffix string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return strings.Contains(strings.Join(f.gets, "\n")+"\n", pathSuffix+"\n")
}

func TestAStaleCache(t *testing.T) {
	t.Parallel()
	_, c := startAPI(t)
	go c.runFakeAgents(t.Context())
	for _, story := range []struct {
		name string
		test func(cluster)
	}{
		{"one namespace holds up no other, and is reported", failingNamespace},
		{"one namespace holds up no other's workspaces", failingNamespaceOfWorkspaces},
		{"a list that the API server cannot encode is read one by one", unencodableList},
		{"a forced revocation is not undone", forcedRevocation},
		{"a watch that hangs is reported", hangingWatch},
		{"a revocation that the API server refuses is reported", refusedRevocation},
		{"a leader that is killed continues with its Lease", restartedLeaderKeepsItsLease},
	} {
		t.Run(story.name, func(t *testing.T) { story.test(c.on(t)) })
	}
}

func (c cluster) createNamespace(name string) {
	c.must(c.Create(c.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}))
}

// mountHomeIn creates a Pod and its MountBinding in a namespace.
func (c cluster) mountHomeIn(namespace, name string) (*corev1.Pod, *v1alpha1.MountBinding) {
	p := newPod(name, nil)
	p.Namespace = namespace
	o := &v1alpha1.MountBinding{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec:       v1alpha1.MountBindingSpec{Pods: v1alpha1.PodSelector{Name: name}, Mounts: []v1alpha1.Mount{home("home")}},
	}
	c.must(errors.Join(c.Create(c.Context(), p), c.Create(c.Context(), o)))
	return p, o
}

func failingNamespace(c cluster) {
	c.createNamespace("failing")
	served, metrics := settings{namespace: "failing," + namespace}, "127.0.0.1:"+ports.Reserve(c)
	mounted := map[string]string{"home": "home"}
	api := &faultyAPI{api: c.handler(), suffix: "/namespaces/failing/mountbindings"}
	kept, _ := c.mountHomeIn("failing", "kept")
	revoked, deleted := c.mountHomeIn("failing", "revoked")
	kill := c.runBehind(api, "--namespace="+served.namespace)
	c.waitForGrants(kept, mounted)
	c.waitForGrants(revoked, mounted)
	kill()

	c.must(c.Delete(c.Context(), deleted))
	api.set(true)
	defer c.runBehind(api, "--namespace="+served.namespace, "--leader-elect", "--release-namespace="+namespace, "--metrics-listen="+metrics)()
	p, o := c.mountHomeIn(namespace, "beside-failing")
	c.waitForGrants(p, mounted)
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{})
	c.waitForReport(served.leaseName(), "mountbindings failing")
	series, err := readMetric(metrics, "node_mounts_cache_stale_seconds")
	if err != nil || series[`{resource="mountbindings"}`] == 0 || series[`{resource="pods"}`] != 0 {
		c.Errorf("the metric is %v: %v", series, err)
	}
	c.waitForGrants(kept, mounted) // its binding is unknown, not deleted

	api.set(false)
	c.waitForGrants(revoked, map[string]string{})
	c.waitForGrants(kept, mounted)
	c.waitForReport(served.leaseName())
}

// unencodableList imitates Kubernetes 1.30 with a deeply nested object. `make test-oldest` has the real one.
func unencodableList(c cluster) {
	c.createNamespace("unencodable")
	handler := c.handler()
	api := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isList := strings.HasSuffix(r.URL.Path, "/mountbindings") && !r.URL.Query().Has("watch")
		if isList && !strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadataList") {
			http.Error(w, "exceeded max depth", http.StatusInternalServerError)
			return
		}
		handler.ServeHTTP(w, r)
	})
	p, o := c.mountHomeIn("unencodable", "listed")
	defer c.runBehind(api, "--namespace=unencodable")()
	c.waitForGrants(p, map[string]string{"home": "home"})
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{})
}

func failingNamespaceOfWorkspaces(c cluster) {
	api := &faultyAPI{api: c.handler(), suffix: "/namespaces/failing/workspaces", broken: true}
	served := "--namespace=failing," + namespace
	defer c.runBehind(api, served, "--workspaces")()
	defer c.runWith(api, "workspaces", served, "--root="+c.TempDir(), "--leader-elect", "--release-namespace="+namespace, "--lease=workspaces")()
	w := c.startBystander("beside-failing-workspaces").workspace
	c.must(c.rawPatch("Workspace", w.Name, "status", `{"status": {"savedAt": `+lowercaseTime+`}}`))
	c.waitForReport("workspaces", "workspaces failing", "workspaces default/"+w.Name)
}

// The controller cannot know yet that its watch hangs, and still has what an administrator has changed.
func forcedRevocation(c cluster) {
	for _, change := range []struct {
		resource string
		apply    func(*v1alpha1.MountBinding, *v1alpha1.MountPolicy)
	}{
		{"mountbindings", func(o *v1alpha1.MountBinding, _ *v1alpha1.MountPolicy) { c.must(c.Delete(c.Context(), o)) }},
		{"mountpolicies", func(_ *v1alpha1.MountBinding, p *v1alpha1.MountPolicy) {
			c.edit(p, func() { p.Spec.Allow = []v1alpha1.Rule{folders("other")} })
		}},
		{"namespaces", func(*v1alpha1.MountBinding, *v1alpha1.MountPolicy) {
			c.patch(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}, `{"metadata": {"labels": {"suspended": "true"}}}`)
		}},
	} {
		api := &faultyAPI{api: c.handler(), suffix: "/" + change.resource, hangs: true}
		name := "forced-" + change.resource
		policy, p := c.policy(name, folders("home")), c.pod(name, map[string]string{"team": name})
		c.patch(policy, `{"spec": {"namespaceSelector": {"matchExpressions": [{"key": "suspended", "operator": "DoesNotExist"}]}}}`)
		o := c.mountsWith(v1alpha1.Access{Policy: name}, name, v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(p.Labels)}, home("home"))
		c.mounts(name+"-witness", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": "other-" + name})}, home("witness"))
		kill := c.runBehind(api)
		c.Cleanup(kill)
		forceRevoke := func() {
			_, err := nodemounts.New(c.api(), names).Remove(c.Context(), nodemounts.PodRef{Namespace: namespace, Name: name, UID: p.UID}, "home")
			c.must(err)
		}
		c.waitForCondition(o, "Mounted", "")
		forceRevoke()
		c.waitForGrants(p, map[string]string{"home": "home"}) // as long as the binding allows it

		api.set(true)
		change.apply(o, policy)
		forceRevoke()
		waitForConfirmation := func() {
			c.eventually("the controller's request", func() error {
				c.must(c.checkGrants(p, map[string]string{}))
				if !api.hasServed("/mountbindings/" + name) {
					return errors.New("it has not read the binding")
				}
				return nil
			})
		}
		waitForConfirmation()

		// The tenant makes the mount undesired, and then desired again.
		c.patch(p, `{"metadata": {"labels": {"team": "other-%s"}}}`, name)
		c.waitForGrants(p, map[string]string{"witness": "witness"})
		api.set(true)
		c.patch(p, `{"metadata": {"labels": {"team": %q}}}`, name)
		c.waitForGrants(p, map[string]string{}) // which the reconcile writes after its decision
		waitForConfirmation()
		c.must(c.checkGrants(p, map[string]string{}))
		kill()
		c.must(client.IgnoreNotFound(c.Delete(c.Context(), o)))
	}
}

func hangingWatch(c cluster) {
	api := &faultyAPI{api: c.handler(), suffix: "/mountbindings", hangs: true}
	defer c.runWithEnv(api, []string{shortWatchesVariable + "=1"}, "--revocation-grace-period=0", "--leader-elect", "--release-namespace="+namespace)()
	lease := settings{namespace: namespace}.leaseName()
	p, o := c.mountHomeIn(namespace, "hanging")
	c.waitForGrants(p, map[string]string{"home": "home"})
	api.set(true)
	c.must(c.Delete(c.Context(), o))
	c.waitForReport(lease, "mountbindings "+namespace)

	// Now that the controller knows, it does not give the deleted binding's mounts to a new Pod of that name either.
	c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
	p = c.pod(p.Name, nil)
	c.eventually("the controller's request", func() error {
		c.must(c.checkGrants(p, map[string]string{}))
		if !api.hasServed("/mountbindings/" + o.Name) {
			return fmt.Errorf("it has not read %s", o.Name)
		}
		return nil
	})
}

// There is no admission policy here, which would keep a tenant from making the Pod invalid.
func refusedRevocation(c cluster) {
	const metric = "node_mounts_revocation_failing_seconds"
	address := "127.0.0.1:" + ports.Reserve(c)
	defer c.runBehind(c.handler(), "--metrics-listen="+address)()
	waitForMetric := func(failing bool) {
		c.eventually(metric, func() error {
			series, err := readMetric(address, metric)
			if err == nil && (series[""] > 0) != failing {
				return fmt.Errorf("it is %v", series)
			}
			return err
		})
	}
	p, o := c.mountHomeIn(namespace, "invalid")
	c.waitForCondition(o, "Mounted", "")
	c.must(c.Status().Patch(c.Context(), p, client.RawPatch(types.MergePatchType, []byte(`{"metadata": {"generateName": "NOT_VALID"}}`))))
	c.must(c.Delete(c.Context(), o))
	waitForMetric(true)
	c.eventually("the Event", func() error {
		var events corev1.EventList
		c.must(c.List(c.Context(), &events, client.MatchingFields{"reason": "NodeMountRevocationFailed"}))
		if len(events.Items) == 0 || !strings.Contains(events.Items[0].Message, "NOT_VALID") {
			return fmt.Errorf("the Events are %v", events.Items)
		}
		return nil
	})
	c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
	waitForMetric(false)
}
