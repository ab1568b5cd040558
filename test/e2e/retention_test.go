package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const retentionPage = "docs/operations/delete.md"

// workspaceManifest returns a workspace that a service keeps for a user. base has further fields of its spec.
func workspaceManifest(name, user, base string) string {
	return fmt.Sprintf(`---
{apiVersion: mounts.datalayer.io/v1alpha1, kind: Workspace, metadata: {name: %s, namespace: %s}, spec: {user: %s, size: 64Mi, %s}}
`, name, runtimes, user, base)
}

// workspaceBinding mounts the workspace at "work", with a binding that has the Pod's name.
func workspaceBinding(p *corev1.Pod, workspace, user string) string {
	return bindingManifest(p.Name, fmt.Sprintf("user: %s, pods: {name: %s}, mounts: [{target: work, workspace: {name: %s}}]", user, p.Name, workspace)) + "\n"
}

// admin runs scripts as a cluster administrator, in the namespace of the Pods.
func (c twoNodes) admin(t *testing.T) reader {
	r := reader{dir: t.TempDir(), kubeconfig: c.first.Kubeconfig()}
	r.do(t, `cp "$KUBECONFIG" admin.kubeconfig; KUBECONFIG=admin.kubeconfig kubectl config set-context --current --namespace=`+runtimes)
	r.kubeconfig = r.dir + "/admin.kubeconfig"
	return r
}

func (r reader) pipe(t *testing.T, input, script string) {
	t.Helper()
	if out, err := r.run(t, script, input); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// until repeats a command until it prints a line that matches a basic regular expression.
func (r reader) until(t *testing.T, command, pattern string) {
	t.Helper()
	r.do(t, fmt.Sprintf(`for try in $(seq 600); do %[1]s >out 2>&1 || true; if grep -q '%[2]s' out; then exit; fi; sleep 0.2; done; cat out; exit 1`, command, pattern))
}

func (r reader) awaitReason(t *testing.T, object, reason string) {
	t.Helper()
	r.until(t, "kubectl get "+object+` -o jsonpath='{.status.conditions[?(@.type=="Ready")].reason}'`, "^"+reason+"$")
}

// wantNotes waits for the binding that has the Pod's name, and checks the file "notes".
func (w *cowWorld) wantNotes(t *testing.T, p *corev1.Pod, notes string) {
	t.Helper()
	w.awaitBindingReady(t, p.Name)
	w.wantOutput(t, p, "cd "+inPod+"/work; [ ! -e notes ] || cat notes", notes)
}

// purgeAll deletes all snapshots, and purges them and whatever is retained.
func (w *cowWorld) purgeAll(t *testing.T) {
	t.Helper()
	reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig()}.do(t, `names() { kubectl get $1 -n `+runtimes+` -o jsonpath='{.items[*].metadata.name}'; }
for name in $(names mountsnapshots); do node-mounts delete snapshot $name -n `+runtimes+`; done
for name in $(names retaineddata); do node-mounts retained purge $name -n `+runtimes+`; done`)
}

