package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// These scripts continue from the plain copy and the snapshot that workspacesPage creates.
const (
	copySnapshotToPods = `
for pod in agent-1 agent-2 agent-3; do
  sed "s/^  name: sandbox\$/  name: $pod/" docs/first-mount.yaml | kubectl apply -f -
done
kubectl wait --for=condition=Ready pod/agent-1 pod/agent-2 pod/agent-3 -n datalayer-runtimes --timeout=5m
node-mounts grant agent-1 -n datalayer-runtimes --snapshot deps --workspace attempt --temporary --target app --wait
node-mounts grant agent-2 -n datalayer-runtimes --snapshot deps --target app --wait
kubectl exec agent-2 -n datalayer-runtimes -- cat /mnt/datalayer/app/node_modules/left-pad
kubectl apply -f - <<END
apiVersion: mounts.datalayer.io/v1alpha1
kind: MountBinding
metadata: {name: app, namespace: datalayer-runtimes}
spec:
  pods: {name: agent-3}
  mounts:
  - {target: app, snapshot: {name: deps}}
END
kubectl wait --for=condition=Ready mountbindings/app -n datalayer-runtimes --timeout=5m
`

	exportAndResetCopies = `
kubectl exec agent-1 -n datalayer-runtimes -- \
  sh -c 'cd /mnt/datalayer/app && echo fixed >>README.md && echo ok >test.txt'
kubectl exec agent-2 -n datalayer-runtimes -- rm /mnt/datalayer/app/README.md
node-mounts diff agent-1 app -n datalayer-runtimes   # M README.md, A node_modules/…, A test.txt
node-mounts snapshot agent-1 app best -n datalayer-runtimes --ttl 24h
node-mounts export --snapshot best -n datalayer-runtimes | tar t
node-mounts export --snapshot best -n datalayer-runtimes --path test.txt | cat
node-mounts reset agent-2 app -n datalayer-runtimes
`

	removeCopies = `
kubectl delete mountbindings app -n datalayer-runtimes
node-mounts delete snapshot deps -n datalayer-runtimes
node-mounts revoke agent-1 app -n datalayer-runtimes --wait
node-mounts delete workspace attempt -n datalayer-runtimes
kubectl delete pod agent-1 agent-2 agent-3 -n datalayer-runtimes --wait=false
node-mounts revoke sandbox app -n datalayer-runtimes --discard
`

	copyOtherBases = `
node-mounts grant sandbox -n datalayer-runtimes --kind empty --size 256Mi --target scratch --wait
node-mounts grant sandbox -n datalayer-runtimes --kind sharedFolder --source datasets/penguins \
  --mode cow --size 256Mi --target draft --wait
node-mounts revoke sandbox scratch draft -n datalayer-runtimes --discard
`
)

// firstMountManifest is the file that the guide creates its Pods from, with the tests' images.
func firstMountManifest(t *testing.T) []byte {
	text, err := os.ReadFile("../../docs/first-mount.yaml")
	must(t, err)
	return []byte(strings.NewReplacer(releasedImage, agentImage, "busybox:1.37", sandboxImage).Replace(string(text)))
}

// gVisorManifest replaces that file with a Pod under gVisor.
func gVisorManifest(t *testing.T) []byte {
	p := pooled(t, "sandbox", func(r *client.Runtime) {
		r.RuntimeClass, r.User, r.Group, r.ServiceAccount = gvisor, tenantUID, tenantGID, "default"
	})
	p.APIVersion, p.Kind = "v1", "Pod"
	text, err := yaml.Marshal(p)
	must(t, err)
	return text
}

