package chart

import (
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/contract/storedir"
)

const withWorkspaces = "{copyOnWrite.enabled: true, controller: {enabled: true}}"

func TestTheWorkspaceControllerNeedsCopyOnWriteAStoreAndTheController(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]bool{
		"{}":                           true,
		"copyOnWrite.enabled: false":   false,
		`sharedVolume.claimName: ""`:   false,
		"controller: {enabled: false}": false,

		`{sharedVolume.claimName: "", store.url: "s3://acme"}`: true,
	} {
		r := must(t, least, withWorkspaces, values)
		deployed := slices.ContainsFunc(all[*appsv1.Deployment](r.objects), func(d *appsv1.Deployment) bool { return d.Name == fullname+"-workspaces" })
		if resolved := strings.Contains(r.text, "- --workspaces\n"); deployed != want || resolved != want {
			t.Errorf("%s: it is deployed: %t; MountBinding may name snapshots: %t", values, deployed, resolved)
		}
	}
}

func TestTheWorkspaceControllerGetsTheIdentityOfItsStore(t *testing.T) {
	t.Parallel()
	const sameAs = `sameAs: "s3://acme?endpoint=https://old"`
	for values, want := range map[string]string{
		"{sharedVolume.claimName: homes, store.generation: 1000000}": "--store-generation=1000000,--store-name=homes,--namespace",
		`store: {url: "s3://acme/?region=a", ` + sameAs + "}":        "--store-name=s3://acme,--store-same-as=s3://acme https://old,",
		`store: {url: "s3://other", ` + sameAs + "}":                 "--store-name=s3://other,--namespace",
	} {
		deployment := named[*appsv1.Deployment](t, must(t, least, withWorkspaces, values).objects, fullname+"-workspaces")
		if args := strings.Join(deployment.Spec.Template.Spec.Containers[0].Args, ","); !strings.Contains(args, want) {
			t.Errorf("%s: the arguments are %s, want %s", values, args, want)
		}
	}
}

func TestTheWorkspaceControllerHasOnlyItsDirectoryAndTheseRights(t *testing.T) {
	t.Parallel()
	r := must(t, least, withWorkspaces)
	mounts := named[*appsv1.Deployment](t, r.objects, fullname+"-workspaces").Spec.Template.Spec.Containers[0].VolumeMounts
	if len(mounts) != 1 || mounts[0].SubPath != storedir.Root {
		t.Errorf("it mounts %+v", mounts)
	}
	const account = namespace + "/" + fullname
	want := []string{
		"/system:serviceaccounts: get services/proxy[https:" + fullname + "-workspaces:exports] in " + namespace,
		account + "-controller: create,patch,delete workspaces.mounts.datalayer.io in " + runtimes,
		account + "-controller: list,watch mountsnapshots,workspaces,mountexports,retaineddata.mounts.datalayer.io in " + runtimes,
		account + "-workspaces: create events in " + namespace,
		account + "-workspaces: create leases.coordination.k8s.io in " + namespace,
		account + "-workspaces: create subjectaccessreviews.authorization.k8s.io in all namespaces",
		account + "-workspaces: create,patch events in " + runtimes,
		account + "-workspaces: create,patch events in default",
		account + "-workspaces: delete workspaces.mounts.datalayer.io in " + runtimes,
		account + "-workspaces: get customresourcedefinitions.apiextensions.k8s.io[mountsnapshots.mounts.datalayer.io workspaces.mounts.datalayer.io] in all namespaces",
		account + "-workspaces: get mountpolicies.mounts.datalayer.io in all namespaces",
		account + "-workspaces: get,list,watch namespaces in all namespaces",
		account + "-workspaces: get,list,watch nodes in all namespaces",
		account + "-workspaces: get,list,watch,create,update,patch,delete retaineddata.mounts.datalayer.io in all namespaces",
		account + "-workspaces: get,list,watch,delete,manage mountsnapshots,mountexports.mounts.datalayer.io in all namespaces",
		account + "-workspaces: get,list,watch,patch pods in " + runtimes,
		account + "-workspaces: get,list,watch,patch,manage workspaces.mounts.datalayer.io in all namespaces",
		account + "-workspaces: get,update leases.coordination.k8s.io[" + fullname + "-workspaces] in " + namespace,
		account + "-workspaces: list,watch mountbindings.mounts.datalayer.io in " + runtimes,
		account + "-workspaces: list,watch pods in " + namespace,
		account + "-workspaces: patch mountsnapshots.mounts.datalayer.io in all namespaces",
		account + "-workspaces: patch nodes in all namespaces",
		account + "-workspaces: update mountsnapshots/status,workspaces/status,mountexports/status.mounts.datalayer.io in all namespaces",
	}
	if got := slices.DeleteFunc(rights(t, r.objects), func(right string) bool { return !strings.Contains(right, "workspaces") }); !slices.Equal(got, want) {
		t.Errorf("the rights are\n%s", strings.Join(got, "\n"))
	}
}

