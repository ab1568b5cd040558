package verify

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/version"
)

const (
	// agentSandboxController is the name of agent-sandbox's Deployment, in its manifests and in its chart.
	agentSandboxController = "agent-sandbox-controller"
	// oldestAgentSandbox is the first release in which the renewal of a pool cannot delete a Sandbox that was just claimed.
	oldestAgentSandbox = "v1.0.13"
)

func checkAgentSandbox(f Facts) []Result {
	if f.AgentSandbox.Err != nil {
		return readFailure("the Deployment "+agentSandboxController, f.AgentSandbox.Err)
	}
	if len(f.AgentSandbox.Value) == 0 {
		return single(Skip, "there is no Deployment "+agentSandboxController)
	}
	var all []Result
	for _, d := range f.AgentSandbox.Value {
		all = append(all, checkAgentSandboxImage(d.Spec.Template.Spec.Containers[0].Image))
	}
	return all
}

func checkAgentSandboxImage(image string) Result {
	name, _, _ := strings.Cut(image, "@")
	tag := name[strings.LastIndex(name, ":")+1:]
	running, err := version.ParseSemantic(tag)
	switch {
	case err != nil:
		return Result{Status: Warn, Detail: fmt.Sprintf("the image %s names no version; it must be %s or newer", image, oldestAgentSandbox)}
	case running.LessThan(version.MustParseSemantic(oldestAgentSandbox)):
		return Result{Status: Fail, Detail: fmt.Sprintf("%s is older than %s", tag, oldestAgentSandbox)}
	}
	return Result{Status: OK, Detail: tag}
}
