package controllercmd

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/await"
)

const tenYears = 10 * 365 * 24 * 3600

func (c cluster) patch(o client.Object, format string, args ...any) {
	c.Helper()
	c.must(c.Patch(c.Context(), o, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, format, args...))))
}

// terminate deletes a Pod that then stays in Terminating.
func (c cluster) terminate(p *corev1.Pod) {
	c.Helper()
	c.patch(p, `{"metadata": {"finalizers": ["example.org/never"]}}`)
	c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(tenYears)))
}

func home(target string) v1alpha1.Mount { return homeAt(target, target) }

func homeAt(path, target string) v1alpha1.Mount {
	return v1alpha1.Mount{Target: target, Home: &v1alpha1.HomeSource{Path: path}}
}

// `kubectl delete -f` deletes a Pod and its object together. The revocation's grace period is counted from
// the deletion as the API server records it, however long the Pod's own grace period is.
func terminatingPodSaves(c cluster) {
	api := c.handler()
	kill := c.runBehind(api, "--revocation-grace-period=1h")
	defer func() { kill() }()
	var pods []*corev1.Pod
	for name, seconds := range map[string]int64{"ten-years": tenYears, "overflowing": 1 << 34} {
		p := newPod(name, nil)
		p.Spec.NodeName = "node" // else it is deleted without a grace period
		c.must(c.Create(c.Context(), p))
		o := c.mounts(name, v1alpha1.PodSelector{Name: name}, home("home"))
		c.waitForCondition(o, "Mounted", "")
		c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(seconds)))
		c.waitForCondition(o, "NoPods", "")
		c.must(c.Delete(c.Context(), o))
		if seconds == tenYears {
			// A terminating Pod gets no new grant that could serve as a barrier.
			await.Throughout(c, time.Second, "the Pod keeps its grant", func() error {
				return c.checkGrants(p, map[string]string{"home": "home"})
			})
		}
		pods = append(pods, p)
	}
	kill()
	kill = c.runBehind(api, "--revocation-grace-period=1s")
	for _, p := range pods {
		c.waitForGrants(p, map[string]string{})
	}
}

