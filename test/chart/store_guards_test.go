package chart

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
)

const (
	oldBucket   = "s3://acme/store?endpoint=https://old"
	inOldBucket = `{sharedVolume.claimName: homes, copyOnWrite.enabled: true, store.url: "` + oldBucket + `"}`
	onTheVolume = `store.url: ""`
)

// The cluster has the chart's CRDs, but none of its admission policies, so the test may write any object.
func TestAnUpgradeNeitherStrandsNorSplitsTheStore(t *testing.T) {
	t.Parallel()
	j := startServer(t)
	objects, err := client.New(j.configOf(user{}), client.Options{})
	ok(t, err)
	h := helm{j, objects}
	for _, o := range must(t, inOldBucket).objects {
		if o.GetObjectKind().GroupVersionKind().Kind == "CustomResourceDefinition" {
			ok(t, objects.Create(t.Context(), o.(client.Object)))
		}
	}
	for _, resource := range []string{"workspaces", "mountsnapshots", "retaineddata"} {
		j.waitForResource(t, mountsAPI+"/"+resource)
	}
	t.Run("no kind of data is left behind", h.storedData)
	t.Run("a bucket is left only with a new generation", h.leavingABucket)
	t.Run("so is the volume", h.leavingTheVolume)
	t.Run("a generation confirms one change, and is never lowered", h.laterGenerations)
}

// runRelease replaces the agents' DaemonSet, and gives nodeOne a ready agent.
func (h helm) runRelease(t *testing.T, values ...string) (stopAgent func()) {
	t.Helper()
	set := agents(t, must(t, values...))
	ok(t, client.IgnoreNotFound(h.objects.Delete(t.Context(), &appsv1.DaemonSet{ObjectMeta: set.ObjectMeta})))
	ok(t, h.objects.Create(t.Context(), set))
	p := pod("")
	p.ObjectMeta = set.Spec.Template.ObjectMeta
	p.Name, p.Spec.NodeName = fullname+"-"+nodeOne, nodeOne
	p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	return h.runPod(t, namespace, p)
}

// store creates an object with a status, and returns a function that deletes it.
func (o collection) store(t *testing.T, object, status fields) (remove func()) {
	t.Helper()
	api, path := o.admin.CoreV1().RESTClient(), mountsAPI+"/namespaces/"+o.namespace+"/"+o.resource
	body, err := json.Marshal(object)
	ok(t, err)
	ok(t, api.Post().AbsPath(path).Body(body).Do(t.Context()).Error())
	if len(status) > 0 {
		body, err := json.Marshal(fields{"status": status})
		ok(t, err)
		ok(t, api.Patch(types.MergePatchType).AbsPath(path, "work/status").Body(body).Do(t.Context()).Error())
	}
	return func() { ok(t, api.Delete().AbsPath(path, "work").Do(t.Context()).Error()) }
}

// expectUpgrade checks the error of a change on top of inOldBucket.
func (h helm) expectUpgrade(t *testing.T, change, want string) {
	t.Helper()
	_, err := h.renderAgents(t, inOldBucket, change)
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got the error %v, want %q", change, err, want)
	}
}

func (h helm) storedData(t *testing.T) {
	const move = `store.url: "gs://other"`
	stopAgent := h.runRelease(t, inOldBucket)
	stopAgent() // Data counts even without a ready agent.
	workspaces, snapshots := collection{h.judge, "workspaces", runtimes}, collection{h.judge, "mountsnapshots", runtimes}
	restored := workspaces.object("work", fields{})
	restored["metadata"] = fields{"name": "work", "annotations": fields{v1alpha1.StoreIDAnnotation: "id"}}
	retained := retainedObject("work", v1alpha1.RetainedOwner{Policy: "red"}, v1alpha1.RetainedNamespaceGone)
	for _, c := range []struct {
		in             collection
		object, status fields
		want           string
	}{
		{workspaces, workspaces.object("work", fields{}), nil, ""}, // The store has never worked.
		{workspaces, restored, nil, "would leave the Workspace"},
		{snapshots, snapshots.object("work", snapshots.spec("a", "", nil)), fields{"storeID": "id"}, "would leave the MountSnapshot"},
		{collection{h.judge, "retaineddata", namespace}, retained, nil, "would leave the RetainedData"},
	} {
		remove := c.in.store(t, c.object, c.status)
		h.expectUpgrade(t, move, c.want)
		remove()
	}
}

