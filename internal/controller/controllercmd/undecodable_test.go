package controllercmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/cachereport"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/ports"
)

// raw returns a request for one of our kinds, whose body and response are not decoded.
func (c cluster) raw(method, kind string) *rest.Request {
	irregular := map[string]string{"MountPolicy": "mountpolicies", "RetainedData": "retaineddata"}
	resource := cmp.Or(irregular[kind], strings.ToLower(kind)+"s")
	isNamespaced := kind != "MountPolicy" && kind != "MountRestriction"
	return c.rest.Verb(method).AbsPath("/apis", v1alpha1.GroupVersion.String()).NamespaceIfScoped(namespace, isNamespaced).Resource(resource).
		SetHeader("Content-Type", "application/json")
}

func (c cluster) rawCreate(kind, object string) error {
	return c.raw(http.MethodPost, kind).Body([]byte(object)).Do(c.Context()).Error()
}

func (c cluster) rawDelete(kind, name string) error {
	return c.raw(http.MethodDelete, kind).Name(name).Do(c.Context()).Error()
}

// rawPatch applies a merge patch to an object, or to its subresource unless that is "".
func (c cluster) rawPatch(kind, name, subresource, patch string) error {
	return c.raw(http.MethodPatch, kind).Name(name).Suffix(subresource).SetHeader("Content-Type", string(types.MergePatchType)).Body([]byte(patch)).Do(c.Context()).Error()
}

// bothControllers are the controller and the workspace controller, as processes that a test can restart.
type bothControllers struct {
	root    string   // of the snapshots and workspaces
	metrics []string // the address of each
	kill    []func()
}

func (c cluster) startControllers() *bothControllers {
	both := &bothControllers{root: c.TempDir(), metrics: []string{"127.0.0.1:" + ports.Reserve(c), "127.0.0.1:" + ports.Reserve(c)}}
	both.start(c)
	c.Cleanup(both.killAll)
	return both
}

func (b *bothControllers) start(c cluster) {
	kinds := "--kinds=" + strings.Join(append(defaultKinds(), string(grant.KindVolume)), ",") // so that Events and claims are watched too
	b.kill = []func(){
		c.runBehind(c.handler(), "--workspaces", "--metrics-listen="+b.metrics[0], kinds, "--holder-image=holder", "--holder-owner=holders"),
		c.runWith(c.handler(), "workspaces", "--metrics-listen="+b.metrics[1], "--root="+b.root, "--exports-service=a/b", "--exports-listen=127.0.0.1:0"),
	}
}

func (b *bothControllers) killAll() {
	for _, kill := range b.kill {
		kill()
	}
	b.kill = nil
}

// stop also checks that no reconciler has panicked, which its controller survives.
func (b *bothControllers) stop(c cluster) {
	c.Helper()
	b.expectZero(c, "controller_runtime_reconcile_panics_total")
	b.killAll()
}

func (b *bothControllers) expectNoStaleWatch(c cluster) {
	c.Helper()
	b.expectZero(c, "controller_runtime_reconcile_panics_total")
	b.expectZero(c, "node_mounts_cache_stale_seconds")
}

// expectZero waits until both controllers have a metric, and all of its series are zero.
func (b *bothControllers) expectZero(c cluster, metric string) {
	c.Helper()
	for _, address := range b.metrics {
		c.eventually(metric, func() error {
			series, err := readMetric(address, metric)
			for labels, value := range series {
				if value != 0 {
					err = errors.Join(err, fmt.Errorf("%s is %v", labels, value))
				}
			}
			return err
		})
	}
}

// series returns the records of a directory in the tests' namespace.
func (b *bothControllers) series(id string) records.Series {
	return records.Series{Storage: storage.Local(b.root), Dir: storedir.Dir(namespace, id)}
}

// bystander is Ada, who has a home folder and a workspace in her Pod.
type bystander struct {
	cluster
	pod       *corev1.Pod
	binding   *v1alpha1.MountBinding
	workspace *v1alpha1.Workspace
}

