package controllercmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	toolscache "k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	namespace = "default"
	userLabel = "hub.jupyter.org/username"

	// copyID is the ID of every writable copy that the fake agents report.
	copyID = "0123456789abcdef"

	// gracePeriod is the revocation grace period of startCluster's controller.
	gracePeriod = time.Second
)

var names = grant.NamesFor("")

// cluster is an API server with the controller, and agents that mount whatever is granted, but for
// targets that begin with "broken".
type cluster struct {
	*testing.T
	client.Client
	server *apiserver.Server
	rest   rest.Interface // the administrator's
}

func (c cluster) api() corev1client.CoreV1Interface { return c.server.Client(c).CoreV1() }

func (c cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// on is the cluster for a part of a test.
func (c cluster) on(t *testing.T) cluster { return cluster{t, c.Client, c.server, c.rest} }

// startAPI is a cluster without a controller.
func startAPI(t *testing.T) (*apiserver.Server, cluster) {
	t.Helper()
	return startAPIWith(t, "testdata")
}

// startAPIWith installs only the project's own CRDs and those in the directories.
func startAPIWith(t *testing.T, crds ...string) (*apiserver.Server, cluster) {
	t.Helper()
	s := apiserver.Start(t)
	known, err := scheme()
	if err != nil {
		t.Fatal(err)
	}
	crds = append(crds, "../../../charts/node-mounts/files")
	if _, err := envtest.InstallCRDs(s.Admin, envtest.CRDInstallOptions{Paths: crds, ErrorIfPathMissing: true}); err != nil {
		t.Fatal(err)
	}
	api, err := client.New(s.Admin, client.Options{Scheme: known})
	if err != nil {
		t.Fatal(err)
	}
	c := cluster{t, api, s, s.Client(t).CoreV1().RESTClient()}
	c.must(c.Create(t.Context(), policy.Default()))
	return s, c
}

func startCluster(t *testing.T) cluster {
	t.Helper()
	s, c := startAPI(t)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- settings{namespace: namespace, prefix: grant.DefaultPrefix, metrics: "0", health: "0", labels: []string{userLabel}, kinds: defaultKinds(), workspaces: true, gracePeriod: gracePeriod, recheckInterval: time.Second, timing: shortTiming}.run(ctx, s.Admin, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("the controller ends with %v", err)
		}
	})
	go c.runFakeAgents(ctx)
	return c
}

// runFakeAgents reports a status for each grant. It watches, because polling all Pods would cost the API server more
// than the tests themselves do. A failed report is retried, and holds up no other Pod: some tests make their Pods
// unpatchable for good.
//
// The retries use a work queue, which holds each Pod once. An informer's resyncs would pile up on a slow machine, and
// delay each change of a Pod more than the one before.
func (c cluster) runFakeAgents(ctx context.Context) {
	queue := workqueue.NewTypedDelayingQueue[toolscache.ObjectName]()
	context.AfterFunc(ctx, queue.ShutDown)
	enqueue := func(p any) { queue.Add(toolscache.MetaObjectToName(p.(*corev1.Pod))) }

	pods := c.api().Pods(metav1.NamespaceAll)
	store, informer := toolscache.NewInformerWithOptions(toolscache.InformerOptions{
		ListerWatcher: &toolscache.ListWatch{
			ListWithContextFunc:  func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return pods.List(ctx, o) },
			WatchFuncWithContext: pods.Watch,
		},
		ObjectType: &corev1.Pod{},
		Handler:    toolscache.ResourceEventHandlerFuncs{AddFunc: enqueue, UpdateFunc: func(_, p any) { enqueue(p) }},
	})
	go informer.RunWithContext(ctx)

	for {
		name, isShutDown := queue.Get()
		if isShutDown {
			return
		}
		p, exists, _ := store.GetByKey(name.String()) // a store in memory returns no error
		if exists && c.reportStatus(ctx, p.(*corev1.Pod).DeepCopy()) != nil {
			queue.AddAfter(name, time.Second)
		}
		queue.Done(name)
	}
}