// configOfValues reads values as the agent's configuration, whose keys have the same names. It is faster than rendering.
func configOfValues(t *testing.T, values ...string) agentconfig.Config {
	t.Helper()
	text, err := json.Marshal(merge(t, values...))
	ok(t, err)
	config, err := agentconfig.ParseAnyVersion(text)
	ok(t, err)
	return config
}

// storeChange is an upgrade of a release that has a workspace.
type storeChange struct {
	values              string
	isMove, isConfirmed bool
}

// expectChanges tries each change with a workspace that is mounted, and with one that is not. The agent must take the
// same changes for moves.
func (h helm) expectChanges(t *testing.T, before string, changes []storeChange) {
	t.Helper()
	defer h.runRelease(t, inOldBucket, before)()
	earlier := configOfValues(t, inOldBucket, before).StoreName()
	o := collection{h.judge, "workspaces", runtimes}
	remove := o.store(t, o.object("work", fields{}), fields{"size": "1Gi", "nodeName": nodeOne})
	for _, c := range changes {
		want := ""
		if c.isMove && !c.isConfirmed {
			want = "would strand the changes of the Workspace"
		}
		h.expectUpgrade(t, c.values, want)
	}
	remove()
	defer o.store(t, o.object("work", fields{}), fields{"size": "1Gi"})()
	for _, c := range changes {
		want := ""
		if c.isMove && !c.isConfirmed {
			want = "also set store.generation to 1"
		}
		h.expectUpgrade(t, c.values, want)
		if keeps := configOfValues(t, inOldBucket, c.values).KeepsStore(earlier); keeps == c.isMove {
			t.Errorf("%s: the agent keeps the store: %t", c.values, keeps)
		}
	}
}

func (h helm) leavingABucket(t *testing.T) {
	const newServer, raised, same = `url: "s3://acme/store?endpoint=https://new"`, "generation: 1", `sameAs: "` + oldBucket + `"`
	h.expectChanges(t, "{}", []storeChange{
		{values: `{sharedVolume.claimName: other, store.url: "s3://acme/store/?region=a&use_path_style=true&endpoint=https://old/"}`},
		{values: "store: {" + newServer + ", " + same + "}"},
		{values: "store: {" + newServer + "}", isMove: true},
		{values: "store: {" + newServer + ", " + raised + "}", isMove: true, isConfirmed: true},
		{values: "store: {" + newServer + `, sameAs: "s3://acme/store"}`, isMove: true},
		{values: `store: {url: "s3://acme/other?endpoint=https://old", ` + same + "}", isMove: true},
		{values: onTheVolume, isMove: true},
		{values: `store: {url: "", ` + raised + "}", isMove: true, isConfirmed: true},
		{values: `{store.url: "", sharedVolume.claimName: ""}`, isMove: true},
	})
}

func (h helm) leavingTheVolume(t *testing.T) {
	h.expectChanges(t, onTheVolume, []storeChange{
		{values: onTheVolume},
		{values: "{}", isMove: true},
		{values: "store.generation: 1", isMove: true, isConfirmed: true},
	})
}

func (h helm) laterGenerations(t *testing.T) {
	defer h.runRelease(t, inOldBucket, "store.generation: 2")()
	o := collection{h.judge, "workspaces", runtimes}
	defer o.store(t, o.object("work", fields{}), fields{"size": "1Gi", "nodeName": nodeOne})()
	for change, want := range map[string]string{
		"store.generation: 1":                                           "store.generation cannot be lowered from 2",
		"store.generation: 2":                                           "",
		"store: {generation: 3, secretName: new}":                       "",
		`store: {generation: 2, url: "gs://other"}`:                     "also set store.generation to 3",
		`{store: {generation: 3, url: ""}, sharedVolume.claimName: ""}`: "the store off would strand",
	} {
		h.expectUpgrade(t, change, want)
	}
}