func (c cluster) startBystander(name string) bystander {
	c.Helper()
	ada := v1alpha1.Access{User: "ada"}
	b := bystander{cluster: c, pod: c.pod(name, nil)}
	b.workspace = &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.WorkspaceSpec{Access: ada}}
	c.must(c.Create(c.Context(), b.workspace))
	b.binding = c.mountsWith(ada, name, v1alpha1.PodSelector{Name: name}, home("home"), v1alpha1.Mount{Target: "work", Workspace: &v1alpha1.WorkspaceSource{Name: name}})
	c.waitForGrants(b.pod, map[string]string{"home": "home", "work": ""})
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(b.workspace), b.workspace))
	return b
}

// saveAndRevoke plays the agent, which opens the workspace and responds to a request for a save.
func (b bystander) saveAndRevoke(controllers *bothControllers) {
	b.Helper()
	b.must(b.Create(b.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: b.pod.Name}}))
	head, err := controllers.series(b.workspace.Status.StoreID).Update(b.Context(), func(r *records.Record) error {
		r.Open(records.Writer{ID: copyID, Node: b.pod.Name, Pod: b.pod.Name, PodUID: string(b.pod.UID)}, "")
		return nil
	})
	b.must(err)
	b.patch(b.workspace, `{"spec": {"saveRequest": 1}}`)
	b.eventually("the request for a save", func() error {
		b.must(b.Get(b.Context(), client.ObjectKeyFromObject(b.pod), b.pod))
		if grant.DecodeSaveRequests(b.pod.Annotations[names.SaveRequests])[copyID].Number != 1 {
			return errors.New("there is none")
		}
		return nil
	})
	result := grant.SaveResult{Number: 1, UID: string(b.workspace.UID)}
	report := grant.WorkspaceReport{Workspace: b.workspace.Ref(), Record: head.Number, Requested: result}
	b.annotate(b.pod, names.WorkspaceReports, grant.WorkspaceReports{copyID: report}.Encode())
	b.eventually("the save", func() error {
		b.must(b.Get(b.Context(), client.ObjectKeyFromObject(b.workspace), b.workspace))
		if s := b.workspace.Status; s.SaveRequest != 1 || s.SaveRequestError != "" {
			return fmt.Errorf("the status is %+v", s)
		}
		return nil
	})
	b.must(b.Delete(b.Context(), b.binding))
	b.waitForGrants(b.pod, map[string]string{})
}

const (
	// lowercaseTime is valid for the API server and in RFC 3339, but not for Go.
	lowercaseTime = `"2026-01-01t00:00:00z"`
	// year10000 is valid, but the API server converts it to UTC, and then writes a year that it cannot read itself.
	year10000 = "9999-12-31T23:59:59-01:00"
	// deepest is how deep Go lets JSON be nested. Such an object is too deep inside a list.
	deepest = 10_000
	// badConditions is a status with that time.
	badConditions = `{"status": {"conditions": [{"type": "Ready", "status": "True", "reason": "Stored", "message": "", "lastTransitionTime": ` + lowercaseTime + `}]}}`
)

// managedFields returns a patch that any account with the verb patch may apply.
func managedFields(version, time, fields string) string {
	return fmt.Sprintf(`{"metadata": {"managedFields": [{"manager": "a", "operation": "Update", "apiVersion": %q, "time": %q, "fieldsType": "FieldsV1", "fieldsV1": %s}]}}`, version, time, fields)
}

// nested returns a JSON object of that depth.
func nested(key string, depth int) string {
	return strings.Repeat(`{"`+key+`":`, depth-1) + "{}" + strings.Repeat("}", depth-1)
}

