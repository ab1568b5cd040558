package e2e_test

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/node"
)

const sdkPage = "docs/guides/sandbox-sdk.md"

// sdkWorld has the chart's service coding-agent without pools, and its store in a bucket with a cloud's
// latency. Test nodes enforce no NetworkPolicy.
type sdkWorld struct {
	*world
	admin, service reader
	bucket         *bucketStore
	disk           string
	// userKey starts the values of all users' keys.
	userKey string
}

func newSDKWorld(t *testing.T) sdkWorld { return newSDKWorldWith(t, func(*node.Options) {}) }

func newSDKWorldWith(t *testing.T, configure func(*node.Options)) sdkWorld {
	var w sdkWorld
	w.world = newWorld(t, setup{workers: true, bare: true, node: func(o *node.Options) {
		w.disk = o.Dir
		configure(o)
	}})
	w.bucket = startBucketStore(t)
	w.store = w.bucket
	w.bucket.setSecret(t, w.world, w.bucket.server.Secret())
	w.agentSandbox(t)
	w.mustKubectl(t, "create", "namespace", "coding-agent")
	w.install(t, append(w.bucket.values(), "profile=sandboxes", "services.coding-agent.images={"+rootRegistry+"/*}", "services.coding-agent.maxSize=4Gi")...)
	w.offerGVisor(t)
	w.createAdmin(t)
	w.logInAsService(t)
	return w
}

func (w *sdkWorld) createAdmin(t *testing.T) {
	t.Helper()
	w.userKey = rand.Text()
	w.admin = reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig(), timeout: 30 * time.Minute, env: []string{
		"USER_KEY=" + w.userKey, "PYTHONDONTWRITEBYTECODE=1", "ADMIN_KUBECONFIG=" + w.Kubeconfig(),
	}}
}

// logInAsService gets the token key as the page does.
func (w *sdkWorld) logInAsService(t *testing.T) {
	t.Helper()
	tokenKey := w.admin.do(t, commandsWith(t, sdkPage, "export NODE_MOUNTS_TOKEN_KEY")+"\nprintenv NODE_MOUNTS_TOKEN_KEY")
	w.admin.env = append(w.admin.env, "NODE_MOUNTS_TOKEN_KEY="+tokenKey)
	w.service = w.admin.saveKubeconfig(t, "coding-agent", "coding-agent")
}

// selectNode returns the line of a Pod's spec that places the Pod on a node.
func selectNode(n *node.Node) string {
	return "nodeSelector: {kubernetes.io/hostname: " + n.Name() + "}"
}

// startPool starts a pool of busybox. setting is a further line of the Pods' spec, or empty.
func (w sdkWorld) startPool(t *testing.T, name, setting string) {
	t.Helper()
	w.startPoolOf(t, sandboxImage, name, setting)
}

// startPoolOf is startPool with another image.
func (w sdkWorld) startPoolOf(t *testing.T, image, name, setting string) {
	t.Helper()
	pool := renderPool(t, name, fmt.Sprintf("image: %q, podTemplate: {spec: {%s}}", image, setting))
	if strings.HasPrefix(setting, "affinity:") { // the spreading would outweigh a preference, unless all nodes count as one
		pool = strings.Replace(pool, "topologyKey: kubernetes.io/hostname", "topologyKey: kubernetes.io/os", 1)
	}
	guideUser{w: w.world}.kubectl(t, pool, "apply", "-f", "-")
	w.warmUp(t, name, 3)
}

// renderPool returns the chart's manifests of a pool with these values, which reserves no disk space. Applying them is
// quicker than an upgrade.
func renderPool(t *testing.T, name, values string) string {
	t.Helper()
	return renderPoolOf(t, chartDir, agentImage, name, values)
}

func renderPoolOf(t *testing.T, chart, image, name, values string) string {
	t.Helper()
	cmd := helmCommand(t, append(imageValues(image), "template", helmRelease, chart, "--kube-version=1.30.0", "--show-only=templates/service-pools.yaml", "-f", "-")...)
	cmd.Stdin = strings.NewReader(fmt.Sprintf("services: {coding-agent: {pools: {%s: {reserve: 0, %s}}}}", name, values))
	cmd.Stderr = t.Output()
	manifests, err := cmd.Output()
	must(t, err)
	return string(manifests)
}

// python runs a program of testdata/sdk as the service.
func (w sdkWorld) python(t *testing.T, pool, args string) string {
	t.Helper()
	return w.service.do(t, `cd "$REPOSITORY/test/e2e/testdata/sdk"; POOL=`+pool+` "$VENV/bin/python" `+args)
}

