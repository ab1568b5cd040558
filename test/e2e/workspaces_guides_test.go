package e2e_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const workspacesPage, exportPage = "docs/guides/workspaces.md", "docs/guides/export.md"

const historyPage, workspacesReference = "docs/guides/history.md", "docs/reference/workspaces.md"

func wantMatch(t *testing.T, out string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(out) {
			t.Errorf("%q does not match:\n%s", pattern, out)
		}
	}
}

// followWorkspaceGuides runs the numbered sections of one page, and the commands of the others.
func followWorkspaceGuides(t *testing.T, w *cowWorld, manifest []byte) {
	// sleep ignores SIGTERM.
	r := w.newGuideReader(t, []byte(strings.Replace(string(manifest), "\n  initContainers:\n  - name", "\n  terminationGracePeriodSeconds: 1\n  initContainers:\n  - name", 1)))
	sandbox := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: "sandbox"}}
	r.follow(t, workspacesPage, "1. Enable it")
	w.waitReady(t, sandbox)
	wantMatch(t, r.follow(t, workspacesPage, "2. Create a workspace, and work in it"), "^workspace/ada created: base .*"+w.commit[:7])
	wantMatch(t, r.follow(t, workspacesPage, "3. Continue in another Pod"), "^half done$")
	sandbox = w.waitReady(t, sandbox)
	wantMatch(t, r.follow(t, workspacesPage, "4. Save it, and take a snapshot"), `^ada +Mounted +\S*app.* 512Mi +\w+ +\d+% +sandbox +True +\d+s +\w+$`, "^mountsnapshot/half-done stored")

	local := r
	local.kubeconfig = filepath.Join(r.dir, "kubeconfig")
	local.do(t, "cp "+w.Kubeconfig()+" $KUBECONFIG; kubectl config set-context --current --namespace="+runtimes+`
node-mounts grant sandbox --workspace ada --target app --wait
kubectl exec sandbox -- sh -ec 'cd `+appDir+`; echo fixed >>README.md; rm -r b notes; echo ok >test.txt'
node-mounts save ada
node-mounts snapshot --workspace ada best`)
	const changes = "M\tREADME.md\nD\tb/\nA\ttest.txt\n"
	const sinceFirst = "M\tREADME.md\nD\tb/\nD\tnotes\nA\ttest.txt\n"
	wantMatch(t, local.follow(t, exportPage, ""), `^file .* README.md$`, "(?s)^half done\n.*^"+changes+".*^"+sinceFirst+".*^"+changes)
	wantMatch(t, r.do(t, "git apply --numstat changes.patch"), "^1\t0\tREADME.md$", "^0\t\\d+\tb/", "^1\t0\ttest.txt$")
	wantMatch(t, r.do(t, "mkdir changes; tar -xf changes.tar -C changes; cat test.txt changes/README.md changes/.node-mounts-changes.jsonl"),
		`\Aok\nread me\nfixed\n`, `^{"path":"b/","type":"D"}$`)
	local.do(t, "node-mounts delete snapshot best; node-mounts revoke sandbox app --wait")

	wantMatch(t, local.follow(t, historyPage, "Rewind with the CLI"), "(?s)^D\tdraft\nOnce upon a time\n.*rewound.*^Once upon a time\n.*story pinned.*story unpinned.*^  mountsnapshot/first-draft,")
	wantMatch(t, local.follow(t, historyPage, "Fork with the CLI"), "(?s)^M\tmain\n.*^D\tmain\n.*project promoted.*^fixed$")

	r.follow(t, workspacesPage, "5. Delete it")
	w.wantStored(t, 0)
	w.removeAll(t, sandbox)
}

// service is the narrow account of the Python guide, with agent-sandbox's SDK.
type service struct {
	twoNodes
	reader
}

const servicePrelude = `
import io, subprocess, sys, tarfile
import pytest
from k8s_agent_sandbox import SandboxClient
from node_mounts import Client, PolicyDeniedError, Workspace, object_name

namespace = "datalayer-runtimes"
sandboxes, mounts = SandboxClient(), Client(policy="assistants", namespace=namespace)
home = Workspace("agent", "ada", size="64Mi")
`

