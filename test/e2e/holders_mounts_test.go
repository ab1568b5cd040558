package e2e_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
)

const lateBinding = `{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: late},
  provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}`

func claimsOutliveSandboxes(t *testing.T, w *holderWorld) {
	w.apply(t, lateBinding)
	w.createClaims(t, testClaim{name: "bound"}, testClaim{name: "unbound", class: "late"}, testClaim{name: "fuse", driver: fuseDriver, access: "ReadWriteMany"})
	claims := []string{"bound", "unbound", "fuse"}
	first := w.runTenants(t, "first", nil)
	first.each(t, func(t *testing.T, p *corev1.Pod) {
		w.mustGrant(t, p, claimMount("bound"), claimMount("unbound"), claimMount("fuse"))
		w.in(t, p, "sh", "-ec", "for dir in "+inPod+"/*; do mkdir $dir/"+p.Name+"; echo ${dir##*/} >$dir/"+p.Name+"/note; done")
	})
	w.awaitHolders(t, len(claims), anyHolder) // the two Pods share them
	w.removeAll(t, first[:]...)
	next := w.runTenants(t, "next", nil)
	w.noHolderLeft(t)
	for _, claim := range claims {
		for _, p := range first {
			if note, err := os.ReadFile(w.backing(claim, p.Name, "note")); err != nil || string(note) != claim+"\n" {
				t.Errorf("the note of %s in the volume %s is %q, %v", p.Name, claim, note, err)
			}
		}
	}

	next.each(t, func(t *testing.T, p *corev1.Pod) {
		w.mustGrant(t, p, claimMount("bound"), claimMount("unbound"), claimMount("fuse"),
			volumeMount("fuse/first-runc", "part", grant.ReadWrite), volumeMount("bound", "read-only", grant.ReadOnly))
		w.wantOutput(t, p, "cd "+inPod+"; cat bound/*/note unbound/*/note fuse/*/note part/note read-only/first-runc/note",
			"bound\nbound\nunbound\nunbound\nfuse\nfuse\nfuse\nbound\n")
		w.wantOutput(t, p, "cd "+inPod+"; echo more >part/"+p.Name+"; cat fuse/first-runc/"+p.Name, "more\n")
		if out := w.refused(t, p, "touch", inPod+"/read-only/new"); !strings.Contains(out, "Read-only") {
			t.Errorf("writing to a read-only mount: %s", out)
		}
	})
	w.removeAll(t, next[:]...)
	w.noHolderLeft(t)
}

// loadedImageIsMounted uses an image that was imported into containerd, as by `kind load`, under a name that the
// registry does not have.
func loadedImageIsMounted(t *testing.T, w *holderWorld) {
	addName := func(name string) {
		_, err := w.Run(t.Context(), "ctr", "-n", "k8s.io", "images", "tag", sandboxImage, name)
		must(t, err)
	}
	loaded := imageMount(registryHost+"/loaded:1", "loaded", grant.CopyOnWrite)
	addName(loaded.Source)
	p := w.waitReady(t, w.create(t, pooled(t, "loaded", nil)))
	w.request(t, p, loaded)
	w.awaitFailure(t, p, "loaded", grant.CodePullFailed, "kind load.*kinds.image.allowCached")

	w.upgrade(t, "kinds.image.allowCached=true")
	defer w.upgrade(t, "kinds.image.allowCached=false")
	w.awaitStatus(t, p, isMounted)
	workspace := w.asWorkspace(t, imageMount(loaded.Source, "work", grant.CopyOnWrite))
	w.mustGrant(t, p, loaded, workspace)
	w.in(t, p, "sh", "-c", "echo kept >"+workDir+"/new")
	fork := w.fork(t, w.save(t, workspace), "fork")
	w.mustGrant(t, p, loaded, workspace, fork)

	// Without the holder of the tag, containerd must know the image by its digest.
	w.mustGrant(t, p)
	w.noHolderLeft(t)
	w.request(t, p, fork)
	w.awaitFailure(t, p, "fork", grant.CodePullFailed, "images tag")
	addName(fork.Source)
	w.awaitStatus(t, p, isMounted)
	w.wantOutput(t, p, "cat "+inPod+"/fork/new", "kept\n")
	w.removeAll(t, p)
	w.noHolderLeft(t)
}