func tenantsCannotBlockRevocation(c cluster) {
	c.Parallel()
	owner := func(name string) func(cluster, *corev1.Pod) {
		return func(c cluster, p *corev1.Pod) {
			c.patch(p, `{"metadata": {"labels": {"agents.x-k8s.io/claim-uid": "x"}, "ownerReferences": [
				{"apiVersion": "agents.x-k8s.io/v1beta1", "kind": "Sandbox", "name": %q, "uid": "x", "controller": true}]}}`, name)
		}
	}
	attacks := map[string]func(cluster, *corev1.Pod){
		"owner-with-slash": owner("a/b"),
		"owner-dot-dot":    owner(".."),
		"owner-huge":       owner(strings.Repeat("a", 1<<16)),
		"owners-owner": func(c cluster, p *corev1.Pod) {
			sandbox := c.sandbox(p.Name, metav1.OwnerReference{APIVersion: "a/v1", Kind: "SandboxClaim", Name: "a%b", UID: "x", Controller: ptr.To(true)})
			c.patch(p, `{"metadata": {"labels": {"agents.x-k8s.io/claim-uid": "x"}}}`)
			p.OwnerReferences = []metav1.OwnerReference{sandbox}
			c.must(c.Update(c.Context(), p))
		},
		"terminating": cluster.terminate,
		"phase": func(c cluster, p *corev1.Pod) {
			c.must(c.Status().Patch(c.Context(), p, client.RawPatch(types.MergePatchType, []byte(`{"status": {"phase": "Failed"}}`))))
		},
		"annotations-full": func(c cluster, p *corev1.Pod) {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
			room := grant.MaxAnnotationBytes - len("full")
			for key, value := range p.Annotations {
				room -= len(key) + len(value)
			}
			c.patch(p, `{"metadata": {"annotations": {"full": %q}}}`, strings.Repeat("x", room))
		},
		// The API server applies a patch to the Pod as JSON, which it must be able to read back.
		"managed-fields-time": func(c cluster, p *corev1.Pod) {
			c.patch(p, "%s", managedFields("v1", year10000, `{"f:metadata": {"f:labels": {"f:a": {}}}}`))
		},
		"status-time": func(c cluster, p *corev1.Pod) {
			c.must(c.Status().Patch(c.Context(), p, client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"status": {"startTime": %q}}`, year10000))))
		},
		"managed-fields-depth": func(c cluster, p *corev1.Pod) {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
			p.ManagedFields[0].FieldsV1 = metav1.NewFieldsV1(nested("f:a", deepest-1)) // sent as Protobuf
			c.must(c.Update(c.Context(), p))
		},
		"attachments-garbage": func(c cluster, p *corev1.Pod) {
			c.patch(p, `{"metadata": {"annotations": {%q: "[{\"by\": 1}, 2"}}}`, datalayer.AttachmentsAnnotation)
		},
	}
	for name, attack := range attacks {
		p := c.pod(name, nil)
		o := c.mounts(name, v1alpha1.PodSelector{Name: name}, home("kept"), home("removed"))
		c.waitForCondition(o, "Mounted", "")
		attack(c, p)
		c.patch(o, `{"spec": {"mounts": [{"home": {"path": "kept"}, "target": "kept"}]}}`)
		c.waitForGrants(p, map[string]string{"kept": "kept"})
		c.must(c.Delete(c.Context(), o))
		c.waitForGrants(p, map[string]string{})
	}

	// These Pods still exist, and do not affect the status of another Pod's object.
	claim := c.claim("bystander", "bystander")
	c.pod("bystander", hasClaim(claim), c.sandbox("bystander", claim))
	c.waitForCondition(c.mounts("bystander", v1alpha1.PodSelector{SandboxClaim: "bystander"}, home("home")), "Mounted", "1 of 1")
}

// Without the gateway label a Pod leaves the controller's cache, but the agent still serves its grants.
func labelsRemoved(c cluster) {
	c.Parallel()
	for name, label := range map[string]string{"deselected": "team", "unlabelled": names.Label} {
		p := c.pod(name, map[string]string{"team": name})
		c.mounts(name, v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(map[string]string{"team": name})}, home("home"))
		c.waitForGrants(p, map[string]string{"home": "home"})
		c.terminate(p)
		c.patch(p, `{"metadata": {"labels": {%q: null}}}`, label)
		c.waitForGrants(p, map[string]string{})
	}
}

// The tenant's write lands just before each of the controller's.
func podChangesBeforeEachWrite(c cluster) {
	api, p := c.handler(), c.pod("restless", nil)
	var writes atomic.Int64
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPatch && strings.HasSuffix(r.URL.Path, "/restless") && writes.Load() > 0 {
			_ = c.Patch(r.Context(), p.DeepCopy(), client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"labels": {"n": "%d"}}}`, writes.Add(1))))
		}
		api.ServeHTTP(w, r)
	}))()
	o := c.mounts("restless", v1alpha1.PodSelector{Name: p.Name}, home("kept"), home("removed"))
	c.waitForCondition(o, "Mounted", "")
	writes.Store(1)
	c.patch(o, `{"spec": {"mounts": [{"home": {"path": "kept"}, "target": "kept"}, {"home": {"path": "added"}, "target": "added"}]}}`)
	c.waitForGrants(p, map[string]string{"kept": "kept"})
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{})
}

// A restarted controller cannot find out which claim has the Pod: it keeps what is granted, and still revokes.
func claimLookupFails(c cluster) {
	api, claim := c.handler(), c.claim("unknown", "unknown")
	p := c.pod("unknown", hasClaim(claim), c.sandbox("unknown", claim))
	pods := v1alpha1.PodSelector{SandboxClaim: "unknown"}
	edited, deleted, moved := c.mounts("edited", pods, home("kept"), home("removed")), c.mounts("deleted", pods, home("deleted")), c.mounts("moved", pods, home("moved"))
	kill := c.runBehind(api)
	c.waitForGrants(p, map[string]string{"kept": "kept", "removed": "removed", "deleted": "deleted", "moved": "moved"})
	kill()
	c.patch(edited, `{"spec": {"mounts": [{"home": {"path": "kept"}, "target": "kept"}, {"home": {"path": "added"}, "target": "added"}]}}`)
	c.patch(moved, `{"spec": {"pods": {"sandboxClaim": "another"}}}`)
	c.must(c.Delete(c.Context(), deleted))
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/sandboxes") {
			<-r.Context().Done()
			return
		}
		api.ServeHTTP(w, r)
	}))()
	c.waitForGrants(p, map[string]string{"kept": "kept"})
	c.waitForCondition(edited, "InProgress", "added: waiting for proof that the SandboxClaim unknown owns the Pod")
}