func TestAnObjectThatCannotBeDecoded(t *testing.T) {
	t.Parallel()
	_, c := startAPI(t)
	c.removeValidation()
	go c.runFakeAgents(t.Context())
	controllers := c.startControllers()
	for _, story := range []struct {
		name string
		test func(cluster, *bothControllers)
	}{
		{"a binding grants nothing, and says why", undecodableBinding},
		{"a binding's status is repaired", undecodableBindingStatus},
		{"a policy allows nothing, and says why", undecodablePolicy},
		{"a workspace keeps its files and its status", undecodableWorkspace},
		{"a snapshot keeps its file and its result", undecodableSnapshot},
		{"the objects of Kubernetes and agent-sandbox stop nothing", undecodableOtherObjects},
	} {
		t.Run(story.name, func(t *testing.T) { story.test(c.on(t), controllers) })
	}
}

// waitForReason waits until the Ready condition of an object that may not be decodable has a reason and a text.
func (c cluster) waitForReason(kind, name, reason, text string) {
	c.Helper()
	c.eventually("the status of "+name, func() error {
		var o struct {
			Status struct {
				Conditions []struct{ Type, Reason, Message string }
			}
		}
		data, err := c.raw(http.MethodGet, kind).Name(name).DoRaw(c.Context())
		c.must(errors.Join(err, json.Unmarshal(data, &o)))
		for _, is := range o.Status.Conditions {
			if is.Type == v1alpha1.ConditionReady && is.Reason == reason && strings.Contains(is.Message, text) {
				return nil
			}
		}
		return fmt.Errorf("it is %+v", o.Status)
	})
}

func undecodableBinding(c cluster, _ *bothControllers) {
	p := c.pod("depth", nil)
	ref := nodemounts.PodRef{Namespace: namespace, Name: p.Name, UID: p.UID}
	good, bad := nodemounts.NewBinding(ref, v1alpha1.Access{User: "ada"}, home("ada")), nodemounts.NewBinding(ref, v1alpha1.Access{User: "mallory"}, home("mallory"))
	c.must(errors.Join(c.Create(c.Context(), good), c.Create(c.Context(), bad)))
	c.waitForGrants(p, map[string]string{"ada": "ada", "mallory": "mallory"})

	c.must(c.rawPatch("MountBinding", bad.Name, "", `{"spec": {"mounts": [{"target": "mallory", "home": {"path": "mallory"}},
		{"target": "git", "git": {"url": "https://example.org/a", "commit": "a", "depth": 2147483648}}]}}`))
	c.waitForGrants(p, map[string]string{"ada": "ada"})
	c.waitForReason("MountBinding", bad.Name, "Undecodable", "2147483648")
	if listed, err := nodemounts.NewMountBindings(c.rest).List(c.Context(), p); err != nil || len(listed) != 1 || listed[0].Name != good.Name {
		c.Errorf("the client lists %v: %v", listed, err)
	}

	c.must(c.rawPatch("MountBinding", bad.Name, "", `{"spec": {"mounts": [{"target": "mallory", "home": {"path": "mallory"}}]}}`))
	c.must(c.Delete(c.Context(), good))
	c.waitForGrants(p, map[string]string{"mallory": "mallory"})
	c.waitForCondition(bad, "Mounted", "")
}

func undecodableBindingStatus(c cluster, _ *bothControllers) {
	p := c.pod("status", nil)
	o := c.mounts(p.Name, v1alpha1.PodSelector{Name: p.Name}, home("home"))
	c.waitForCondition(o, "Mounted", "")
	c.must(c.rawPatch("MountBinding", o.Name, "status", badConditions))
	c.waitForReason("MountBinding", o.Name, "Mounted", "")
	c.waitForGrants(p, map[string]string{"home": "home"})
}

func undecodablePolicy(c cluster, _ *bothControllers) {
	policy, p := c.policy("undecodable", folders("home")), c.pod("policy", nil)
	o := c.mountsWith(v1alpha1.Access{Policy: policy.Name}, p.Name, v1alpha1.PodSelector{Name: p.Name}, home("home"))
	c.waitForCondition(o, "Mounted", "")
	c.must(c.rawPatch("MountPolicy", policy.Name, "", `{"spec": {"limits": {"objects": 2147483648}}}`))
	c.waitForGrants(p, map[string]string{})
	c.waitForCondition(o, denied, "the MountPolicy undecodable cannot be decoded")
	c.waitForReason("MountPolicy", policy.Name, "Undecodable", "2147483648")
	c.must(c.rawPatch("MountPolicy", policy.Name, "", `{"spec": {"limits": null}}`))
	c.waitForCondition(o, "Mounted", "")
	c.waitForPolicyStatus(policy, "Valid 1 1 0")
}