// followCopyGuide runs the sections on plain copies and snapshots, and then uses their results in other Pods.
func followCopyGuide(t *testing.T, w *cowWorld, manifest []byte) {
	r := w.newGuideReader(t, manifest)
	follow := func(section string, patterns ...string) {
		t.Helper()
		out := r.follow(t, workspacesPage, section)
		for _, pattern := range patterns {
			if !regexp.MustCompile("(?m)" + pattern).MatchString(out) {
				t.Errorf("the output of %q does not match %q", section, pattern)
			}
		}
	}
	follow("1. Enable it")
	sandbox := w.waitReady(t, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: "sandbox"}})
	follow("Plain copies", w.commit[:7])
	w.wantOutput(t, sandbox, `[ "$(stat -c %u:%g `+appDir+` `+appDir+`/README.md | uniq)" = "$(id -u):$(id -g)" ]`, "")
	follow("Install dependencies once", `^NAME +READY +REASON +BASE +SIZE +AGE$`, `^deps +True +Stored +\S*app.*`+w.commit[:7]+`\S* +\d+Ki +\d+\w+$`)
	wantMatch(t, r.do(t, copySnapshotToPods), "^installed$")
	agents := map[string]*corev1.Pod{}
	for _, name := range []string{"agent-1", "agent-2", "agent-3"} {
		agents[name] = w.waitReady(t, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: name}})
	}
	wantMatch(t, r.do(t, exportAndResetCopies), "^M\tREADME.md\nA\tnode_modules/\nA\tnode_modules/left-pad\nA\ttest.txt$",
		"^README.md\nnode_modules/\nnode_modules/left-pad\ntest.txt\n.node-mounts-changes.jsonl$", "^ok$")

	const files = "cd " + appDir + "; cat README.md node_modules/left-pad"
	w.wantOutput(t, agents["agent-2"], files, "read me\ninstalled\n")
	w.wantStored(t, 3)
	w.mustKubectl(t, "patch", "mountsnapshot/best", "--type=merge", "-p", `{"spec": {"ttlSeconds": 1}}`)
	w.mustKubectl(t, "wait", "--for=delete", "--timeout=2m", "mountsnapshot/best")
	w.wantStored(t, 2)

	// removeCopies deletes the copies together with their snapshot, so check first that they outlive it.
	w.ok(t, 0, "delete", "snapshot", "deps", "-n", runtimes)
	w.wantStored(t, 1)
	w.wantOutput(t, agents["agent-1"], files, "read me\nfixed\ninstalled\n")
	w.in(t, agents["agent-2"], "rm", appDir+"/README.md")
	w.ok(t, 0, "reset", "agent-2", "app", "-n", runtimes)
	for _, p := range []*corev1.Pod{agents["agent-2"], agents["agent-3"]} {
		w.wantOutput(t, p, "echo more >"+appDir+"/more; "+files, "read me\ninstalled\n")
	}
	w.mustKubectl(t, "wait", "--for=condition=Ready", "--timeout=2m", "mountbindings/app")
	w.ok(t, 0, "snapshot", "agent-1", "app", "deps", "-n", runtimes)

	r.do(t, removeCopies)
	w.wantStored(t, 0)
	r.do(t, copyOtherBases)
	w.removeAll(t, sandbox, agents["agent-1"], agents["agent-2"], agents["agent-3"])
}

// newGuideReader returns a reader who has followed "Mount a home folder".
func (w *cowWorld) newGuideReader(t *testing.T, manifest []byte) reader {
	dir := t.TempDir()
	must(t, os.Mkdir(dir+"/docs", 0o755))
	must(t, os.WriteFile(dir+"/docs/first-mount.yaml", manifest, 0o644))
	must(t, os.WriteFile(dir+"/ca.crt", w.server.CA(), 0o644))
	must(t, os.MkdirAll(w.claim("datasets/penguins"), 0o755))
	if out, err := w.kubectl(t, string(manifest), "apply", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return reader{dir: dir, kubeconfig: w.Kubeconfig(), env: []string{"REPO=" + w.server.URL(w.repo.Name), "GIT_SSL_CAINFO=" + dir + "/ca.crt"}}
}

func (w *world) mustKubectl(t *testing.T, args ...string) {
	t.Helper()
	if out, err := w.kubectl(t, "", append(args, "-n", runtimes)...); err != nil {
		t.Fatalf("kubectl %q: %v: %s", args, err, out)
	}
}

// wantStored waits until count directories of the store have packs. A purge leaves only a tombstone.
func (w *world) wantStored(t *testing.T, count int) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the directories of the store", func(context.Context) error {
		found, err := filepath.Glob(filepath.Join(w.store.local(t, runtimes), "*", "packs", "*"))
		for i := range found {
			found[i] = filepath.Dir(found[i])
		}
		found = slices.Compact(found)
		if err == nil && len(found) != count {
			err = fmt.Errorf("they are %q; want %d", found, count)
		}
		return err
	}))
}