// report writes the status that the agent of a Pod would, for its current grants.
func (c cluster) report(p *corev1.Pod, failed map[string]grant.Code) {
	c.Helper()
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	set := grant.Decode(p.Annotations[names.Mounts])
	status := grant.Status{Hash: set.Hash, State: grant.StateDegraded, Mounted: set.Targets(), Failed: failed}
	c.patch(p, `{"metadata": {"annotations": {%q: %q}}}`, names.Ready, status.Encode())
}

func notReadyWhileHeld(c cluster) {
	const edit = `{"spec": {"mounts": [{"home": {"path": "kept"}, "target": "kept"}]}}`
	api := c.handler()
	kill := c.runBehind(api)
	defer func() { kill() }()
	objects, pods := map[string]*v1alpha1.MountBinding{}, map[string]*corev1.Pod{}
	for _, name := range []string{"held-edited", "held-terminating", "held-moved"} {
		pods[name], objects[name] = c.pod(name, nil), c.mounts(name, v1alpha1.PodSelector{Name: name}, home("kept"), home("removed"))
	}
	c.pod("held-next", nil)
	beside := c.mounts("held-beside", v1alpha1.PodSelector{Name: "held-edited"}, home("beside"))
	c.waitForCondition(beside, "Mounted", "")
	for name, o := range objects {
		c.waitForCondition(o, "Mounted", "")
		c.patch(pods[name], `{"metadata": {"annotations": {"away": "yes"}}}`)
	}
	c.terminate(pods["held-terminating"])
	c.patch(objects["held-edited"], edit)
	c.patch(objects["held-terminating"], edit)
	c.patch(objects["held-moved"], `{"spec": {"pods": {"name": "held-next"}}}`)
	c.waitForGrants(pods["held-edited"], map[string]string{"kept": "kept", "beside": "beside"})
	c.waitForGrants(pods["held-terminating"], map[string]string{"kept": "kept"})
	c.waitForGrants(pods["held-moved"], map[string]string{})
	for _, o := range objects {
		c.waitForCondition(o, "Unmounting", "removed: waiting for the unmount")
	}

	kill()
	for _, p := range pods {
		c.report(p, map[string]grant.Code{"removed": grant.CodeHeld})
	}
	kill = c.runBehind(api)
	for name, o := range objects {
		c.waitForCondition(o, "Held", name+": removed: ")
	}
	c.waitForCondition(beside, "Mounted", "")
	for _, p := range pods {
		c.report(p, nil)
	}
	c.waitForCondition(objects["held-edited"], "Mounted", "1 of 1")
	c.waitForCondition(objects["held-moved"], "Mounted", "1 of 1")
	c.waitForCondition(objects["held-terminating"], "NoPods", "")
}

// The API server refuses a condition whose reason is not a word.
func invalidCodeInStatus(c cluster) {
	p := c.pod("invalid-code", nil)
	o := c.mounts("invalid-code", v1alpha1.PodSelector{Name: p.Name}, home("home"))
	c.waitForCondition(o, "Mounted", "")
	c.report(p, map[string]grant.Code{"home": "not a code!"})
	c.waitForCondition(o, "MountFailed", "home: ")
}

func templates(c cluster) {
	for _, source := range []string{"home/users/{username}", "home/$USER", "home/$(user"} {
		for _, spec := range []v1alpha1.MountBindingSpec{
			{Mounts: []v1alpha1.Mount{homeAt(source, "home")}},
			{Attachments: []v1alpha1.Attachment{{UID: "a", Kind: "files", Delivery: "mount", Source: source, Target: "home"}}},
		} {
			spec.Pods.Name = "template"
			err := c.Create(c.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, GenerateName: "template-"}, Spec: spec})
			if err == nil || !strings.Contains(err.Error(), "$(metadata.labels['KEY'])") {
				c.Errorf("%s: %v", source, err)
			}
		}
	}
	// A source that is not mounted is not a path.
	c.must(c.Create(c.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "query"}, Spec: v1alpha1.MountBindingSpec{
		Pods: v1alpha1.PodSelector{Name: "template"}, Attachments: []v1alpha1.Attachment{{UID: "a", Kind: "datasource", Delivery: "client", Source: "{a}"}},
	}}))
}