// expectKept restarts the controllers, waits until they have swept the namespace, and checks that a directory is neither
// retained nor purged.
func (c cluster) expectKept(controllers *bothControllers, id string) {
	c.Helper()
	empty := c.startBystander("beside-" + id).workspace
	controllers.stop(c)
	c.must(c.Delete(c.Context(), empty))
	controllers.start(c)
	c.eventually("the sweep", func() error {
		if head, err := controllers.series(empty.Status.StoreID).Head(c.Context()); !head.Purged {
			return errors.Join(errors.New("a deleted workspace without data is not purged"), err)
		}
		return nil
	})
	if head, err := controllers.series(id).Head(c.Context()); err != nil || head.IsDeleted() {
		c.Fatalf("the head is %+v: %v", head, err)
	}
}

// exceedLimit creates a workspace under the policy "limited". It returns the refusal, which says how much Ada stores.
func (c cluster) exceedLimit(name string) string {
	c.Helper()
	w := &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.WorkspaceSpec{Access: v1alpha1.Access{Policy: "limited", User: "ada"}}}
	c.must(c.Create(c.Context(), w))
	c.waitForReason("Workspace", name, "LimitExceeded", "ada uses")
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(w), w))
	c.must(c.Delete(c.Context(), w.DeepCopy()))
	return w.ReadyCondition().Message
}

func undecodableWorkspace(c cluster, controllers *bothControllers) {
	ada := c.startBystander("workspace")
	c.must(c.rawCreate("MountPolicy", `{"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountPolicy", "metadata": {"name": "limited"},
		"spec": {"namespaceSelector": {}, "limits": {"stored": "1Gi"}, "allow": [{"empty": {}, "copyOnWrite": {"maxSize": "1Gi"}}]}}`))
	refusalBefore := c.exceedLimit("before")
	c.must(c.rawPatch("Workspace", ada.workspace.Name, "status", `{"status": {"savedAt": `+lowercaseTime+`, "imageDigest": "kept"}}`))
	c.waitForGrants(ada.pod, map[string]string{"home": "home"})
	c.waitForCondition(ada.binding, "Undecodable", "the Workspace workspace cannot be decoded")
	c.waitForReason("Workspace", ada.workspace.Name, "Undecodable", "2026-01-01t")
	c.expectKept(controllers, ada.workspace.Status.StoreID)
	stored, err := c.raw(http.MethodGet, "Workspace").Name(ada.workspace.Name).DoRaw(c.Context())
	if err != nil || !strings.Contains(string(stored), `"imageDigest":"kept"`) {
		c.Errorf("the workspace is %s: %v", stored, err)
	}

	// The restarted controller has read its size from the store.
	if refusal := c.exceedLimit("after"); refusal != refusalBefore {
		c.Errorf("the refusal is %q, and was %q", refusal, refusalBefore)
	}

	c.must(c.rawPatch("Workspace", ada.workspace.Name, "status", `{"status": {"savedAt": null, "imageDigest": null}}`))
	c.waitForGrants(ada.pod, map[string]string{"home": "home", "work": ""})
	ada.saveAndRevoke(controllers)
}

