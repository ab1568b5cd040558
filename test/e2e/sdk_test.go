package e2e_test

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
)

const sdkPage = "docs/tasks/sandbox-sdk.md"

func importSandboxd(t *testing.T, n *node.Node) {
	t.Helper()
	must(t, n.Import(within(t, 5*time.Minute), filepath.Join(os.Getenv(imagesEnv), "optional/sandboxd.tar")))
}

// sdkWorld has the policy and the service account of examples/coding-agent. Test nodes enforce no NetworkPolicy.
type sdkWorld struct {
	*world
	admin, service reader
	disk           string
	// userKey starts the values of all users' keys.
	userKey string
}

func newSDKWorld(t *testing.T) sdkWorld {
	w := sdkWorld{userKey: rand.Text()}
	w.world = newWorld(t, setup{workers: true, set: []string{"profile=sandboxes", guardClaims}, node: func(o *node.Options) { w.disk = o.Dir }})
	importSandboxd(t, w.Node)
	tag(t, w.Node, os.Getenv(imageEnv), releasedImage)
	w.offerGVisor(t)
	w.agentSandbox(t)
	w.admin = reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig(), timeout: 30 * time.Minute, env: []string{
		"NODE_MOUNTS_TOKEN_KEY=" + rand.Text() + rand.Text(), "USER_KEY=" + w.userKey, "PYTHONDONTWRITEBYTECODE=1", "ADMIN_KUBECONFIG=" + w.Kubeconfig(),
	}}
	w.admin.do(t, `kubectl create namespace coding-agent
kubectl apply -f "$REPOSITORY/examples/coding-agent/policy.yaml" -f "$REPOSITORY/examples/coding-agent/account.yaml"
kubectl -n datalayer-runtimes create secret generic sandbox-token-key --from-literal=key="$NODE_MOUNTS_TOKEN_KEY"`)
	w.service = w.admin.saveKubeconfig(t, "coding-agent", "coding-agent")
	return w
}

// startPool starts the example's pool under another name, with busybox in place of Python.
func (w sdkWorld) startPool(t *testing.T, name, class string) {
	t.Helper()
	manifest, err := os.ReadFile("../../examples/coding-agent/pool.yaml")
	must(t, err)
	pool := strings.NewReplacer("python:3.11", sandboxImage, "name: assistants", "name: "+name, "name: assistant", "name: "+name).Replace(string(manifest))
	if class != "" {
		pool = strings.Replace(pool, "    spec:\n", "    spec:\n      runtimeClassName: "+class+"\n", 1)
	}
	guideUser{w: w.world}.kubectl(t, pool, "apply", "-f", "-")
	w.warmUp(t, name, 3)
}

// python runs a program of testdata/sdk as the service.
func (w sdkWorld) python(t *testing.T, pool, args string) string {
	t.Helper()
	return w.service.do(t, `cd "$REPOSITORY/test/e2e/testdata/sdk"; POOL=`+pool+` "$`+venvEnv+`/bin/python" `+args)
}

// pytest runs tests of testdata/sdk.
func (w sdkWorld) pytest(t *testing.T, pool, args string) {
	t.Helper()
	t.Log(w.python(t, pool, "-m pytest -v --tb=short --durations=0 -p no:cacheprovider -W error::UserWarning "+args))
}

// TestTheSDKsSandboxesHaveTheirUsersMounts runs the tests in testdata/sdk, with the real SDK and sandboxd. Every change
// runs those of the main features, and `make soak` also those of failures.
//
//soak:also guides
func TestTheSDKsSandboxesHaveTheirUsersMounts(t *testing.T) {
	w := newSDKWorld(t)
	for _, c := range []struct{ pool, class, quick string }{
		{"runc", "", "test_features.py"},
		{gvisor, gvisor, "test_features.py -k the_page"},
	} {
		t.Run(c.pool, func(t *testing.T) {
			w.startPool(t, c.pool, c.class)
			defer w.unmake(t, "SandboxWarmPool", c.pool)
			w.pytest(t, c.pool, soak.Size(c.quick, "test_features.py test_failures.py"))
		})
	}
	keyIsOnlyInSecrets(t, guideUser{w: w.world}, w.disk, w.userKey)
}

// plainPool is what a user has without Node Mounts: sandboxd's own image, with no init container.
const plainPool = `
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxTemplate
metadata: {name: plain}
spec:
  volumeClaimTemplatesPolicy: Overrides
  podTemplate:
    spec:
      containers:
        - name: sandbox
          image: sandboxd:v1.0.12
          args: [--root-dir=/workspace]
          readinessProbe: {httpGet: {path: /v1/health, port: 8080}, periodSeconds: 1}
          volumeMounts: [{name: workspace, mountPath: /workspace}]
      volumes: [{name: workspace, emptyDir: {}}]
---
apiVersion: extensions.agents.x-k8s.io/v1beta1
kind: SandboxWarmPool
metadata: {name: plain}
spec: {replicas: 3, sandboxTemplateRef: {name: plain}}
`

//soak:only load
func TestTheSDKsFirstCommandIsMeasured(t *testing.T) {
	r := newReport("agent-sandbox's SDK", "make bench BENCH=SDK")
	w := newSDKWorld(t)
	provision(t, w.Node)
	guideUser{w: w.world}.kubectl(t, plainPool, "apply", "-f", "-")
	w.startPool(t, "assistants", "")
	var times struct{ Mounts, NoMounts, Plain, Volume []time.Duration }
	out := w.python(t, "assistants", "first_command.py")
	if err := json.Unmarshal([]byte(out), &times); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	r.printf(`
From %[1]screate_sandbox%[1]s to the first command's output, with the pool and the account of [the guide](tasks/agent-sandbox.md).
The workspace has 1,000 files of 10 kB, and was last on this node. The SDK's own client uses a pool of plain %[1]ssandboxd%[1]s.
Its volume is a new local directory, so nothing is attached. After a warm claim, the pool starts its next Pod on the same
cores. Milliseconds, the median of %[2]d alternating turns (minimum to maximum).
`, "`", len(times.Mounts))
	r.table("Call", "took", "times the call without mounts")
	row := func(call string, took []time.Duration, target string) {
		r.row(call, spread(took), fmt.Sprintf("%.1f%s", float64(median(took))/float64(median(times.NoMounts)), target))
	}
	row("**with a key and a resumed workspace**", times.Mounts, " (target: 2)")
	row("without mounts", times.NoMounts, "")
	row("the SDK's own client, without mounts", times.Plain, "")
	row("the SDK's own client, with `volume_claim_templates`", times.Volume, "")
	r.compare("From create_sandbox to the first command's output", medianBar("volume_claim_templates", times.Volume), medianBar("key and resumed workspace", times.Mounts))
	t.Logf("\n%s", r)
	r.write(t, "sdk", "agent-sandbox's SDK, on a real node")
}