func originNamesTheObject(c cluster) {
	claim := c.claim("origin", "origin")
	p := c.pod("origin", hasClaim(claim), c.sandbox("origin", claim))
	o := c.mounts("origin-"+strings.Repeat("x", 93), v1alpha1.PodSelector{SandboxClaim: "origin"}, home("home"))
	c.waitForCondition(o, "Mounted", "")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	if uid := grant.Decode(p.Annotations[names.Mounts]).Mounts[0].UID; uid != "mountbindings/"+o.Name {
		c.Errorf("the grant's uid is %q", uid)
	}
}

func renewedWhileTerminating(c issuing) {
	c.run()
	c.lifetime.Store(int64(3 * time.Second))
	defer c.lifetime.Store(int64(time.Hour))
	p := c.pod("terminating", nil)
	c.mounts("terminating", v1alpha1.PodSelector{Name: p.Name}, bucket("taxi", "reader"))
	c.session(p, "taxi", isThere)
	c.terminate(p)
	for range 2 { // one renewal may have been in flight
		last := c.session(p, "taxi", isThere).ResourceVersion
		c.session(p, "taxi", func(s *corev1.Secret) error {
			if s.ResourceVersion == last {
				return errors.New("it was not renewed")
			}
			return nil
		})
	}
	c.must(c.Delete(c.Context(), &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "terminating"}}))
}

func refusalsAreAudited(c issuing) {
	c.run()
	p := c.pod("audited", nil)
	o := c.mounts("audited", v1alpha1.PodSelector{Name: p.Name}, bucket("role", "admin"))
	c.edit(o, func() { // the API server refuses a mount with such a source
		o.Spec.Attachments = []v1alpha1.Attachment{{UID: "a", Kind: "cloud-storage", Delivery: "mount", Source: "s3://ada:" + canary + "@a", Target: "url"}}
	})
	c.waitForCondition(o, "SecretRefused", "url: ")
	if strings.Contains(fmt.Sprint(o.Status), canary) {
		c.Errorf("the status has a password: %v", o.Status)
	}
	// More reconciles of the Pod, and a last line that shows that they are over.
	c.waitForCondition(c.mounts("audited-more", v1alpha1.PodSelector{Name: p.Name}, home("home")), "Mounted", "")
	c.mounts("audited-last", v1alpha1.PodSelector{Name: p.Name}, bucket("last", "admin"))
	c.eventually("the audit trail", func() error {
		var lines []string
		for line := range strings.Lines(c.log.String()) {
			if strings.Contains(line, "refuse") && strings.Contains(line, "pod_uid") && strings.Contains(line, string(p.UID)) {
				lines = append(lines, line)
			}
		}
		if len(lines) != 3 || !strings.Contains(lines[2], "audited-last") || !strings.Contains(lines[0], "datasets/role") || !strings.Contains(lines[0], o.Origin()) {
			return fmt.Errorf("it is %q", lines)
		}
		return nil
	})
}

func severalNamespaces(c issuing) {
	for _, name := range []string{"second", "unserved"} {
		c.must(c.Create(c.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}))
	}
	c.run("--namespace=second, " + namespace)
	pods := map[string]*corev1.Pod{}
	for _, name := range []string{"unserved", namespace, "second"} {
		p := newPod("listed", nil)
		p.Namespace, pods[name] = name, p
		c.must(c.Create(c.Context(), p))
		c.must(c.Create(c.Context(), &v1alpha1.MountBinding{
			ObjectMeta: metav1.ObjectMeta{Namespace: name, Name: "listed"},
			Spec:       v1alpha1.MountBindingSpec{Pods: v1alpha1.PodSelector{Name: p.Name}, Mounts: []v1alpha1.Mount{bucket(name, "reader")}},
		}))
	}
	for _, name := range []string{namespace, "second"} {
		c.session(pods[name], name, isThere)
		c.waitForGrants(pods[name], map[string]string{name: "datasets/" + name})
	}
	c.waitForGrants(pods["unserved"], map[string]string{})
}

// A listed namespace was deleted with its Role, and the controller restarts.
func forbiddenNamespace(c cluster) {
	api := c.handler()
	defer c.runBehind(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/namespaces/deleted/") {
			http.Error(w, "no Role", http.StatusForbidden)
			return
		}
		api.ServeHTTP(w, r)
	}), "--namespace=deleted,"+namespace)()
	p := c.pod("beside-deleted", nil)
	c.waitForCondition(c.mounts(p.Name, v1alpha1.PodSelector{Name: p.Name}, home("home")), "Mounted", "")
}
