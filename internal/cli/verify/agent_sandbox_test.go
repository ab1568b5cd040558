package verify_test

import (
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/verify"
)

const agentSandbox = "agent-sandbox is recent"

func runsAgentSandbox(tagOrDigest string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		var d appsv1.Deployment
		d.Spec.Template.Spec.Containers = []corev1.Container{{Image: "registry.example.com:5000/agent-sandbox-controller" + tagOrDigest}}
		f.AgentSandbox.Value = []appsv1.Deployment{d}
	}
}

func agentSandboxCases() map[string]testCase {
	const check = agentSandbox
	digest := "@sha256:" + strings.Repeat("1", 64)
	return map[string]testCase{
		"an old agent-sandbox":           {check, runsAgentSandbox(":v1.0.12"), verify.Fail, "v1.0.12 is older than v1.0.13"},
		"an old one with its digest":     {check, runsAgentSandbox(":v1.0.9" + digest), verify.Fail, "v1.0.9 is older"},
		"a newer agent-sandbox":          {check, runsAgentSandbox(":v1.1.0"), verify.OK, "v1.1.0"},
		"agent-sandbox without a tag":    {check, runsAgentSandbox(digest), verify.Warn, "names no version"},
		"no agent-sandbox":               {check, func(f *verify.Facts) { f.AgentSandbox.Value = nil }, verify.Skip, "no Deployment"},
		"agent-sandbox cannot be listed": {check, func(f *verify.Facts) { f.AgentSandbox.Err = errForbidden }, verify.Fail, "forbidden"},
	}
}