// reportStatus writes the status of a Pod's grant, unless it is up to date or the Pod's node is away.
func (c cluster) reportStatus(ctx context.Context, p *corev1.Pod) error {
	text := p.Annotations[names.Mounts]
	if text == "" || p.Annotations["away"] != "" {
		return nil
	}
	set := grant.Decode(text)
	if status, err := grant.DecodeStatus(p.Annotations[names.Ready]); err == nil && status.Hash == set.Hash {
		return nil
	}
	status := grant.Status{Hash: set.Hash, State: grant.StateReady, Failed: map[string]grant.Code{}}
	for _, m := range set.Mounts {
		if strings.HasPrefix(m.Target, "broken") {
			status.State, status.Failed[m.Target] = grant.StateDegraded, grant.CodeMountFailed
		} else {
			status.Mounted = append(status.Mounted, m.Target)
		}
		if m.Mode == grant.CopyOnWrite {
			status.Copies = append(status.Copies, grant.Copy{ID: copyID, Target: m.Target, User: m.User, Size: m.Size, Mounted: true, Key: m.CopyKey()})
		}
	}
	before := p.DeepCopy()
	p.Annotations[names.Ready] = status.Encode()
	return c.Patch(ctx, p, client.MergeFromWithOptions(before, client.MergeFromWithOptimisticLock{}))
}

func newPod(name string, labels map[string]string, owners ...metav1.OwnerReference) *corev1.Pod {
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{names.Label: "true"}, OwnerReferences: owners},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "runtime", Image: "image"}}},
	}
	maps.Copy(p.Labels, labels)
	return p
}

func (c cluster) pod(name string, labels map[string]string, owners ...metav1.OwnerReference) *corev1.Pod {
	c.Helper()
	p := newPod(name, labels, owners...)
	c.must(c.Create(c.Context(), p))
	return p
}

func (c cluster) mounts(name string, pods v1alpha1.PodSelector, mounts ...v1alpha1.Mount) *v1alpha1.MountBinding {
	c.Helper()
	o := &v1alpha1.MountBinding{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Spec: v1alpha1.MountBindingSpec{Pods: pods, Mounts: mounts}}
	c.must(c.Create(c.Context(), o))
	return o
}

func (c cluster) eventually(what string, is func() error) {
	c.Helper()
	await.NoError(c, what, is)
}

// waitForGrants waits until a Pod is granted these sources, by their targets.
func (c cluster) waitForGrants(p *corev1.Pod, want map[string]string) {
	c.Helper()
	c.eventually("the grants of "+p.Name, func() error { return c.checkGrants(p, want) })
}

func (c cluster) checkGrants(p *corev1.Pod, want map[string]string) error {
	var now corev1.Pod
	if err := c.Get(c.Context(), client.ObjectKeyFromObject(p), &now); err != nil {
		return err
	}
	is := map[string]string{}
	for _, m := range grant.Decode(now.Annotations[names.Mounts]).Mounts {
		is[m.Target] = m.Source
	}
	if !maps.Equal(is, want) {
		return fmt.Errorf("it has %v, and not %v", is, want)
	}
	return nil
}

// waitForCondition waits until the status of an object has a reason and a text.
func (c cluster) waitForCondition(o *v1alpha1.MountBinding, reason, text string) {
	c.Helper()
	c.eventually("the status of "+o.Name, func() error {
		if err := c.Get(c.Context(), client.ObjectKeyFromObject(o), o); err != nil {
			return err
		}
		is := meta.FindStatusCondition(o.Status.Conditions, "Ready")
		if is == nil || is.Reason != reason || !strings.Contains(is.Message, text) {
			return fmt.Errorf("it is %+v", is)
		}
		return nil
	})
}