// saveRequests returns patches of a Pod that carries both annotations of saves.
func saveRequests() []request {
	controller, writer := serviceAccount(namespace, fullname+"-workspaces", nodeTwo), serviceAccount("ops", "operator", "")
	tenant, agent := serviceAccount(runtimes, "datalayer-runtimes-sa", nodeOne), agentOn(nodeOne)
	ask, report := annotations(names.SaveRequests, "new"), annotations(names.WorkspaceReports, "new")
	return []request{
		{"the workspace controller requests", controller, ask, ""},
		{"the workspace controller removes its requests", controller, annotations(names.SaveRequests, nil), ""},
		{"the workspace controller reports", controller, report, mayNotReport},
		{"the workspace controller grants", controller, annotations(names.Mounts, "[]"), mayNotGrant},
		{"the workspace controller annotates", controller, annotations("example.org/note", "x"), onlyRequests},
		{"the workspace controller labels", controller, labels("a", "b"), onlyRequests},
		{"the workspace controller ends the Pod", controller, patch{"", map[string]any{"spec": map[string]any{"activeDeadlineSeconds": 1}}}, onlyRequests},
		{"the workspace controller requests through the status", controller, ask.through("status"), onlyRequests},
		{"an account of that name elsewhere requests", serviceAccount(runtimes, fullname+"-workspaces", ""), ask, mayNotRequest},
		{"an administrator requests", user{}, ask, mayNotRequest},
		{"a writer requests", writer, ask, mayNotRequest},
		{"a writer removes the requests", writer, annotations(names.SaveRequests, nil), mayNotRequest},
		{"a companion reports", tenant, report, mayNotReport},
		{"a writer reports", writer, report, mayNotReport},
		{"a companion requests through the status", tenant, ask.through("status"), mayNotRequest},
		{"a companion removes the requests", tenant, annotations(names.SaveRequests, nil), mayNotRequest},
		{"a companion removes the report", tenant, annotations(names.WorkspaceReports, nil), mayNotReport},
		{"the agent reports", agent, report, ""},
		{"the agent removes its report", agent, annotations(names.WorkspaceReports, nil), ""},
		{"the agent requests", agent, ask, mayNotRequest},
		{"another node's agent reports", agentOn(nodeTwo), report, onlyOwnNode},
	}
}

func saveAnnotations(t *testing.T, j *judge) {
	controller, writer, agent := serviceAccount(namespace, fullname+"-workspaces", ""), serviceAccount("ops", "operator", ""), agentOn(nodeOne)
	for _, r := range saveRequests() {
		t.Run(r.what, func(t *testing.T) {
			p := j.put(t, runtimes, gatewayPod(), "")
			ok(t, j.patch(t.Context(), j.as(t, controller), p, annotations(names.SaveRequests, "old")))
			ok(t, j.patch(t.Context(), j.as(t, agent), p, annotations(names.WorkspaceReports, "old")))
			verdict(t, j.patch(t.Context(), j.as(t, r.who), p, r.patch), r.refusal)
		})
	}
	for key, refusal := range map[string]string{names.SaveRequests: mayNotRequest, names.WorkspaceReports: mayNotReport} {
		p := gatewayPod()
		p.Spec.NodeName = ""
		p = j.put(t, runtimes, p, "")
		binding := &corev1.Binding{
			ObjectMeta: metav1.ObjectMeta{Name: p.Name, Annotations: map[string]string{key: "{}"}},
			Target:     corev1.ObjectReference{Kind: "Node", Name: nodeOne},
		}
		verdict(t, j.as(t, writer).CoreV1().Pods(runtimes).Bind(t.Context(), binding, metav1.CreateOptions{}), refusal)
		p = gatewayPod()
		p.Annotations = binding.Annotations
		verdict(t, j.create(t.Context(), j.as(t, writer), runtimes, p, true), refusal)
	}
	verdict(t, j.create(t.Context(), j.as(t, controller), runtimes, gatewayPod(), true), onlyRequests)
}

// On GKE, system:authenticated is every Google account (GCP-2024-003).
func TestNoRoleIsBoundToEveryUser(t *testing.T) {
	t.Parallel()
	var subjects []rbacv1.Subject
	for _, o := range must(t, least, withWorkspaces).objects {
		switch binding := o.(type) {
		case *rbacv1.RoleBinding:
			subjects = append(subjects, binding.Subjects...)
		case *rbacv1.ClusterRoleBinding:
			subjects = append(subjects, binding.Subjects...)
		}
	}
	bound := map[string]int{}
	for _, s := range subjects {
		bound[s.Name]++
	}
	if bound["system:authenticated"]+bound["system:unauthenticated"] > 0 || bound["system:serviceaccounts"] != 2 {
		t.Errorf("the subjects of the bindings are %v", bound)
	}
}
