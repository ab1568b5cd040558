package e2e_test

import (
	"os"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/assets"
)

const harborPage = "docs/guides/harbor.md"

// checkHarborClient checks the types of our environment for Harbor.
const checkHarborClient = `cd "$REPOSITORY/python"
"$HARBOR/bin/mypy" src/node_mounts/harbor.py`

// TestRootsRunHarborsTasks starts the page's pool, and runs testdata/sdk/test_harbor.py.
//
//soak:only sandboxes
func TestRootsRunHarborsTasks(t *testing.T) {
	harbor := assets.Path(t, "harbor")
	reader{dir: t.TempDir(), env: []string{"HARBOR=" + harbor}}.do(t, checkHarborClient)
	w := newRootWorld(t)
	w.addNode(t)
	pushHarborImages(t)
	toLocal := strings.NewReplacer("docker.io/library", rootRegistry, "docker.io", rootRegistry)
	w.admin.do(t, toLocal.Replace(commandsWith(t, rootPage, "helm upgrade")))
	w.upgrade(t, "services.coding-agent.pools.any-image.replicas=0")
	for _, runtime := range rootRuntimes() {
		t.Run(runtime, func(t *testing.T) {
			admin := w.admin
			admin.do(t, strings.Replace(toLocal.Replace(commandsWith(t, harborPage, "helm upgrade")), "root: true", "root: true\n        runtime: "+runtime, 1))
			defer admin.do(t, "kubectl -n "+runtimes+" delete --cascade=foreground sandboxwarmpool/harbor sandboxtemplate/harbor")
			w.warmUp(t, "harbor", 3)

			// The page's reader forwards ports, which cannot reach gVisor. With this variable, the client connects
			// as it does in a Pod.
			user, connection := admin, ""
			if runtime == gvisor {
				user, connection = w.service, "KUBERNETES_SERVICE_HOST="
			}
			t.Log(user.do(t, `cd "$REPOSITORY/test/e2e/testdata/sdk"
export PATH="`+harbor+`/bin:$PATH" PYTHONPATH="$REPOSITORY/python/src" POOL=harbor REGISTRY=`+rootRegistry+` `+connection+`
pytest -v --tb=short --durations=0 -p no:cacheprovider test_harbor.py`))
		})
	}
}

// pushHarborImages pushes the images of tools/root-assets, and variants of them with other settings.
func pushHarborImages(t *testing.T) {
	t.Helper()
	pushAssets(t)
	for _, image := range []struct{ name, base, settings string }{
		{"as-ada", "debian", `"User": "ada", "WorkingDir": "/home/ada"`},
		{"entrypoint", "musl", `"Entrypoint": ["sh", "-c", "httpd -p 9090 -h /etc && exec \"$@\"", "sh"]`},
		{"bad-entrypoint", "musl", `"Entrypoint": ["false"]`},
	} {
		layer, err := os.ReadFile(assets.Path(t, "root-images", image.base+".tar"))
		must(t, err)
		pushLayers(t, "library/"+image.name, "v1", `{"Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin"], `+image.settings+`}`, layer)
	}
}