func TestMountBinding(t *testing.T) {
	t.Parallel() // it waits most of the time
	c := startCluster(t)
	for name, test := range map[string]func(cluster){
		"a status from before a reboot is stale":           rebootedNode,
		"mounts are added and removed with the object":     mountsFollowObject,
		"a changed mount is ready only once it is mounted": changedFolder,
		"other writers' grants are kept":                   othersStay,
		"each Pod gets its own user's home folder":         ownFolders,
		"the older of two objects wins a target":           olderCounts,
		"a Pod follows its claim":                          claims,
		"a sandbox is reassigned to another claim":         sandboxReassigned,
		"a claim's name is reused by another user":         claimNameIsReused,
		"the next claim of a name gets nothing":            nextClaimGetsNothing,
		"a claim is deleted before its Pod":                claimDeletedBeforePod,
		"an object owned by a claim applies only to it":    ownedByClaim,
		"a Pod terminates before its agent reports":        podTerminatesEarly,
		"failed Pods are listed before waiting ones":       failureFirst,
		"the agent's codes reach the condition":            agentStatuses,
		"too many mounts block no other object":            tooMuch,
		"full annotations block no revocation":             tooMuchBesideOthers,
		"mounts that cannot be granted are reported":       wrong,
		"each launch gets the expected mounts":             launches,
		"attachments are mounted and listed":               attached,
		"another Pod's bridge is refused":                  othersBridges,
		"other writers' attachments are kept":              concurrentAttachmentWriters,
		"allowExec defaults to true":                       programsRun,
		"a tenant cannot block revocation":                 tenantsCannotBlockRevocation,
		"removing a label revokes":                         labelsRemoved,
		"an invalid code freezes no status":                invalidCodeInStatus,
		"templates are refused":                            templates,
		"snapshots are taken and deleted":                  snapshotCommand,
		"a copy waits for its snapshot":                    copyWaitsForSnapshot,
		"narrowing or deleting a policy revokes":           policyIsNarrowedAndDeleted,
		"a namespace's labels revoke and restore":          namespaceIsRelabelled,
		"an author needs rights and the same Pod":          authorLosesRights,
		"a user's Pods share the limit on node disk":       podsShareNodeDisk,
		"a grant names its object":                         originNamesTheObject,
	} {
		t.Run(name, func(t *testing.T) { test(c.on(t)) })
	}
}

func mountsFollowObject(c cluster) {
	o := c.mounts("ada", v1alpha1.PodSelector{Name: "notebook"}, homeAt("home/users/ada", "home"))
	c.waitForCondition(o, "NoPods", "no running Pod")
	p := c.pod("notebook", nil)
	c.waitForGrants(p, map[string]string{"home": "home/users/ada"})
	c.waitForCondition(o, "Mounted", "1 of 1")
	o.Spec.Mounts = append(o.Spec.Mounts, v1alpha1.Mount{Target: "broken", SharedFolder: &v1alpha1.SharedFolderSource{Path: "data"}, ReadOnly: new(true)})
	c.must(c.Update(c.Context(), o))
	c.waitForCondition(o, "MountFailed", "notebook: broken: ")
	if o.Status.Summary != "0/1" || len(o.Status.Pods) != 1 {
		c.Errorf("the status is %+v", o.Status)
	}

	before := p.DeepCopy()
	p.Annotations = map[string]string{"away": "yes"} // its node
	c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
	o.Spec.Mounts = o.Spec.Mounts[:1]
	c.must(c.Update(c.Context(), o))
	c.waitForCondition(o, "Unmounting", "waiting for the agent")
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{})
}

// A changed object is ready only once the new source is mounted.
func changedFolder(c cluster) {
	p := c.pod("changed", nil)
	o := c.mounts("changed", v1alpha1.PodSelector{Name: p.Name}, homeAt("0", "home"))
	c.waitForCondition(o, "Mounted", "")
	for i := range 5 {
		before := o.DeepCopy()
		o.Spec.Mounts[0].Home.Path = fmt.Sprint(i + 1)
		c.must(c.Patch(c.Context(), o, client.MergeFrom(before)))
		await.Within(30*time.Second).Every(time.Millisecond).NoError(c, "the status", func() error {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
			if is := o.Status.Conditions[0]; is.ObservedGeneration != o.Generation || is.Reason != "Mounted" {
				return errors.New("it is not ready")
			}
			return nil
		})
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		set := grant.Decode(p.Annotations[names.Mounts])
		if status, err := grant.DecodeStatus(p.Annotations[names.Ready]); err != nil || status.Hash != set.Hash || set.Mounts[0].Source != o.Spec.Mounts[0].Home.Path {
			c.Errorf("it is ready with %v and the status %v", set.Mounts, status)
		}
	}
}

func programsRun(c cluster) {
	p, no := c.pod("programs", nil), false
	c.mounts("programs", v1alpha1.PodSelector{Name: p.Name}, homeAt("home", "home"), v1alpha1.Mount{Target: "data", Home: &v1alpha1.HomeSource{Path: "data"}, AllowExec: &no})
	c.waitForGrants(p, map[string]string{"home": "home", "data": "data"})
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	for _, m := range grant.Decode(p.Annotations[names.Mounts]).Mounts {
		if m.AllowExec != (m.Target == "home") {
			c.Errorf("%s: programs run: %v", m.Target, m.AllowExec)
		}
	}
}