func imagesAreMounted(t *testing.T, w *holderWorld) {
	pods := w.runTenants(t, "tools", withPullSecret)
	stranger := w.create(t, pooled(t, "stranger", nil))
	ro, cow := imageMount(w.tools.reference, "ro", grant.ReadOnly), imageMount(w.tools.reference, "cow", grant.CopyOnWrite)
	pods.each(t, func(t *testing.T, p *corev1.Pod) {
		status := w.grant(t, p, ro, cow)
		if want := "image " + w.tools.digest; !isMounted(status) || status.Messages["ro"] != want || status.Messages["cow"] != want {
			t.Fatalf("the status is %+v, want the messages %q", status, want)
		}
		w.refused(t, p, "touch", inPod+"/ro/work/new")
		w.refused(t, p, "touch", inPod+"/cow/bin/new") // root's, as in a container
		w.wantOutput(t, p, "cd "+inPod+"; echo "+p.Name+" >cow/work/settings; echo new >cow/new; ro/bin/busybox cat ro/VERSION ro/work/settings; cow/bin/busybox cat cow/work/settings",
			"1.0\ndefault\n"+p.Name+"\n")

		env := w.asWorkspace(t, imageMount(w.tools.reference, "env", grant.CopyOnWrite))
		w.mustGrant(t, p, ro, cow, env)
		w.in(t, p, "sh", "-ec", "cd "+inPod+"/env; echo "+p.Name+" >work/settings; echo new >new")
		fork := w.fork(t, w.save(t, env), "fork")
		if want := grant.PinImage(w.tools.reference, w.tools.digest); fork.Source != want {
			t.Errorf("the fork's base is %s, want %s", fork.Source, want)
		}
		w.mustGrant(t, p, ro, cow, env, fork)
		w.wantOutput(t, p, "cd "+inPod+"; echo forked >fork/new; fork/bin/busybox cat fork/work/settings fork/new env/new", p.Name+"\nforked\nnew\n")
	})

	w.wantGreen(t)

	// One holder serves both references, and containerd has the image.
	w.request(t, w.waitReady(t, stranger), ro, imageMount(grant.PinImage(w.tools.reference, w.tools.digest), "pinned", grant.ReadOnly))
	for _, target := range []string{"ro", "pinned"} {
		w.awaitFailure(t, stranger, target, grant.CodePullFailed, "no basic auth credentials|401|[Uu]nauthorized")
	}
	w.insideOnce(t, stranger)

	shared := w.awaitHolders(t, 1, isServing)[0]
	holdersAreGuarded(t, w, shared)
	w.removeAll(t, pods[1], stranger)

	// The digest alone keeps that holder, but the tag is then resolved again.
	pinned := imageMount(grant.PinImage(w.tools.reference, w.tools.digest), "pinned", grant.ReadOnly)
	w.mustGrant(t, pods[0], pinned)
	w.awaitHolders(t, 1, func(h *corev1.Pod) bool {
		return h.UID == shared.UID && isServing(h) && h.Annotations[holder.TagExpiredAnnotation] == "true"
	})
	w.mustGrant(t, pods[0], pinned, ro)
	w.awaitHolders(t, 2, isServing)
	w.wantOutput(t, pods[0], "cd "+inPod+"; cat pinned/VERSION ro/VERSION", "1.0\n1.0\n")

	// An unmounted copy needs no holder, and gets its changes back with the next one.
	w.mustGrant(t, pods[0])
	w.noHolderLeft(t)
	w.mustGrant(t, pods[0], cow)
	w.wantOutput(t, pods[0], "cd "+inPod+"/cow; cat VERSION new", "1.0\nnew\n")
	w.removeAll(t, pods[0])
	w.noHolderLeft(t)
}

