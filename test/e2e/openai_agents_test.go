package e2e_test

import (
	"testing"

	"github.com/datalayer/node-mounts/test/assets"
)

//soak:only sandboxes
func TestOpenAIsAgentsKeepNewerFiles(t *testing.T) {
	w := newSDKWorld(t)
	w.service.env = append(w.service.env, "PYTHONPATH="+assets.Path(t, "openai-agents"))
	w.pytestInNewPool(t, "assistants", "", "test_openai_agents.py")
}