func othersStay(c cluster) {
	p := c.pod("shared", nil)
	before := p.DeepCopy()
	text, err := grant.Encode([]grant.Mount{{UID: "by-hand", Source: "other", Target: "other"}})
	c.must(err)
	p.Annotations = map[string]string{names.Mounts: text}
	c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
	o := c.mounts("shared", v1alpha1.PodSelector{Name: p.Name}, homeAt("mine", "mine"), homeAt("mine", "other"))
	c.waitForGrants(p, map[string]string{"mine": "mine", "other": "other"})
	c.waitForCondition(o, "TargetTaken", "other: the target belongs to a grant that was written directly")
	c.must(c.Delete(c.Context(), o))
	c.waitForGrants(p, map[string]string{"other": "other"})
}

func ownFolders(c cluster) {
	const source = "home/users/$(metadata.labels['" + userLabel + "'])"
	hub := v1alpha1.PodSelector{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"component": "server"}}}
	ada := c.pod("ada", map[string]string{"component": "server", userLabel: "ada"})
	unnamed := c.pod("unnamed", map[string]string{"component": "server", userLabel: ""})
	o := c.mounts("homes", hub, homeAt(source, "home"), homeAt("data/$(metadata.labels['component'])", "data"))
	bob := c.pod("bob", map[string]string{"component": "server", userLabel: "bob"})
	c.waitForGrants(ada, map[string]string{"home": "home/users/ada"})
	c.waitForGrants(bob, map[string]string{"home": "home/users/bob"})
	c.waitForGrants(unnamed, map[string]string{})
	c.eventually("the status", func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
		i := slices.IndexFunc(o.Status.Pods, func(p v1alpha1.PodStatus) bool { return p.Name == "unnamed" })
		if i < 0 || !strings.Contains(o.Status.Pods[i].Message, "home: the Pod has no label") || !strings.Contains(o.Status.Pods[i].Message, "data: the label component may not be used") {
			return fmt.Errorf("it is %+v", o.Status)
		}
		return nil
	})
}

func olderCounts(c cluster) {
	p := c.pod("contested", nil)
	first := c.mounts("first", v1alpha1.PodSelector{Name: p.Name}, homeAt("a", "data"))
	c.waitForGrants(p, map[string]string{"data": "a"})
	await.Expiry(time.Until(first.CreationTimestamp.Add(time.Second))) // creation times have whole seconds
	second := c.mounts("a-second", v1alpha1.PodSelector{Name: p.Name}, homeAt("b", "data"))
	c.waitForCondition(second, "TargetTaken", `belongs to the MountBinding "first", which has data already`)
	c.must(c.Delete(c.Context(), first))
	c.waitForGrants(p, map[string]string{"data": "b"})
	c.waitForCondition(second, "Mounted", "")
}

// object creates an object of kubernetes-sigs/agent-sandbox, and returns an owner reference to it.
func (c cluster) object(version, kind, name string, fields map[string]any, owners ...metav1.OwnerReference) metav1.OwnerReference {
	c.Helper()
	yes := true
	o := &unstructured.Unstructured{Object: maps.Clone(fields)}
	o.SetAPIVersion(version)
	o.SetKind(kind)
	o.SetName(name)
	o.SetNamespace(namespace)
	o.SetOwnerReferences(owners)
	c.must(c.Create(c.Context(), o))
	return metav1.OwnerReference{APIVersion: version, Kind: kind, Name: name, UID: o.GetUID(), Controller: &yes}
}

// claim creates a SandboxClaim whose status names a sandbox.
func (c cluster) claim(name, sandbox string) metav1.OwnerReference {
	c.Helper()
	return c.object("extensions.agents.x-k8s.io/v1beta1", "SandboxClaim", name, map[string]any{
		"metadata": map[string]any{"annotations": map[string]any{"agents.x-k8s.io/sandbox-name": sandbox}},
	})
}

// sandbox creates a Sandbox that a claim owns.
func (c cluster) sandbox(name string, claim metav1.OwnerReference) metav1.OwnerReference {
	c.Helper()
	return c.object("agents.x-k8s.io/v1beta1", "Sandbox", name, map[string]any{}, claim)
}