// replacedWorkspaceKeepsItsFiles recreates a Workspace under a running Pod, and then gives its name to another user.
func replacedWorkspaceKeepsItsFiles(t *testing.T, c twoNodes) {
	admin := c.admin(t)
	p := c.second.create(t, c.second.here(pooled(t, "replaced", nil)))
	next := c.first.run(t, c.first.here(pooled(t, "replaced-next", nil)))
	p = c.second.waitReady(t, p)
	base := fmt.Sprintf("git: {url: %q, commit: %q}", c.first.app().Source, c.first.commit)
	manifests := workspaceManifest("replaced", "ada", base) + workspaceBinding(p, "replaced", "ada")
	c.first.apply(t, manifests)
	c.second.wantNotes(t, p, "")
	c.second.in(t, p, "sh", "-ec", "echo unsaved >"+inPod+"/work/notes")

	admin.pipe(t, manifests, "kubectl replace --force -f -")
	c.second.wantNotes(t, p, "unsaved\n")
	admin.until(t, "kubectl get events --field-selector involvedObject.name=replaced", v1alpha1.EventAdopted)

	admin.do(t, "kubectl delete mountbinding/replaced workspace/replaced")
	c.first.apply(t, workspaceManifest("replaced", "bob", base)+workspaceBinding(next, "replaced", "bob"))
	c.first.wantNotes(t, next, "")
	admin.do(t, "kubectl delete mountbinding replaced-next; node-mounts delete workspace replaced")

	// A template with only a size takes the base from the retained data.
	admin.until(t, "node-mounts retained list", " replaced  *ada ")
	c.first.applyBinding(t, next.Name, "user: ada, pods: {name: "+next.Name+"}, mounts: [{target: work, workspace: {name: replaced, template: {size: 32Mi}}}]")
	c.first.wantNotes(t, next, "unsaved\n")
	c.first.wantOutput(t, next, "cat "+inPod+"/work/README.md", "read me\n")
	admin.do(t, "kubectl delete mountbinding replaced-next; node-mounts delete workspace replaced")
}

// restoring is a cluster in which Ada has the workspace "app" and its snapshot "prepared", and a backup of both objects.
type restoring struct {
	twoNodes
	reader
}

// restoreStep is a subtest that continues where the one before has ended.
type restoreStep struct {
	name string
	test func(restoring, *testing.T)
}

// TestDataOutlivesItsObjects deletes objects, their namespace, their CRDs and their cluster, and restores them as a
// backup tool does.
//
//soak:only workspaces
func TestDataOutlivesItsObjects(t *testing.T) {
	volume, backups := t.TempDir(), t.TempDir()
	runCluster := func(name string, steps ...restoreStep) bool {
		return t.Run(name, func(t *testing.T) {
			c := newTwoNodes(t, map[string]string{claimPath: volume})
			r := restoring{c, c.admin(t)}
			r.dir = backups
			for _, step := range steps {
				passed := t.Run(step.name, func(t *testing.T) {
					defer c.logIfFailed(t)
					step.test(r, t)
				})
				if !passed {
					return
				}
			}
		})
	}
	passed := runCluster("in one cluster",
		restoreStep{"the guide", restoring.followGuide},
		restoreStep{"a Workspace alone is replaced once it is unmounted", restoring.replaceMounted},
		restoreStep{"objects are restored without UID and status", restoring.restoreObjects},
		restoreStep{"a restored status selects no directory", restoring.restoreStatus},
		restoreStep{"the CRDs are recreated", restoring.recreateCRDs},
		restoreStep{"the namespace is recreated", restoring.recreateNamespace},
	)
	if passed {
		runCluster("in a new cluster",
			restoreStep{"the objects are restored", restoring.restoreIntoNewCluster},
			restoreStep{"another team gets the namespace's name", restoring.reuseNamespace},
		)
	}
}

func (r restoring) followGuide(t *testing.T) {
	r.first.run(t, r.first.here(pooled(t, "sandbox", nil)))
	wantMatch(t, r.follow(t, retentionPage, "Bring a deleted workspace back"), "^workspace/notes created with its retained files", "^half done$")
	wantMatch(t, r.follow(t, retentionPage, "See and purge retained data"), "^workspace/notes deleted: its files are purged$")
	r.first.wantStored(t, 0)
}