// python runs statements after servicePrelude, and returns what they print.
func (s service) python(t *testing.T, statements string) string {
	t.Helper()
	out, err := s.run(t, `"$VENV/bin/python" -W error::UserWarning -`, servicePrelude+statements)
	if err != nil {
		t.Fatalf("%s: %v\n%s", statements, err, out)
	}
	return out
}

// newService installs agent-sandbox and the account, unless an earlier call has.
func (c twoNodes) newService(t *testing.T) service {
	r := reader{dir: t.TempDir(), kubeconfig: c.first.Kubeconfig()}
	if _, err := r.run(t, "kubectl get namespace assistants", ""); err != nil {
		for _, w := range []*cowWorld{c.first, c.second} {
			tag(t, w.Node, sandboxImage, "docker.io/library/busybox:1.37")
			tag(t, w.Node, agentImage, releasedImage)
		}
		c.first.agentSandbox(t)
		r.do(t, "kubectl create secret generic ada-keys -n "+runtimes) // the page expects the quickstart's
		r.follow(t, pythonPage, "2. Give your service its rights")
	}
	return service{c, r.saveKubeconfig(t, "assistants", "service")}
}

// createPool creates the guide's pool with one Pod on a node, and without keys.
func (w *world) createPool(t *testing.T, class string) guideUser {
	u := guideUser{w, w.Name(), class}
	u.kubectl(t, strings.NewReplacer("replicas: 2", "replicas: 1", " --env-from=keys,", "",
		"      automountServiceAccountToken", "      nodeSelector: {kubernetes.io/hostname: "+w.Name()+"}\n      automountServiceAccountToken",
	).Replace(u.block(t, "SandboxWarmPool")), "apply", "-f", "-")
	return u
}

// claim mounts the workspace as the home of a warm sandbox, after the statements in before.
func (s service) claim(t *testing.T, pool guideUser, before string) *corev1.Pod {
	t.Helper()
	pool.kubectl(t, "", "wait", "--for=jsonpath={.status.readyReplicas}=1", "--timeout=120s", "sandboxwarmpool/"+pool.name+"-applications")
	warm := pool.w.pods(t, runtimes, "", "spec.nodeName="+pool.name)
	p := awaitHome(t, pool, strings.TrimSpace(s.python(t, before+fmt.Sprintf(`
sandbox = sandboxes.create_sandbox("%s-applications", namespace=namespace, claim_name=%[1]q)
mounts.mount(sandbox, home, user="ada")
print(sandbox.get_pod_name())`, pool.name))))
	if !slices.ContainsFunc(warm, func(other corev1.Pod) bool { return other.UID == p.UID }) {
		t.Errorf("%s was not warm", p.Name)
	}
	return p
}

// awaitHome waits until a sandbox's application runs in its home.
func awaitHome(t *testing.T, pool guideUser, name string) *corev1.Pod {
	t.Helper()
	pool.awaitOutput(t, name, time.Minute, `readlink /proc/1/cwd; tr '\0' '\n' </proc/1/environ | grep ^HOME=`, "/home/agent\nHOME=/home/agent\n")
	p, err := pool.w.api.CoreV1().Pods(runtimes).Get(t.Context(), name, metav1.GetOptions{})
	must(t, err)
	return p
}

// workspaceFollowsClaims works under the runtime class from on the second node, and continues under to on the first.
func workspaceFollowsClaims(t *testing.T, c twoNodes, from, to string) {
	s := c.newService(t)
	first, second := c.second.createPool(t, from), c.first.createPool(t, to)
	defer c.first.mustKubectl(t, "delete", "sandboxclaims,sandboxwarmpools,sandboxtemplates", "--all", "--cascade=foreground", "--timeout=2m")
	p := s.claim(t, first, "")
	c.second.in(t, p, "sh", "-ec", "cd; echo ok >test.txt; "+edits)
	addAttributes(t, c.second.Path(c.second.mountPath(p, "agent")))
	c.second.copyMount(t, p, "agent", "ada")

	s.do(t, strings.ReplaceAll(first.block(t, "Suspended"), "--timeout=10m", "--timeout=1m"))
	c.second.leftNothing(t, p)
	p = awaitHome(t, first, p.Name)
	c.second.wantCopy(t, p, "agent", "ada", "")

	c.second.in(t, p, "sh", "-ec", "cd; mv private moved; rm soft; echo later >>old")
	c.second.copyMount(t, p, "agent", "ada")
	p = s.claim(t, second, fmt.Sprintf("sandboxes.delete_sandbox(%q, namespace)", first.name))
	c.first.wantCopy(t, p, "agent", "ada", documentedDifferences)

	t.Run("only its user gets the result", func(t *testing.T) { onlyItsUserReads(t, s, second.name) })
	s.python(t, fmt.Sprintf(`sandboxes.delete_sandbox(%q, namespace)
mounts.delete_workspace("ada", user="ada")
mounts.delete_snapshot("best", user="ada")`, second.name))
}

