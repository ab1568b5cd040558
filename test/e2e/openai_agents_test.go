package e2e_test

import (
	"os"
	"testing"
)

const openAIAgentsEnv = "NODE_MOUNTS_OPENAI_AGENTS" // directory: the package openai-agents and its dependencies

//soak:only sandboxes
func TestOpenAIsAgentsKeepNewerFiles(t *testing.T) {
	w := newSDKWorld(t)
	w.service.env = append(w.service.env, "PYTHONPATH="+os.Getenv(openAIAgentsEnv))
	w.pytestInNewPool(t, "assistants", "", "test_openai_agents.py")
}