func claims(c cluster) {
	o := c.mounts("claimed", v1alpha1.PodSelector{SandboxClaim: "ada"}, homeAt("home/users/ada", "home"))
	ada, bob := c.claim("ada", "warm"), c.claim("bob", "of-bob")
	label := func(claim metav1.OwnerReference) map[string]string {
		return map[string]string{"agents.x-k8s.io/claim-uid": string(claim.UID)}
	}
	strangers := []*corev1.Pod{
		c.pod("forged", label(ada)),
		c.pod("of-bob", label(ada), c.sandbox("of-bob", bob)),
		c.pod("mallory", label(ada), c.sandbox("mallory", ada)), // it names Ada's claim as its owner, but the claim does not name it
	}
	p := c.pod("warm", nil, c.sandbox("warm", ada))
	c.waitForCondition(o, "NoPods", "")
	before := p.DeepCopy()
	maps.Copy(p.Labels, label(ada)) // the last step of a claim
	c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
	c.waitForGrants(p, map[string]string{"home": "home/users/ada"})
	c.waitForCondition(o, "Mounted", "1 of 1")
	for _, stranger := range strangers {
		c.waitForGrants(stranger, map[string]string{})
	}

	// A Pod that was made before its template had the gateway's label.
	carol := c.claim("carol", "old")
	old := newPod("old", label(carol), c.sandbox("old", carol))
	delete(old.Labels, names.Label)
	c.must(c.Create(c.Context(), old))
	c.waitForCondition(c.mounts("carol", v1alpha1.PodSelector{SandboxClaim: "carol"}, homeAt("home/users/carol", "home")), "NoPods", "no running Pod with the gateway's label")

	// Suspended and resumed, it has another Pod of the same name.
	c.must(c.Delete(c.Context(), p, client.GracePeriodSeconds(0)))
	c.waitForCondition(o, "NoPods", "")
	again := c.pod("warm", p.Labels, p.OwnerReferences...)
	c.waitForGrants(again, map[string]string{"home": "home/users/ada"})
}

// Until the Pod has the claim's label, agent-sandbox may give its sandbox to another claim.
func sandboxReassigned(c cluster) {
	eve := c.mounts("eve", v1alpha1.PodSelector{SandboxClaim: "eve"}, homeAt("home/users/eve", "home"))
	c.mounts("frank", v1alpha1.PodSelector{SandboxClaim: "frank"}, homeAt("home/users/frank", "home"))
	owner := c.sandbox("taken", c.claim("eve", "taken"))
	p := c.pod("taken", nil, owner)
	c.waitForCondition(eve, "NoPods", "")
	frank := c.object("extensions.agents.x-k8s.io/v1beta1", "SandboxClaim", "frank", map[string]any{"status": map[string]any{"sandbox": map[string]any{"name": "taken"}}})
	var sandbox unstructured.Unstructured
	sandbox.SetAPIVersion(owner.APIVersion)
	sandbox.SetKind(owner.Kind)
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), &sandbox))
	sandbox.SetOwnerReferences([]metav1.OwnerReference{frank})
	c.must(c.Update(c.Context(), &sandbox))
	before := p.DeepCopy()
	p.Labels["agents.x-k8s.io/claim-uid"] = string(frank.UID)
	c.must(c.Patch(c.Context(), p, client.MergeFrom(before)))
	c.waitForGrants(p, map[string]string{"home": "home/users/frank"})
	c.waitForCondition(eve, "NoPods", "")
}

// A Pod that ends before its agent has reported gets nothing more, and the next one of its name everything.
func podTerminatesEarly(c cluster) {
	p := newPod("ending", nil)
	p.Annotations, p.Finalizers = map[string]string{"away": "yes"}, []string{"example.org/kubelet"}
	c.must(c.Create(c.Context(), p))
	o := c.mounts("ending", v1alpha1.PodSelector{Name: p.Name}, homeAt("a", "a"))
	c.waitForCondition(o, "InProgress", "waiting for the agent of its node")
	c.must(c.Delete(c.Context(), p))
	c.waitForCondition(o, "NoPods", "")
	o.Spec.Mounts = append(o.Spec.Mounts, homeAt("b", "b"))
	c.must(c.Update(c.Context(), o))
	c.eventually("the new generation", func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(o), o))
		if is := o.Status.Conditions[0]; is.ObservedGeneration != o.Generation {
			return fmt.Errorf("it is %+v", is)
		}
		return nil
	})
	c.waitForGrants(p, map[string]string{"a": "a"})
	c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
	p.Finalizers = nil
	c.must(c.Update(c.Context(), p))
	c.waitForGrants(c.pod("ending", nil), map[string]string{"a": "a", "b": "b"})
	c.waitForCondition(o, "Mounted", "1 of 1")
}