// podCreator lets the user mallory do anything with the Pods of the served namespace.
const podCreator = `
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: mallory, namespace: ` + runtimes + `}, rules: [{apiGroups: [""], verbs: ["*"],
  resources: [pods, pods/exec, pods/attach, pods/portforward, pods/ephemeralcontainers]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: mallory, namespace: ` + runtimes + `},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: mallory}, subjects: [{kind: User, name: mallory}]}`

// holdersAreGuarded has a user who may create Pods copy, change and enter a running holder.
func holdersAreGuarded(t *testing.T, w *holderWorld, genuine corev1.Pod) {
	w.apply(t, podCreator)
	copyWith := func(meta metav1.ObjectMeta) string {
		text, err := json.Marshal(corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: meta, Spec: genuine.Spec})
		must(t, err)
		return string(text)
	}
	const create = "create --dry-run=server -f -"
	asMallory := func(input, command string) (string, error) {
		return w.kubectl(t, input, append([]string{"-n", runtimes, "--as=mallory"}, strings.Fields(command)...)...)
	}
	if out, err := asMallory(copyWith(metav1.ObjectMeta{Name: "ordinary"}), create); err != nil {
		t.Fatalf("the user cannot create an ordinary Pod: %v: %s", err, out)
	}
	for _, attempt := range []struct{ what, input, command string }{
		{"take a holder's name", copyWith(metav1.ObjectMeta{Name: genuine.Name + "x", Labels: genuine.Labels}), create},
		{"take the name without the label", copyWith(metav1.ObjectMeta{Name: genuine.Name + "x"}), create},
		{"generate such a name", copyWith(metav1.ObjectMeta{GenerateName: holder.NamePrefix, Labels: genuine.Labels}), create},
		{"change a holder's key", "", "label --overwrite pod " + genuine.Name + " " + holder.Label + "=other"},
		{"change a holder's image", "", "set image pod/" + genuine.Name + " " + holder.Container + "=" + sandboxImage},
		{"exec into a holder", "", "exec " + genuine.Name + " -- ls " + holder.MountPath},
		{"attach to a holder", "", "attach --request-timeout=20s " + genuine.Name},
		{"debug a holder", "", "debug --profile=restricted --image=" + sandboxImage + " " + genuine.Name},
	} {
		if out, err := asMallory(attempt.input, attempt.command); err == nil || !strings.Contains(out, "ValidatingAdmissionPolicy") {
			t.Errorf("the policy lets a user %s: %v: %s", attempt.what, err, out)
		}
	}
}

// coldPod returns a Pod that has a volume at inPod, without Node Mounts.
func coldPod(t *testing.T, name string, source corev1.VolumeSource) *corev1.Pod {
	p := pooled(t, name, func(r *client.Runtime) { r.User, r.Group = tenantUID, tenantGID; withPullSecret(r) })
	p.Labels = nil
	p.Spec.Volumes = []corev1.Volume{{Name: "source", VolumeSource: source}}
	p.Spec.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "source", MountPath: inPod}}
	return p
}

func claimSource(name string) corev1.VolumeSource {
	return corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: name}}
}

func exclusiveClaimIsHandedOver(t *testing.T, w *holderWorld) {
	const claim, note = "exclusive", inPod + "/exclusive/note"
	w.createClaims(t, testClaim{name: claim, driver: fuseDriver, access: "ReadWriteOncePod"})
	pods := w.runTenants(t, claim, nil)
	w.mustGrant(t, pods[0], claimMount(claim))
	w.in(t, pods[0], "sh", "-c", "echo first >"+note)
	w.request(t, pods[1], claimMount(claim))
	w.awaitFailure(t, pods[1], claim, grant.CodeVolumeRefused, "ReadWriteOncePod")
	w.insideOnce(t, pods[1])

	w.removeAll(t, pods[0])
	w.awaitStatus(t, pods[1], isMounted)
	w.in(t, pods[1], "sh", "-c", "echo second >>"+note)
	w.removeAll(t, pods[1])

	ordinary := w.run(t, coldPod(t, "ordinary", claimSource(claim)))
	w.wantOutput(t, ordinary, "cat "+inPod+"/note", "first\nsecond\n")
	w.removeAll(t, ordinary)
	w.noHolderLeft(t)
}

