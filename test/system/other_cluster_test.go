package system_test

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/storesource"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/await"
)

// staging is a cluster that shares its bucket, and the name of its namespace, with the cluster "production".
type staging struct {
	*bucketWorld
	kubeconfig string
}

func anotherClustersDataIsLeftAlone(w *bucketWorld, c *cluster) {
	t := w.t
	s := staging{w, c.server.Kubeconfig(t, "controller")}
	locked := s.storeForProduction(records.KindWorkspace, "locked", true)
	idle := s.storeForProduction(records.KindWorkspace, "idle", false)
	snapshot := s.storeForProduction(records.KindSnapshot, "snapshot", false)
	series := s.series("nameless")
	must(t, storage.WriteFile(t.Context(), series.Storage, series.Dir+"/records/1.json", []byte("garbage")))
	unreadable := s.discover("nameless", v1alpha1.RetainedUnreadable)

	s.allow(1, "another cluster, which may still use it")
	s.allow(1, "no data", "--stopped-cluster=another")
	waiting := &v1alpha1.Workspace{ObjectMeta: w.meta("locked")}
	must(t, w.api.Create(t.Context(), waiting))
	w.awaitReady(waiting, &waiting.Status.Conditions, v1alpha1.ReasonAdoptionNotAllowed, "a store of its own")

	var namespace corev1.Namespace
	must(t, w.api.Get(t.Context(), client.ObjectKey{Name: w.n.namespace}, &namespace))
	w.patch(idle, `{"metadata": {"annotations": {"mounts.datalayer.io/stopped-cluster": "another"}}}`)
	for _, retained := range []*v1alpha1.RetainedData{locked, idle, snapshot} {
		s.expectRefusal(retained, v1alpha1.AdoptIntoAnnotation, namespace.UID)
	}
	s.expectRefusal(unreadable, v1alpha1.PurgeAnnotation, unreadable.UID)

	// A cluster that has died leaves its locks behind.
	s.allow(0, "workspace/locked can be adopted", "--stopped-cluster=production")
	await.Until(t, "the adoption", func() bool {
		must(t, w.api.Get(t.Context(), client.ObjectKeyFromObject(waiting), waiting))
		return waiting.Status.StoreID == locked.Data.StoreID
	})
}

func (s staging) series(id string) records.Series {
	dir := storedir.Dir(s.n.namespace, id)
	return records.Series{Storage: storesource.Bucket{Socket: s.socket}.StorageFor(dir), Dir: dir}
}

func (s staging) storeForProduction(kind records.Kind, name string, isLocked bool) *v1alpha1.RetainedData {
	id := catalog.IDPrefix(kind, name) + "0"
	object := records.Object{
		Kind: kind, Namespace: s.n.namespace, Name: name, Policy: "default", Size: 64 << 20,
		UID: name, NamespaceUID: "theirs", Cluster: "production",
	}
	first := records.Record{Object: object, Writer: records.Writer{ID: "0123456789abcdef"}, Released: !isLocked}
	_, err := s.series(id).Commit(s.t.Context(), first)
	must(s.t, err)
	_, err = checkpointstest.Save(s.t.Context(), s.series(id), map[string]string{"file": name})
	must(s.t, err)
	return s.discover(id, v1alpha1.RetainedOtherCluster)
}

// discover makes the controller read a directory before its next sweep, with a RetainedData that it must correct.
func (s staging) discover(id string, want v1alpha1.RetainedReason) *v1alpha1.RetainedData {
	retained := v1alpha1.NewRetainedData(s.n.namespace, v1alpha1.RetainedDirectory{
		Kind: v1alpha1.RetainedWorkspace, Namespace: s.n.namespace, Name: "outdated", StoreID: id,
		Owner: v1alpha1.RetainedOwner{Policy: "default"}, Reason: v1alpha1.RetainedDeleted,
	})
	must(s.t, s.api.Create(s.t.Context(), retained))
	await.Until(s.t, "the RetainedData of "+id, func() bool {
		err := s.api.Get(s.t.Context(), client.ObjectKeyFromObject(retained), retained)
		return err == nil && retained.Data.Reason == want
	})
	return retained
}

func (s staging) allow(status int, want string, flags ...string) {
	s.t.Helper()
	var out strings.Builder
	args := append([]string{"node-mounts", "retained", "allow", s.n.namespace, "--kubeconfig", s.kubeconfig}, flags...)
	if got := cli.Run(s.t.Context(), cli.Invocation{Args: args, Out: &out, Err: &out}); got != status || !strings.Contains(out.String(), want) {
		s.t.Fatalf("retained allow %q exits with %d; want %d and %q:\n%s", flags, got, status, want, &out)
	}
}

// expectRefusal makes a request without the CLI.
func (s staging) expectRefusal(retained *v1alpha1.RetainedData, annotation string, value types.UID) {
	ctx, series := s.t.Context(), s.series(retained.Data.StoreID)
	before, err := series.Number(ctx)
	must(s.t, err)
	s.patch(retained, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, annotation, value))
	await.Until(s.t, "the refusal for "+retained.Name, func() bool {
		var events corev1.EventList
		must(s.t, s.api.List(ctx, &events, client.MatchingFields{"reason": v1alpha1.ReasonAdoptionNotAllowed, "involvedObject.uid": string(retained.UID)}))
		if after, err := series.Number(ctx); after != before {
			s.t.Fatalf("%s has changed from record %d to %d: %v", retained.Name, before, after, err)
		}
		return len(events.Items) > 0
	})
}
