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

	for _, c := range []struct{ pool, setting, tests string }{
		{"assistants", "", "test_service_page.py test_service_faults.py"},
		{"assistants-in-gvisor", "runtimeClassName: " + gvisor, "test_service_faults.py"},
	} {
		t.Run(c.pool, func(t *testing.T) {
			w.startPool(t, c.pool, c.setting)
			defer w.unmake(t, "SandboxWarmPool", c.pool)
			w.pytest(t, c.pool, "-rP "+c.tests)
		})
	}
	w.admin.do(t, commandsWith(t, servicePage, "delete deployment"))
}