// gitWorksInACopy uses the agent's image for the sandboxes, because it has git.
func gitWorksInACopy(t *testing.T, w *cowWorld, _ tenants) {
	pods := w.runTenants(t, "git", func(r *client.Runtime) {
		r.Image, r.Command = agentImage, []string{"sh", "-c", `echo "$CA" >/tmp/ca.crt; trap exit TERM; sleep infinity & wait`}
		r.Env = []corev1.EnvVar{{Name: "CA", Value: string(w.server.CA())}, {Name: "GIT_SSL_CAINFO", Value: "/tmp/ca.crt"}}
	})
	upstream := w.repo.CommitFiles("next", map[string]string{"NEWS": "news\n"}, w.commit)
	pods.each(t, func(t *testing.T, p *corev1.Pod) {
		const git = "git -C " + appDir + " -c user.name=Ada -c user.email=ada@example.org "
		app := w.asWorkspace(t, w.app())
		w.mustGrant(t, p, app)
		w.wantOutput(t, p, git+"status --porcelain; "+git+"rev-parse HEAD; "+appDir+"/run.sh", w.commit+"\nran\n")
		w.wantOutput(t, p, git+"mv a moved; echo fixed >>"+appDir+"/README.md; "+git+"switch -qc "+p.Name+"; "+git+"commit -qam fix; "+git+"push -q origin "+p.Name, "")
		if got := w.repo.Git("show", p.Name+":README.md", p.Name+":moved/a/a/file0"); got != "read me\nfixed\na/a/a/file0" {
			t.Errorf("the pushed files have %q", got)
		}
		w.wantOutput(t, p, git+"fetch -q; "+git+"rev-parse origin/next; "+git+"status --porcelain", upstream+"\n")

		saved := w.save(t, app)
		w.mustGrant(t, p, app, w.fork(t, saved, "fork"), w.snapshotCopy(t, saved, "copy"))
		for _, target := range []string{"fork", "copy"} {
			w.wantOutput(t, p, "cd "+inPod+"/"+target+"; git fsck; git status --porcelain; git branch --show-current", p.Name+"\n")
		}
	})
	w.removeAll(t, pods[:]...)
}

func resetUnderAProcess(t *testing.T, w *cowWorld, pods tenants) {
	pods.each(t, func(t *testing.T, p *corev1.Pod) {
		w.ok(t, 0, "grant", p.Name, "-n", runtimes, "--kind=git", "--source", w.app().Source, "--revision", w.commit, "--mode=cow", "--size=64Mi", "--target=app", "--wait")
		defer w.in(t, p, "sh", "-c", "ls "+appDir+" || true") // or gVisor's cache keeps the Pod from its next user
		defer w.ok(t, 0, "revoke", p.Name, "app", "-n", runtimes, "--discard", "--wait")
		w.in(t, p, "sh", "-ec", "mkfifo /tmp/command /tmp/result; cd "+appDir+"; echo lost >README.md; "+
			"(read -r _ </tmp/command; set +e; touch late >/tmp/result 2>&1; read -r _ </tmp/command) </dev/null >/dev/null 2>&1 &")

		w.ok(t, 0, "reset", p.Name, "app", "-n", runtimes)
		want, failure := grant.CodeHeld, "Input/output error"
		if isCutOff := p.Spec.RuntimeClassName != nil; isCutOff {
			// ext4 takes a block beyond the end of its fenced device for a lack of memory.
			want, failure = "", "(Input/output error|Cannot allocate memory)"
		}
		if status, err := w.mountStatus(within(t, time.Minute), p); err != nil || status.Failed["app"] != want {
			t.Errorf("the status is %+v, %v", status, err)
		}
		wantMatch(t, w.in(t, p, "sh", "-ec", "echo >/tmp/command; cat /tmp/result"), `\Atouch: late: `+failure+`\n\z`)
		w.wantOutput(t, p, "cd "+appDir+"; echo kept >new; cat README.md", "read me\n")

		w.in(t, p, "sh", "-c", "echo >/tmp/command")
		w.awaitReady(t, p)
		w.wantOutput(t, p, "cd "+appDir+"; echo *; cat README.md new", "README.md a b c new run.sh\nread me\nkept\n")
		wantMatch(t, w.ok(t, 1, "diff", p.Name, "app", "-n", runtimes), "^error: WorkspaceRequired: ", "--temporary")
		must(t, node.Until(within(t, time.Minute), "the discarded copy's loop device to be detached", func(context.Context) error {
			if devices := loopDevices(p); len(devices) != 1 {
				return fmt.Errorf("the Pod has %q", devices)
			}
			return nil
		}))
	})
}
