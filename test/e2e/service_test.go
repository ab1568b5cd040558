package e2e_test

import (
	"testing"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

const servicePage = "docs/guides/service.md"

// allowSIGKILL lets `kubectl exec` kill a replica. The kernel discards that signal for a container's process 1.
const allowSIGKILL = `kubectl -n coding-agent patch deployment conversations -p '{"spec": {"template": {"spec": {"shareProcessNamespace": true}}}}'`

// TestTheExampleServiceKeepsEveryTurn builds and deploys examples/service with the commands of its page, on two nodes
// with a bucket. It leaves a screenshot in bin/service.png.
//
//soak:only sandboxes
func TestTheExampleServiceKeepsEveryTurn(t *testing.T) {
	assets.Path(t, "chromium")
	w := newSDKWorld(t)
	second := w.join(t)
	startRegistries(t)
	forwardRegistry(t, second.Node, publicRegistryHost)

	w.admin.env = append(w.admin.env, "REGISTRY="+publicRegistryHost+"/team", "COMMANDS="+
		`docker load --input "`+assets.Path(t, "coding-agent", "python.tar")+`"`+"\n"+commandsWith(t, servicePage, "docker build"))
	w.admin.do(t, `cd "$REPOSITORY"; `+withDocker(t)+`bash -euc "$COMMANDS"`)
	w.admin.do(t, allowSIGKILL)
	w.service.env = append(w.service.env, "LAB_ADDRESS="+node.LabAddress, "PYTHONPATH="+assets.Path(t, "playwright"),
		"PORT_FORWARD="+commandsWith(t, servicePage, "port-forward"), "SCREENSHOT=../../../../bin/service.png")

	w.serveRepository(t)
	for _, n := range []*node.Node{w.Node, second.Node} {
		importImage(t, n, assets.Path(t, "coding-agent", "python.tar"))
	}
	for pool, setting := range map[string]string{"runc": "", gvisor: "runtimeClassName: " + gvisor} {
		for _, c := range []struct{ name, image string }{{"page", "python:3.11"}, {"faults", sandboxImage}} {
			t.Run(c.name+"-"+pool, func(t *testing.T) {
				pool := c.name + "-" + pool
				w.startPoolOf(t, c.image, pool, setting)
				defer w.unmake(t, "SandboxWarmPool", pool)
				w.pytest(t, pool, "-rP test_service_"+c.name+".py")
			})
		}
	}
	w.admin.do(t, commandsWith(t, servicePage, "delete deployment"))
}

// serveRepository provides the repository of the examples as $GIT_URL, and lets the service use it.
func (w *sdkWorld) serveRepository(t *testing.T) {
	t.Helper()
	server, ca := serveExampleRepository(t)
	w.admin.do(t, "kubectl create configmap git-ca -n "+system+" --from-file="+ca)
	w.upgrade(t, "kinds.git.caConfigMap=git-ca", "kinds.git.allow={"+server+"}", "services.coding-agent.repositories={https://"+server+"/jpvanhal/*}")
	w.service.env = append(w.service.env, "GIT_URL=https://"+server+"/jpvanhal/inflection.git")
}