func undecodableSnapshot(c cluster, controllers *bothControllers) {
	p := c.pod("origin", nil)
	c.waitForCondition(c.mounts(p.Name, v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "scratch", Empty: &v1alpha1.EmptySource{}}), "Mounted", "")
	s := c.storedSnapshot(controllers.root, "snapshot")

	c.must(c.rawPatch("MountSnapshot", s.Name, "", `{"spec": {"ttlSeconds": 4294967297}}`)) // 1, if it were truncated
	c.expectKept(controllers, s.Status.StoreID)
	binding := c.mounts("copy", v1alpha1.PodSelector{Name: p.Name}, v1alpha1.Mount{Target: "copy", Snapshot: &v1alpha1.SnapshotSource{Name: s.Name}})
	c.waitForCondition(binding, "SnapshotRefused", "the MountSnapshot snapshot cannot be decoded")
	c.must(c.rawPatch("MountSnapshot", s.Name, "", `{"spec": {"ttlSeconds": null}}`))
	c.waitForGrants(p, map[string]string{"scratch": "", "copy": ""})
}

func undecodableOtherObjects(c cluster, controllers *bothControllers) {
	claim := c.claim("hostile", "hostile")
	sandbox := c.sandbox("hostile", claim)
	named := metav1.ObjectMeta{Namespace: namespace, Name: "hostile"}
	event := &corev1.Event{ObjectMeta: named, Type: corev1.EventTypeWarning, InvolvedObject: corev1.ObjectReference{Namespace: namespace}}
	c.must(c.Create(c.Context(), event))
	for _, o := range []client.Object{c.pod("hostile", hasClaim(claim), sandbox), event, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}} {
		c.patch(o, "%s", managedFields("v1", year10000, `{"f:metadata": {"f:labels": {"f:a": {}}}}`))
	}
	for _, r := range []agentsandbox.Resource{agentsandbox.Claims(), agentsandbox.Sandboxes()} {
		// The nesting is inside an array, whose content the API server does not repeat in managedFields.
		deep := fmt.Sprintf(`{"apiVersion": %q, "kind": %q, "metadata": {"name": "deep"}, "status": {"sandbox": 1}, "spec": [%s]}`, r.APIVersion, r.Kind, nested("a", deepest-2))
		request := c.rest.Post().AbsPath("/apis", r.APIVersion).Namespace(namespace).Resource(r.Plural).SetHeader("Content-Type", "application/json")
		c.must(request.Body([]byte(deep)).Do(c.Context()).Error())
	}
	c.mounts("hostile", v1alpha1.PodSelector{Name: "hostile"}, home("home"))
	c.must(c.rawPatch("MountBinding", "hostile", "", managedFields(v1alpha1.GroupVersion.String(), year10000, `{"f:metadata": {"f:labels": {"f:a": {}}}}`)))

	for _, name := range []string{"watched", "listed"} {
		claim := c.claim(name, name)
		p := c.pod(name, hasClaim(claim), c.sandbox(name, claim))
		o := c.mounts(name, v1alpha1.PodSelector{SandboxClaim: name}, home("home"))
		c.waitForGrants(p, map[string]string{"home": "home"})
		c.must(c.Delete(c.Context(), o))
		c.waitForGrants(p, map[string]string{})
		controllers.expectNoStaleWatch(c)
		controllers.stop(c)
		controllers.start(c)
	}
}

// waitForReport waits until the report in a controller's Lease has these stale watches and undecodable objects, as
// "RESOURCE NAMESPACE" and "RESOURCE NAMESPACE/NAME".
func (c cluster) waitForReport(lease string, want ...string) {
	c.Helper()
	c.eventually("the report", func() error {
		var stored coordinationv1.Lease
		var report cachereport.Report
		if err := c.Get(c.Context(), client.ObjectKey{Namespace: namespace, Name: lease}, &stored); err != nil {
			return err
		}
		if err := json.Unmarshal([]byte(stored.Annotations[cachereport.Annotation]), &report); err != nil {
			return err
		}
		var got []string
		for _, w := range report.Stale {
			got = append(got, w.Resource+" "+w.Namespace)
		}
		for _, o := range report.Undecodable {
			got = append(got, o.Resource+" "+o.Namespace+"/"+o.Name)
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			return fmt.Errorf("it is %+v, want %q", report, want)
		}
		return nil
	})
}