// replaceMounted also creates the objects of the later steps.
func (r restoring) replaceMounted(t *testing.T) {
	p := r.second.run(t, r.second.here(pooled(t, "writer", nil)))
	r.first.apply(t, workspaceManifest("app", "ada", "")+workspaceBinding(p, "app", "ada"))
	r.second.wantNotes(t, p, "")
	r.second.in(t, p, "sh", "-ec", "echo prepared >"+inPod+"/work/notes")
	r.do(t, "node-mounts snapshot --workspace app prepared")
	r.second.in(t, p, "sh", "-ec", "echo later >>"+inPod+"/work/notes")

	// This manifest has the finalizer, the UID and the status.
	r.pipe(t, workspaceBinding(p, "app", "ada"), `cat >binding.yaml
kubectl get workspace app -o yaml | kubectl replace --force -f - &
kubectl wait --for=jsonpath='{.metadata.deletionTimestamp}' workspace/app
kubectl exec writer -- grep later `+inPod+`/work/notes
kubectl delete -f binding.yaml
wait $!
kubectl apply -f binding.yaml`)
	r.second.wantNotes(t, p, "prepared\nlater\n")
	r.do(t, `kubectl delete mountbinding writer
kubectl get workspaces,mountsnapshots -o json | python3 -c '
import json, sys
backup = json.load(sys.stdin)
for o in backup["items"]:
    del o["status"]
    o["metadata"] = {k: v for k, v in o["metadata"].items() if k in ("name", "namespace", "labels", "annotations", "finalizers")}
json.dump(backup, sys.stdout)' >backup.json`)
}

// wantFiles mounts the workspace on one node, and a copy of the snapshot on the other. It leaves the Pods running.
func (r restoring) wantFiles(t *testing.T) {
	t.Helper()
	resumed := r.first.run(t, r.first.here(pooled(t, "resumed", nil)))
	copied := r.second.run(t, r.second.here(pooled(t, "copied", nil)))
	r.first.apply(t, workspaceBinding(resumed, "app", "ada"))
	r.first.applyBinding(t, copied.Name, "user: ada, pods: {name: copied}, mounts: [{target: work, snapshot: {name: prepared}}]")
	r.first.wantNotes(t, resumed, "prepared\nlater\n")
	r.second.wantNotes(t, copied, "prepared\n")
}

func (r restoring) restoreObjects(t *testing.T) {
	r.do(t, "kubectl delete -f backup.json; kubectl create -f backup.json")
	r.wantFiles(t)
	r.do(t, "kubectl delete mountbindings --all")
}

// restoreStatus gives Bob's Workspace the status that Ada's had under the same name, and both objects her annotations.
func (r restoring) restoreStatus(t *testing.T) {
	p := r.second.run(t, r.second.here(pooled(t, "bobs", nil)))
	r.do(t, `kubectl get workspace app -o jsonpath='{"{"}"status": {.status}{"}"}' >status.json
kubectl delete -f backup.json
sed 's/"user": "ada"/"user": "bob"/g' backup.json | kubectl create -f -`)
	r.awaitReason(t, "workspace/app", v1alpha1.ReasonRetainedDataNotFound)
	r.do(t, `kubectl annotate workspace app `+v1alpha1.StoreIDAnnotation+`-
kubectl wait --for=condition=Ready --timeout=2m workspace/app
kubectl patch workspace app --subresource=status --type=merge --patch-file=status.json`)
	r.first.apply(t, workspaceBinding(p, "app", "bob"))
	r.second.wantNotes(t, p, "")
	r.awaitReason(t, "mountsnapshot/prepared", v1alpha1.ReasonRetainedDataNotFound)
	r.do(t, `kubectl delete mountbindings --all
node-mounts delete workspace app
node-mounts delete snapshot prepared
kubectl create -f backup.json`)
}

// createNamespace creates the deleted namespace again, with the chart's objects, and restores the backup into it.
func (r restoring) createNamespace(t *testing.T) {
	t.Helper()
	r.do(t, "kubectl create namespace "+runtimes+"; kubectl create serviceaccount datalayer-runtimes-sa")
	r.first.upgrade(t, "controller.retention=168h")
	r.restoreAndWait(t)
}

// restoreAndWait creates the objects, which must wait for an administrator.
func (r restoring) restoreAndWait(t *testing.T) {
	t.Helper()
	r.do(t, "kubectl create -f backup.json")
	r.awaitReason(t, "workspace/app", v1alpha1.ReasonAdoptionNotAllowed)
	r.awaitReason(t, "mountsnapshot/prepared", v1alpha1.ReasonAdoptionNotAllowed)
	r.until(t, "node-mounts retained list -n "+system+" | grep -c ' ada '", "^2$")
}

