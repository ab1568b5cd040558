package e2e_test

import (
	"os"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/test/assets"
)

//soak:only sandboxes
func TestOpenAIsAgentsKeepNewerFiles(t *testing.T) {
	w := newSDKWorld(t)
	w.service.env = append(w.service.env, "PYTHONPATH="+assets.Path(t, "openai-agents"))
	w.pytestInNewPool(t, "assistants", "", "test_openai_agents.py")
}

// withFrameworks returns a world whose Python has Pydantic AI and deepagents, and these variables.
func (w sdkWorld) withFrameworks(t *testing.T, env ...string) sdkWorld {
	w.service.env = slices.Concat(w.service.env, env, []string{
		"PYTHONPATH=" + assets.Path(t, "frameworks"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", "PYTEST_ADDOPTS=-p anyio -o anyio_mode=auto",
	})
	return w
}

// TestFrameworksPassTheirOwnSuites runs each suite in a workspace and in a root, under both runtimes.
//
//soak:only sandboxes
func TestFrameworksPassTheirOwnSuites(t *testing.T) {
	const suites = "test_pydantic_ai.py test_deepagents.py test_streams_page.py -rs"
	w := newRootWorld(t)
	importImage(t, w.Node, assets.Path(t, "coding-agent", "python.tar"))
	layer, err := os.ReadFile(assets.Path(t, "coding-agent", "layer.tar"))
	must(t, err)
	pushLayers(t, "library/python", "v1", `{"Env": ["PATH=/usr/bin:/bin"], "User": "1000:1000", "WorkingDir": "/tmp"}`, layer)
	for runtime, setting := range map[string]string{"runc": "", gvisor: "runtimeClassName: " + gvisor} {
		t.Run("a workspace in "+runtime, func(t *testing.T) {
			pool := "python-in-" + runtime
			w.startPoolOf(t, "python:3.11", pool, setting)
			defer w.unmake(t, "SandboxWarmPool", pool)
			w.withFrameworks(t).pytest(t, pool, suites)
		})
		t.Run("a root in "+runtime, func(t *testing.T) {
			w.startRootPool(t, runtime, runtime, w.Node)
			defer w.unmake(t, "SandboxWarmPool", runtime)
			w.withFrameworks(t, "IMAGE="+rootRegistry+"/python:v1").pytest(t, runtime, suites)
		})
	}
}
