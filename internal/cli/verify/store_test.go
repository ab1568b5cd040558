package verify_test

import (
	"errors"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

const (
	store             = "Store for workspaces and snapshots"
	deletedNamespaces = "Data of deleted namespaces"
	duplicates        = "One directory for each workspace"
)

// addWorkspaceController gives the cluster a store on its shared volume.
func addWorkspaceController(f *verify.Facts) {
	config(f).CopyOnWrite.Enabled = true
	d := verifytest.ControllerDeployment()
	d.Name, d.Labels[agentclient.ComponentLabel] = "workspaces", "workspaces"
	f.Deployments.Value = append(f.Deployments.Value, d)
	leader := f.ReleasePods[0].DeepCopy()
	leader.Name, leader.Labels = "workspaces", d.Labels
	f.ReleasePods = append(f.ReleasePods, *leader)
	f.Leases.Value = append(f.Leases.Value, lease(leader.Name, "{}"))
}

// inBucket moves the store to a bucket, with these results of the node "two" and of the workspace controller.
func inBucket(agentErr, controllerErr error) func(*verify.Facts) {
	return func(f *verify.Facts) {
		config(f).Store.URL = "s3://bucket/store?region=eu-west-1"
		f.StoreProbes = []verify.StoreProbe{
			{Namespace: agentNamespace, Node: "one"}, {Namespace: agentNamespace, Node: "two", Err: agentErr}, {Namespace: agentNamespace, Err: controllerErr},
		}
	}
}

func storeCases() map[string]testCase {
	denied := &agentclient.ExitError{Status: 1, Stderr: "error: access is denied\n"}
	unfenced := &agentclient.ExitError{Status: 3, Stderr: "error: it ignores the condition\n"}
	noVolume := func(f *verify.Facts) { config(f).SharedVolume.ClaimName = "" }
	noCopies := func(f *verify.Facts) { config(f).CopyOnWrite.Enabled = false }
	return map[string]testCase{
		"a store on the volume":              {store, func(*verify.Facts) {}, verify.OK, "the shared volume datalayer-shared-fs responds"},
		"a store on a volume that hangs":     {store, func(f *verify.Facts) { f.Responses.Value[1].View.Facts.SharedVolume.Responsive = false }, verify.Skip, "does not respond"},
		"no store":                           {store, noVolume, verify.Skip, "none: workspaces, snapshots, forks, diffs and exports need store.url or sharedVolume.claimName"},
		"neither a store nor copies":         {store, all(noVolume, noCopies), verify.Skip, "need copyOnWrite.enabled=true, and store.url or"},
		"a store without controllers":        {store, func(f *verify.Facts) { f.Deployments.Value = nil }, verify.Skip, "need controller.enabled=true"},
		"a store in a bucket":                {store, all(noVolume, inBucket(nil, nil)), verify.OK, "s3://bucket/store responds and fences"},
		"a node that the bucket denies":      {store, inBucket(denied, nil), verify.Fail, "s3://bucket/store: access is denied"},
		"a controller that the store denies": {store, inBucket(nil, denied), verify.Fail, "workspaces: s3://bucket/store: access is denied"},
		"a bucket that cannot fence":         {store, inBucket(unfenced, unfenced), verify.Fail, "cannot fence, so it is not used: it ignores the condition"},
		"a store proxy that does not run":    {store, inBucket(errors.New("container not found"), nil), verify.Fail, "could not be checked: container not found"},
		"a bucket that was not probed":       {store, all(inBucket(nil, nil), func(f *verify.Facts) { f.StoreProbes = nil }), verify.Skip, "no workspace controller is ready"},
	}
}

func retainedCases() map[string]testCase {
	retained := func(reason v1alpha1.RetainedReason) func(*verify.Facts) {
		return func(f *verify.Facts) {
			f.RetainedData.Value = append(f.RetainedData.Value, v1alpha1.RetainedData{Data: v1alpha1.RetainedDirectory{Namespace: "red", Reason: reason}})
		}
	}
	reports := func(condition string) func(*verify.Facts) {
		return func(f *verify.Facts) {
			w := v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "app"}}
			w.Status.Conditions = []metav1.Condition{{Type: condition, Reason: v1alpha1.ReasonDuplicateData, Message: "both IDs"}}
			f.Workspaces.Value = []v1alpha1.Workspace{w}
		}
	}
	denied := errors.New("forbidden")
	return map[string]testCase{
		"deleted namespaces":          {deletedNamespaces, all(retained(v1alpha1.RetainedNamespaceGone), retained(v1alpha1.RetainedOtherNamespace)), verify.Warn, "red (2 directories)"},
		"another cluster's data":      {deletedNamespaces, retained(v1alpha1.RetainedOtherCluster), verify.OK, "none"},
		"unlisted retained data":      {deletedNamespaces, func(f *verify.Facts) { f.RetainedData.Err = denied }, verify.Fail, "forbidden"},
		"a second directory":          {duplicates, reports(v1alpha1.ConditionDuplicateData), verify.Warn, "red/app: both IDs"},
		"a workspace awaits a choice": {duplicates, reports(v1alpha1.ConditionReady), verify.Warn, "red/app: both IDs"},
		"unlisted workspaces":         {duplicates, func(f *verify.Facts) { f.Workspaces.Err = denied }, verify.Fail, "forbidden"},
	}
}
