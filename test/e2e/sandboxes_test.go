package e2e_test

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/node"
)

// sandboxes are the manifests of kubernetes-sigs/agent-sandbox, its definitions first.
func sandboxes(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(installed("test-images", "agent-sandbox/*.yaml"))
	must(t, err)
	definition := func(file string) int {
		return map[bool]int{true: 0, false: 1}[strings.Contains(filepath.Base(file), "agents.x-k8s.io_")]
	}
	slices.SortStableFunc(files, func(a, b string) int { return definition(a) - definition(b) })
	return files
}

// agentSandboxManifest joins them, with the tests' image.
func agentSandboxManifest(t *testing.T) string {
	t.Helper()
	var documents []string
	for _, file := range sandboxes(t) {
		text, err := os.ReadFile(file)
		must(t, err)
		documents = append(documents, string(text))
	}
	return strings.ReplaceAll(strings.Join(documents, "\n---\n"),
		"ko://sigs.k8s.io/agent-sandbox/cmd/agent-sandbox-controller", "docker.io/datalayer/agent-sandbox-controller:v1.0.13")
}

// agentSandbox runs the controller of that project.
func (w *world) agentSandbox(t *testing.T) {
	t.Helper()
	if out, err := w.kubectl(t, agentSandboxManifest(t), "apply", "--server-side", "--force-conflicts", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if out, err := w.kubectl(t, "", "wait", "--for=condition=Established", "--timeout=1m", "crd", "--all"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// guardClaims is what the chart sets for its services, for namespaces where users may create Pods.
const guardClaims = `controller.labels.agents\.x-k8s\.io/claim-uid={system:serviceaccount:agent-sandbox-system:agent-sandbox-controller}`

const (
	claimsPage       = "docs/guides/sandbox-claims.md"
	agentSandboxPage = "docs/getting-started/quickstart.md"
)

// guideUser follows claimsPage under its own name and with its own runtime class.
type guideUser struct {
	w           *world
	name, class string
}

// kubectl runs kubectl in the runtimes' namespace, and fails the test on an error.
func (u guideUser) kubectl(t *testing.T, input string, args ...string) string {
	t.Helper()
	out, err := u.w.kubectl(t, input, append([]string{"-n", runtimes}, args...)...)
	if err != nil {
		t.Fatalf("kubectl %q: %v: %s", args, err, out)
	}
	return out
}

// block returns the page's pool or code block that contains text, adapted to the user. The pool is smaller, and has no Python.
func (u guideUser) block(t *testing.T, text string) string {
	t.Helper()
	manifest, err := os.ReadFile("../../docs/application-pool.yaml")
	must(t, err)
	pool := strings.NewReplacer("python:3.11", "busybox:1.37", "replicas: 3", "replicas: 2").Replace(string(manifest))
	if u.class != "" {
		pool = strings.Replace(pool, "    spec:\n", "    spec:\n      runtimeClassName: "+u.class+"\n", 1)
	}
	for _, block := range slices.Concat([]string{pool}, codeBlocks(t, claimsPage, "yaml"), codeBlocks(t, claimsPage, "sh")) {
		if strings.Contains(block, text) {
			return regexp.MustCompile(`\bada\b`).ReplaceAllString(strings.ReplaceAll(block, "name: application", "name: "+u.name+"-application"), u.name)
		}
	}
	t.Fatalf("%s has no block with %q", claimsPage, text)
	return ""
}

// withHomeFolder replaces the workspace in the page's MountBinding with the user's home folder.
func withHomeFolder(manifests string) string {
	return regexp.MustCompile(`workspace: \{name: (\w+), template: \{.*?\}\}`).ReplaceAllString(manifests, "home: {path: home/users/$1}")
}

// claim creates a pool and the user's Secret, and claims a warm sandbox with these manifests. It returns the Pod.
func (u guideUser) claim(t *testing.T, key, manifests string) *corev1.Pod {
	t.Helper()
	u.kubectl(t, u.block(t, "SandboxWarmPool"), "apply", "-f", "-")
	u.kubectl(t, "", "wait", "--for=jsonpath={.status.readyReplicas}=2", "--timeout=120s", "sandboxwarmpool/"+u.name+"-applications")
	u.kubectl(t, "", "create", "secret", "generic", u.name+"-keys", "--from-literal=API_KEY="+key)
	u.kubectl(t, "", "label", "secret", u.name+"-keys", "mounts.datalayer.io/mountable=true")
	u.kubectl(t, "", "annotate", "secret", u.name+"-keys", "mounts.datalayer.io/user="+u.name, "mounts.datalayer.io/policy=coding-agent")
	u.kubectl(t, manifests, "apply", "-f", "-")
	u.kubectl(t, "", "wait", "--for=condition=Ready", "--timeout=60s", "mountbindings/"+u.name)
	u.awaitOutput(t, u.podName(t), time.Minute, "echo "+u.name+" >/home/agent/name", "")
	return u.awaitApplication(t, key)
}

func (u guideUser) podName(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(u.kubectl(t, "", "get", "sandboxclaim", u.name, "-o", "jsonpath={.status.sandbox.name}"))
}

// awaitApplication waits until the application runs in the user's home, with the key in its environment.
func (u guideUser) awaitApplication(t *testing.T, key string) *corev1.Pod {
	t.Helper()
	name := u.podName(t)
	u.awaitOutput(t, name, time.Minute, `cat /proc/1/cwd/name; tr '\0' '\n' </proc/1/environ | grep -E '^(API_KEY|HOME)=' | sort`,
		u.name+"\nAPI_KEY="+key+"\nHOME=/home/agent\n")
	p, err := u.w.api.CoreV1().Pods(runtimes).Get(t.Context(), name, metav1.GetOptions{})
	must(t, err)
	return p
}

// awaitOutput repeats a script in a Pod until it prints want.
func (u guideUser) awaitOutput(t *testing.T, pod string, timeout time.Duration, script, want string) {
	t.Helper()
	const interval = 500 * time.Millisecond // each attempt starts a process in the Pod
	ctx := within(t, timeout)
	await.Within(timeout).Every(interval).NoError(t, script+" in "+pod, func() error {
		out, stderr, _, err := u.w.Exec(ctx, runtimes, pod, "sandbox", []string{"sh", "-c", script}, nil)
		if err != nil || out != want {
			return fmt.Errorf("it prints %q, %s, %w", out, stderr, err)
		}
		return nil
	})
}

// TestMountsFollowASandboxClaim uses the pool and the YAML of docs/guides/sandbox-claims.md, with the controller of that project.
// Its store is a bucket, and that of TestAllComponents the shared volume. Ada's home is a workspace, and Grace's a home folder.
//
//soak:only sandboxes
func TestMountsFollowASandboxClaim(t *testing.T) {
	var disk string
	w := newWorld(t, setup{bare: true, node: func(o *node.Options) { disk = o.Dir }})
	bucket := startBucketStore(t)
	bucket.setSecret(t, w, bucket.server.Secret())
	w.install(t, append(bucket.values(), "profile=sandboxes", guardClaims)...)
	w.wantStoreVerified(t, w.Name(), "workspaces:")
	tag(t, w.Node, sandboxImage, "docker.io/library/busybox:1.37")
	tag(t, w.Node, agentImage, releasedImage)
	w.offerGVisor(t)
	w.agentSandbox(t)
	ada, grace := guideUser{w, "ada", ""}, guideUser{w, "grace", gvisor}
	key, pods := rand.Text(), map[guideUser]*corev1.Pod{}
	pods[ada] = ada.claim(t, key+"-first", ada.block(t, "kind: SandboxClaim"))
	pods[grace] = grace.claim(t, key+"-first", withHomeFolder(grace.block(t, "kind: SandboxClaim")))
	for u := range pods {
		u.kubectl(t, "", "patch", "secret", u.name+"-keys", "-p", `{"stringData": {"API_KEY": "`+key+`-second"}}`)
	}
	rotated := time.Now()
	badInputEndsWait(t, ada)
	t.Run("the Python client mounts, snapshots and forks", func(t *testing.T) { followPythonGuide(t, w) })
	for u, p := range pods {
		u.awaitOutput(t, p.Name, 2*time.Minute, "cat /home/keys/API_KEY", key+"-second")
	}
	t.Logf("both Pods had the rotated key after at most %s", time.Since(rotated).Round(time.Second))
	keyIsOnlyInSecrets(t, ada, disk, key)

	name := pods[ada].Name
	mode := func(is string) {
		ada.kubectl(t, "", "patch", "sandboxes.agents.x-k8s.io", name, "--type=merge", "-p", `{"spec":{"operatingMode":"`+is+`"}}`)
	}
	mode("Suspended")
	ada.kubectl(t, "", "wait", "--for=delete", "--timeout=60s", "pod/"+name)
	w.leftNothing(t, pods[ada])
	mode("Running")
	if again := ada.awaitApplication(t, key+"-second"); again.UID == pods[ada].UID {
		t.Error("it is the same Pod")
	}
	ada.kubectl(t, "", "delete", "sandboxclaim", ada.name, grace.name)
	ada.kubectl(t, "", "wait", "--for=delete", "--timeout=60s", "pod/"+name, "pod/"+pods[grace].Name)
	if _, err := os.Stat(w.claim("home/users/grace/name")); err != nil {
		t.Errorf("the files are gone with the claim: %v", err)
	}
	extracted := filepath.Join(t.TempDir(), "ada")
	w.ok(t, 0, "store", "extract", bucket.location(), runtimes+"/ada", extracted)
	if got, err := os.ReadFile(extracted + "/name"); string(got) != "ada\n" {
		t.Errorf("the bucket has %q, %v", got, err)
	}
	if _, err := os.Stat(w.claim(storedir.Root)); !os.IsNotExist(err) {
		t.Errorf("the shared volume has a store too: %v", err)
	}
	bucket.wantNoCredential(t, w)
}

// badInputEndsWait checks that `kubectl describe pod` shows why an application does not start.
func badInputEndsWait(t *testing.T, u guideUser) {
	u.kubectl(t, "", "create", "secret", "generic", "private", "--from-literal=KEY=value")
	cases := []struct {
		pod, secret string
		shows       []string
	}{
		{"missing", "absent", []string{string(grant.CodeSecretRefused), "absent"}},
		{"not-opted-in", "private", []string{string(grant.CodeSecretRefused), v1alpha1.MountableLabel}},
		{"never-granted", "", []string{"timed out after 1s: not mounted: keys"}},
	}
	var pods []*corev1.Pod
	for _, c := range cases {
		p := pooled(t, c.pod, withWait)
		wait := &p.Spec.InitContainers[0]
		if wait.Command = append(wait.Command, "keys"); c.secret == "" {
			wait.Command = append(wait.Command, "--timeout=1s")
		} else {
			u.w.make(t, "MountBinding", c.pod, fields{"pods": fields{"name": c.pod}, "mounts": []fields{{"target": "keys", "secret": fields{"name": c.secret}}}})
		}
		pods = append(pods, u.w.create(t, p))
	}
	for i, c := range cases {
		u.w.awaitTermination(t, pods[i], c.shows...)
		u.w.remove(t, pods[i])
	}
}

// keyIsOnlyInSecrets searches the node's disk, which has all logs, and the objects that could repeat a key.
func keyIsOnlyInSecrets(t *testing.T, u guideUser, disk, key string) {
	must(t, os.WriteFile(u.w.Path(agentRoot, "control"), []byte(key), 0o600)) // shows that the search works
	// The control plane shares the disk: etcd stores the Secret itself.
	found, _ := exec.CommandContext(within(t, 2*time.Minute), "grep", "-rlF", "--devices=skip", "--exclude-dir=etcd", "--exclude=disk.img", key, disk).Output()
	if files := strings.Fields(string(found)); len(files) != 1 || filepath.Base(files[0]) != "control" {
		t.Errorf("the key is in the files %q", files)
	}
	objects := u.kubectl(t, "", "get", "pods,events,mountbindings,sandboxclaims", "-A", "-o", "yaml")
	if strings.Contains(objects+u.kubectl(t, "", "get", "secrets", "-o", "jsonpath={.items[*].metadata}"), key) {
		t.Error("the key is in a Pod, an Event, a MountBinding or a Secret's metadata")
	}
	agent := "system:serviceaccount:" + system + ":" + u.w.agentPod(within(t, time.Minute), t).Spec.ServiceAccountName
	for verb, want := range map[string]string{"get": "yes\n", "list": "no\n", "watch": "no\n"} {
		if got, _ := u.w.kubectl(t, "", "auth", "can-i", verb, "secrets", "-n", runtimes, "--as", agent); got != want {
			t.Errorf("may the agent %s Secrets? %s", verb, got)
		}
	}
}