// lingeringHoldersBlockNothing ends with uninstalling the release.
func lingeringHoldersBlockNothing(t *testing.T, w *holderWorld) {
	w.createClaims(t, testClaim{name: "deleted"}, testClaim{name: "kept", driver: fuseDriver, access: "ReadWriteMany"})
	leaveHolders := func(mounts ...grant.Mount) {
		p := w.run(t, pooled(t, "brief", withPullSecret))
		w.mustGrant(t, p, mounts...)
		w.removeAll(t, p)
		w.awaitHolders(t, len(mounts), isServing)
	}
	tools := imageMount(w.tools.reference, "tools", grant.ReadOnly)
	leaveHolders(claimMount("deleted"), claimMount("kept"), tools)
	w.mustKubectl(t, "delete", "pvc/deleted", "--timeout=1m")
	w.awaitHolders(t, 2, isServing)
	w.mustKubectl(t, "drain", w.Name(), "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=1m")
	w.noHolderLeft(t)
	w.mustKubectl(t, "uncordon", w.Name())

	leaveHolders(claimMount("kept"), tools)
	w.deleteTemporaryWorkspaces(t)
	w.mustHelm(t, "uninstall", helmRelease)
	w.noHolderLeft(t)
}

func allowedDriverAttaches(t *testing.T, w *holderWorld) {
	w.deployDriver(t, allowedDriver, true)
	w.awaitDriver(t, allowedDriver)
	w.createClaims(t, testClaim{name: "attached", driver: allowedDriver, access: "ReadWriteMany"})
	w.seed(t, "attached")
	p := w.run(t, pooled(t, "attached", nil))
	w.make(t, "MountBinding", p.Name, fields{"pods": fields{"name": p.Name}, "mounts": []fields{
		{"target": "attached", "persistentVolumeClaim": fields{"claimName": "attached"}, "readOnly": true},
	}})
	w.attachTo(t, w.Name())
	w.mustKubectl(t, "wait", "--for=condition=Ready", "--timeout=1m", "mountbindings/"+p.Name)
	w.wantOutput(t, p, "cat "+inPod+"/attached/name", "attached\n")
	w.removeAll(t, p)
	w.noHolderLeft(t)
}

// movedTagKeepsTheChanges reboots, because only then is a copy mounted again from a new holder's image.
func movedTagKeepsTheChanges(t *testing.T, w *holderWorld) {
	old := pushTools(t, "moving", "1.0")
	pods := w.runTenants(t, "moving", withPullSecret)
	for _, p := range pods {
		w.mustGrant(t, p, imageMount(old.reference, "cow", grant.CopyOnWrite))
		w.in(t, p, "sh", "-c", "echo kept >"+inPod+"/cow/new")
	}
	pushTools(t, "moving", "2.0")
	w.reboot(t, pods)
	pinned := grant.PinImage(old.reference, old.digest)
	for _, p := range pods {
		w.awaitFailure(t, p, "cow", grant.CodeMountFailed, pinned)
		w.request(t, p, imageMount(pinned, "cow", grant.CopyOnWrite))
		w.awaitStatus(t, p, isMounted)
		w.wantOutput(t, p, "cd "+inPod+"/cow; cat VERSION new", "1.0\nkept\n")
	}
	w.removeAll(t, pods[:]...)
	w.noHolderLeft(t)
}