// documentedDifferences is what rsync says of the device and the attribute that a restore omits.
const documentedDifferences = "cD+++++++++ device\n.f........x test.txt\n"

// addAttributes adds what busybox cannot.
func addAttributes(t *testing.T, dir string) {
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x06\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\xd2\x04\x00\x00" + // user::rw-, user:1234:r--
		"\x04\x00\x04\x00\xff\xff\xff\xff" + "\x10\x00\x04\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff" // group::r--, mask::r--, other::---
	must(t, unix.Setxattr(dir+"/old", "system.posix_acl_access", []byte(acl), 0))
	must(t, unix.Setxattr(dir+"/team", "system.posix_acl_default", []byte(acl), 0))
	must(t, unix.Setxattr(dir+"/old", "user.origin", []byte("kept"), 0))
	must(t, unix.Setxattr(dir+"/test.txt", "trusted.origin", []byte("omitted"), 0))
	must(t, unix.Mknod(dir+"/device", unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))))
	must(t, unix.Mkfifo(dir+"/fifo", 0o600))
}

// onlyItsUserReads runs the Python example of the page on exports, and the same calls for another user.
func onlyItsUserReads(t *testing.T, s service, claim string) {
	out := s.python(t, `with pytest.warns(UserWarning, match='FilesOmitted.*"device"'):
    mounts.snapshot_workspace("ada", name="best", user="ada")
import warnings
warnings.filterwarnings("ignore", "FilesOmitted|ResultIncomplete")
`+codeBlocks(t, exportPage, "python")[0]+fmt.Sprintf(`
sys.stdout.flush()
print(tarfile.open("changes.tar").extractfile("old").read())
sandbox = sandboxes.get_sandbox(%q, namespace)
adas, best = (object_name("assistants", "ada", name) for name in ("ada", "best"))
for call in [
    lambda: mounts.mount(sandbox, Workspace("stolen", adas), user="bob"),
    lambda: mounts.checkpoints(adas, user="bob"),
    lambda: mounts.read("test.txt", workspace=adas, user="bob"),
    lambda: mounts.archive(io.BytesIO(), workspace=adas, user="bob"),
    lambda: mounts.diff(workspace=adas, user="bob"),
    lambda: mounts.export(io.BytesIO(), workspace=adas, user="bob"),
    lambda: mounts.export(io.BytesIO(), snapshot=best, user="bob"),
    lambda: mounts.snapshot_workspace(adas, user="bob"),
    lambda: mounts.delete_workspace(adas, user="bob"),
]:
    with pytest.raises(PolicyDeniedError):
        call()`, claim))
	wantMatch(t, out, "^A 'moved/key'$", "^ok$", `^b'old\\nlater\\n'$`)
}

// largerSizeIsAppliedOrRefused grows a mounted workspace. A node without CAP_SYS_RESOURCE cannot do that in place.
func largerSizeIsAppliedOrRefused(t *testing.T, c twoNodes) {
	w := c.second
	p := w.run(t, w.here(pooled(t, "growing", nil)))
	grow := []string{"grant", p.Name, "-n", runtimes, "--workspace=growing", "--target=work", "--wait", "--size=64Mi"}
	w.ok(t, 0, slices.Concat(grow, []string{"--size=16Mi"})...)
	if out, err := w.command(within(t, 2*time.Minute), grow...); err != nil {
		wantMatch(t, out, "^error: NotGrown: work: it is mounted with 16Mi instead of 64Mi: .*cannot grow")
		w.in(t, p, "touch", inPod+"/work/still-mounted")
		w.ok(t, 0, "revoke", p.Name, "work", "-n", runtimes, "--wait")
		w.ok(t, 0, grow...)
	}
	w.in(t, p, "dd", "if=/dev/zero", "of="+inPod+"/work/large", "bs=1M", "count=32")
}