func failureFirst(c cluster) {
	labels := map[string]string{"lesson": "one"}
	waits := newPod("a-waits", labels)
	waits.Annotations = map[string]string{"away": "yes"}
	c.must(c.Create(c.Context(), waits))
	c.pod("b-fails", labels)
	o := c.mounts("lesson", v1alpha1.PodSelector{Selector: metav1.SetAsLabelSelector(labels)}, homeAt("data", "broken"))
	c.waitForCondition(o, "MountFailed", "b-fails: broken: ")
}

func longPath() string { return strings.Repeat("long/", 200) }

// One object that asks for too much keeps nothing of the others from coming or going.
func tooMuch(c cluster) {
	p := c.pod("crowded", nil)
	first := c.mounts("crowded", v1alpha1.PodSelector{Name: p.Name}, homeAt("home", "home"))
	c.waitForGrants(p, map[string]string{"home": "home"})
	var last *v1alpha1.MountBinding
	for i := range 8 {
		var large []v1alpha1.Mount
		for j := range 32 {
			large = append(large, homeAt(longPath(), fmt.Sprintf("large-%d-%d", i, j)))
		}
		last = c.mounts(fmt.Sprint("large-", i), v1alpha1.PodSelector{Name: p.Name}, large...)
	}
	c.waitForCondition(last, "InvalidMount", "grant fewer mounts")
	c.must(c.Delete(c.Context(), first))
	c.eventually("the folder goes", func() error {
		c.must(c.Get(c.Context(), client.ObjectKeyFromObject(p), p))
		if targets := grant.Decode(p.Annotations[names.Mounts]).Targets(); slices.Contains(targets, "home") {
			return fmt.Errorf("%d are granted, home among them", len(targets))
		}
		return nil
	})
}

// All annotations together may have 256 KiB.
func tooMuchBesideOthers(c cluster) {
	p := newPod("noted", nil)
	p.Annotations = map[string]string{"example.org/notes": strings.Repeat("x", 240_000)}
	c.must(c.Create(c.Context(), p))
	first := c.mounts("noted", v1alpha1.PodSelector{Name: p.Name}, homeAt("home", "home"))
	c.waitForGrants(p, map[string]string{"home": "home"})
	var large []v1alpha1.Mount
	for i := range 32 {
		large = append(large, homeAt(longPath(), fmt.Sprint(i)))
	}
	c.mounts("noted-large", v1alpha1.PodSelector{Name: p.Name}, large...)
	c.must(c.Delete(c.Context(), first))
	c.waitForGrants(p, map[string]string{})
}

func wrong(c cluster) {
	p := c.pod("outside", nil)
	c.waitForCondition(c.mounts("outer", v1alpha1.PodSelector{Name: p.Name}, home("data")), "Mounted", "")
	o := c.mounts("nested", v1alpha1.PodSelector{Name: p.Name}, home("data/taxis"))
	c.waitForCondition(o, "TargetTaken", `data/taxis: the target belongs to the MountBinding "outer", which has data already`)

	var long []v1alpha1.Mount
	for i := range 32 {
		long = append(long, homeAt("$(metadata.labels['"+strings.Repeat("l/", 500)+"'])", fmt.Sprint(i)))
	}
	c.waitForCondition(c.mounts("long", v1alpha1.PodSelector{Name: p.Name}, long...), "InvalidSource", "l/l/")
	unreadable := newPod("unreadable", nil)
	unreadable.Annotations = map[string]string{names.Mounts: "{"}
	c.must(c.Create(c.Context(), unreadable))
	c.waitForCondition(c.mounts("unreadable", v1alpha1.PodSelector{Name: "unreadable"}, homeAt("a", "a")), "InvalidMount", "not valid JSON")
}
