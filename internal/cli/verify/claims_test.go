package verify_test

import (
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// withExtraClaim adds a healthy claim shard-2, and then changes how the second node reports it.
func withExtraClaim(change func(*nodeview.SharedVolume)) func(*verify.Facts) {
	return func(f *verify.Facts) {
		const path = "/mnt/shared-fs.d/shard-2"
		config(f).SharedVolume.Extra = map[string]string{"shard-2": "homes-2"}
		pvc := firstClaim(f).DeepCopy()
		pvc.Name = "homes-2"
		f.Claims.Value = append(f.Claims.Value, *pvc)
		for _, a := range f.Responses.Value {
			claim := a.View.Facts.SharedVolume
			claim.Name, claim.Path = "shard-2", path
			a.View.Facts.ExtraVolumes = []nodeview.SharedVolume{claim}
		}
		change(&f.Responses.Value[1].View.Facts.ExtraVolumes[0])
	}
}

func firstClaim(f *verify.Facts) *corev1.PersistentVolumeClaim { return &f.Claims.Value[0] }

func extraClaimCases() map[string]testCase {
	added := withExtraClaim(func(*nodeview.SharedVolume) {})
	byProcess := withExtraClaim(func(c *nodeview.SharedVolume) { c.Backing = nodeview.BackedByProcess })
	return map[string]testCase{
		"an extra claim":                {checkClaim, added, verify.OK, "shard-2: homes-2"},
		"an extra claim does not exist": {checkClaim, all(added, func(f *verify.Facts) { f.Claims.Value = f.Claims.Value[:1] }), verify.Fail, "shard-2: homes-2 does not exist"},
		"an extra claim hangs": {
			checkClaim, withExtraClaim(func(c *nodeview.SharedVolume) { c.Responsive = false }), verify.Fail, "shard-2: nfs4 at /mnt/shared-fs.d/shard-2 does not respond",
		},
		"an agent lacks an extra claim": {
			checkClaim, all(added, gatewayOn(func(n *nodeview.Node) { n.Facts.ExtraVolumes = nil })), verify.Fail, "shard-2: the agent does not have this shared volume",
		},
		"only the first claim is kept mounted": {
			checkClaimOutlivesAgent, all(byProcess, keepMounted), verify.Warn, "shard-2: nfs4 is served by a process and may be unmounted",
		},
	}
}

func capacityCases() map[string]testCase {
	bytes := func(free, total uint64) func(*verify.Facts) {
		return gatewayOn(func(n *nodeview.Node) { n.Facts.SharedVolume.Bytes = nodeview.Capacity{Total: total, Free: free} })
	}
	noInodes := func(f *verify.Facts) {
		for _, a := range f.Responses.Value {
			a.View.Facts.SharedVolume.Inodes = nodeview.Capacity{}
		}
	}
	const check = "Shared volumes have free space"
	return map[string]testCase{
		"a tenth is free":                 {check, bytes(1<<30, 10<<30), verify.OK, "1 GiB free (10%), 900000 inodes free (90%)"},
		"little is free":                  {check, bytes(900<<20, 10<<30), verify.Warn, "900 MiB free (8%)"},
		"a claim is full":                 {check, bytes(4096, 10<<30), verify.Fail, "4 KiB free (0%)"},
		"a small claim is empty":          {check, bytes(1<<20, 1<<20), verify.OK, "1 MiB free (100%)"},
		"a large claim is low":            {check, bytes(100<<30, 100<<40), verify.Warn, "100 GiB free (0%)"},
		"inodes are not reported":         {check, noInodes, verify.OK, "512 GiB free (50%)"},
		"no claim has a capacity":         {check, claimless, verify.Skip, "no agent reports"},
		"an extra claim is out of inodes": {check, withExtraClaim(func(c *nodeview.SharedVolume) { c.Inodes.Free = 0 }), verify.Fail, "shard-2: 512 GiB free (50%), 0 inodes free (0%)"},
	}
}