// pytest runs tests of testdata/sdk.
func (w sdkWorld) pytest(t *testing.T, pool, args string) {
	t.Helper()
	t.Log(w.python(t, pool, "-m pytest -vv --tb=short --durations=0 -p no:cacheprovider -W error::UserWarning "+args))
}

// pytestInNewPool starts a pool, and runs each selection of tests as a subtest with a timeout of its own. They run in
// turn, because each expects to have the only claims.
func (w sdkWorld) pytestInNewPool(t *testing.T, pool, setting string, selections ...string) {
	t.Helper()
	w.startPool(t, pool, setting)
	defer w.unmake(t, "SandboxWarmPool", pool)
	for _, selection := range selections {
		t.Run(strings.Fields(selection)[0], func(t *testing.T) { w.pytest(t, pool, selection) })
	}
}

// sandboxesHaveTheirUsersMounts runs the tests of the main features in testdata/sdk, with the real SDK and sandboxd.
func (w rootWorld) sandboxesHaveTheirUsersMounts(t *testing.T) {
	t.Run("runc", func(t *testing.T) {
		w.pytestInNewPool(t, "assistants", "",
			"test_features.py test_tokens.py test_service.py test_processes.py::test_a_server_is_ended_only_on_request "+
				"test_input.py::test_blocking_commands_take_input -k 'not the_page_works and not the_clients_mounts'",
			"test_defaults.py -k 'asyncio and (a_path or only_what or another_pod)'",
			"test_hints.py -k 'asyncio and own_errors'")
	})
	t.Run(gvisor, func(t *testing.T) {
		w.startPool(t, "assistants-in-gvisor", "runtimeClassName: "+gvisor)
		defer w.unmake(t, "SandboxWarmPool", "assistants-in-gvisor")
		w.withFrameworks(t).pytest(t, "assistants-in-gvisor", "test_features.py test_pydantic_ai.py test_deepagents.py "+
			"-k '(test_features and the_page) or argv_items or cancellation or bytes_round_trip or download_error or upload_binary'")
	})
	t.Run("a mount is the root", func(t *testing.T) { w.testTinyRoots(t, rootRuntimes()[:1], "test_root.py") })
	keyIsOnlyInSecrets(t, guideUser{w: w.world}, w.disk, w.userKey)
}

//soak:only sandboxes
func TestTheSDKsSandboxesSurviveFailures(t *testing.T) {
	w := newRootWorld(t)
	w.pytestInNewPool(t, "assistants", "",
		"test_home.py", "test_input.py", "test_defaults.py", "test_sharing.py", "test_sleep.py", "test_processes.py", "test_failures.py", "test_causes.py",
		"test_forks.py", "test_hints.py", "test_features.py")
	t.Run("Git", w.testGitPage)
	keyIsOnlyInSecrets(t, guideUser{w: w.world}, w.disk, w.userKey)
}

// TestOneCallContinuesTheSandboxOfALostNode has a pool whose warm Pods are all on the node that loses its power.
//
//soak:only sandboxes
func TestOneCallContinuesTheSandboxOfALostNode(t *testing.T) {
	w := newSDKWorld(t)
	second := w.join(t)
	power := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if err := second.PowerOff(); err != nil {
			t.Error(err)
		}
	}))
	defer power.Close()
	w.service.env = append(w.service.env, "LOST_NODE="+second.Name(), "POWER_OFF_URL="+power.URL)
	preference := "{weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [" + second.Name() + "]}]}}"
	w.pytestInNewPool(t, "assistants", "affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: ["+preference+"]}}",
		"test_lost_node.py -rP")
}

//soak:only sandboxes
func TestSandboxesReturnToTheNodeWithTheirFiles(t *testing.T) {
	w := newSDKWorld(t)
	second := w.join(t)
	w.service.env = append(w.service.env,
		fmt.Sprintf("NODE_DISKS={%q: %q, %q: %q}", w.Name(), w.Path("var/lib"), second.Name(), second.Path("var/lib")))
	w.pytestInNewPool(t, "assistants", "", "test_placement.py")
}

// TestTheSDKsSandboxesWorkUnderGVisor repeats the tests whose results can depend on the runtime.
//
//soak:only sandboxes
func TestTheSDKsSandboxesWorkUnderGVisor(t *testing.T) {
	w := newRootWorld(t)
	w.pytestInNewPool(t, "assistants-in-gvisor", "runtimeClassName: "+gvisor,
		"test_home.py", "test_input.py", "test_defaults.py", "test_causes.py", "test_sleep.py", "test_failures.py", "test_forks.py", "test_processes.py", "test_features.py")
	keyIsOnlyInSecrets(t, guideUser{w: w.world}, w.disk, w.userKey)
}