func (r restoring) recreateNamespace(t *testing.T) {
	t.Run("before", func(t *testing.T) {
		r.wantFiles(t)
		r.do(t, "kubectl exec resumed -- sh -c 'echo unsaved >"+inPod+"/work/last'; kubectl delete namespace "+runtimes)
	})
	r.createNamespace(t)
	r.follow(t, recoveryPage, "Allow adoption in a new namespace or cluster")
	r.wantFiles(t)
	wantMatch(t, r.do(t, "kubectl exec resumed -- cat "+inPod+"/work/last"), "^unsaved$")
}

func (r restoring) recreateCRDs(t *testing.T) {
	r.do(t, `kubectl wait --for=condition=Ready --timeout=2m -f backup.json
kubectl get crd -o name | grep mounts.datalayer.io | xargs kubectl delete`)
	r.first.upgrade(t, "controller.retention=168h")
	r.do(t, "kubectl rollout restart deployment -n "+system+"; kubectl rollout status deployment -n "+system)
	r.until(t, "kubectl apply -f backup.json && echo restored", "^restored$")
	r.wantFiles(t)
	r.do(t, "kubectl delete mountbindings --all")
}

// restoreIntoNewCluster allows the adoption with kubectl, which takes effect once the old cluster is declared stopped.
func (r restoring) restoreIntoNewCluster(t *testing.T) {
	r.restoreAndWait(t)
	wantMatch(t, r.do(t, "node-mounts retained list -n "+system), "^"+runtimes+" +Workspace +app +ada .* OtherCluster +on request ")
	r.do(t, strings.TrimPrefix(codeBlocks(t, recoveryPage, "console")[0], "$ "))
	findCluster := "OLD_CLUSTER=$(kubectl get retaineddata -n " + system + " -o jsonpath='{.items[0].data.cluster}')\n"
	r.do(t, findCluster+strings.TrimPrefix(codeBlocks(t, recoveryPage, "console")[1], "$ "))
	r.wantFiles(t)
}

// reuseNamespace gives a team all rights in the namespace and on it. It uses the same names, and gets no file.
func (r restoring) reuseNamespace(t *testing.T) {
	r.do(t, "kubectl delete namespace "+runtimes)
	r.createNamespace(t)
	r.do(t, "kubectl create serviceaccount team; kubectl create rolebinding team --clusterrole=cluster-admin --serviceaccount="+runtimes+":team")
	team := r.saveKubeconfig(t, runtimes, "team")
	team.do(t, `kubectl annotate namespace `+runtimes+` mounts.datalayer.io/adopt-into=$(kubectl get namespace `+runtimes+` -o jsonpath='{.metadata.uid}')`)
	if out, err := team.run(t, "node-mounts retained allow "+runtimes, ""); err == nil {
		t.Errorf("the team may allow the adoption:\n%s", out)
	}
	wantMatch(t, team.do(t, "node-mounts retained list"), "^no data is retained$")

	p := r.second.run(t, r.second.here(pooled(t, "stranger", nil)))
	r.first.apply(t, workspaceBinding(p, "app", "ada"))
	r.awaitReason(t, "mountbinding/stranger", v1alpha1.ReasonAdoptionNotAllowed)
	r.second.refused(t, p, "ls", inPod+"/work")
	// Deleting the object that waits must not purge what it waits for.
	r.do(t, "node-mounts delete snapshot prepared; node-mounts retained purge prepared -n "+system+"; node-mounts retained purge app -n "+system)
	r.awaitReason(t, "mountbinding/stranger", v1alpha1.ReasonRetainedDataNotFound)
	r.do(t, "kubectl annotate workspace app "+v1alpha1.StoreIDAnnotation+"-")
	r.second.wantNotes(t, p, "")
}
