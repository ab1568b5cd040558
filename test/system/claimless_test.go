package system_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/ports"
)

// withoutClaim: an agent without a shared volume is ready, and reports which
// setting the kinds of a claim need.
func withoutClaim(t *testing.T, c *cluster) {
	n := c.node(t)
	p := n.run("sandbox")
	port := ports.Reserve(t)
	n.startAgent(agentOptions{config: []agenttest.Configure{agenttest.HealthPort(port), func(c *agentconfig.Config) { c.SharedVolume.ClaimName = "" }}})
	st := p.awaitStatus(p.ask(home("home/users/ada", "ada"), dataset("datasets/cats", "cats")))
	for _, target := range []string{"ada", "cats"} {
		if st.Failed[target] != grant.CodeUnsupportedKind || !strings.Contains(st.Messages[target], "Helm value sharedVolume.claimName=CLAIM") {
			t.Errorf("%s: %s: %s", target, st.Failed[target], st.Messages[target])
		}
	}
	eventually(t, "a ready agent", func() string {
		response, err := http.Get("http://127.0.0.1:" + port + "/readyz")
		if err != nil {
			return err.Error()
		}
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return response.Status
		}
		return ""
	})
	p.delete()
}
