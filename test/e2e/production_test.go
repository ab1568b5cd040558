package e2e_test

import (
	"slices"
	"strings"
	"testing"
)

// adaptProductionValues drops the block that needs the Prometheus operator, and adds the Git server of offlineClone.
const adaptProductionValues = `
sed -i '/^monitoring:/,$d' examples/production/values.yaml
grep ^kinds: examples/coding-agent/values.yaml >>examples/production/values.yaml
`

// reserveDisk changes the pool as step 6 describes, for the example's workspace of 256Mi.
const reserveDisk = `
sed -i -e '/^      labels:/a\      annotations: {runtime-pools.datalayer.io/node-mount-gateway-reserve: 600Mi}' \
  -e 's/memory: 128Mi}/memory: 128Mi, ephemeral-storage: 700Mi}/' examples/coding-agent/pool.yaml
grep -q gateway-reserve examples/coding-agent/pool.yaml
`

// goToProduction runs all commands of the checklist, on a cluster that has agent-sandbox but not Node Mounts.
func (r reader) goToProduction(t *testing.T, bucket *bucketStore) {
	commands := strings.Join(commandBlocks(t, "docs/operations/production.md", ""), "")
	r.env = slices.Concat(r.env, []string{"TAG=v1", "STORE_URL=" + bucket.front.URL("production"), "COMMANDS=" + commands})
	r.do(t, adaptProductionValues+reserveDisk)
	out := r.do(t, withDocker(t)+`bash -euc "$COMMANDS"`)
	bucket.wantNoCredentialIn(t, "the checklist's output", out)
	wantMatch(t, out, `with the winner promoted: \d+ passed$`)
}
