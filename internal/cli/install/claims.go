package install

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

const extraClaimsValue = "nodeMountGateway.extraClaims"

// extraClaims maps the name of each extra claim to its PersistentVolumeClaim.
func extraClaims(values map[string]any) map[string]string {
	all, _ := lookupValue(values, extraClaimsValue).(map[string]any)
	claims := map[string]string{}
	for name, value := range all {
		if claim, ok := value.(string); ok { // null removes a name
			claims[name] = claim
		}
	}
	return claims
}

// changedExtraClaims returns the names that are added, removed or given another claim.
func changedExtraClaims(before, after map[string]any) []string {
	from, to := extraClaims(before), extraClaims(after)
	both := maps.Clone(from)
	maps.Copy(both, to)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), func(name string) bool { return from[name] == to[name] })
}

// replacesExtraClaim reports whether a name exists before and after, with different claims.
func replacesExtraClaim(before, after map[string]any) bool {
	return slices.ContainsFunc(changedExtraClaims(before, after), func(name string) bool {
		return extraClaims(before)[name] != "" && extraClaims(after)[name] != ""
	})
}

// checkSourcesStay refuses an upgrade after which a granted source would be on another claim: running
// Pods would write to one volume, and new Pods to another. It reads only the grants, because an
// agent does not need a claim to unmount from it. So it also works if an agent cannot start because
// of the claim that is to be removed.
func (c Cluster) checkSourcesStay(ctx context.Context, pl *plan) error {
	changed := changedExtraClaims(pl.oldValues, pl.allValues)
	if !installed(pl.last) || len(changed) == 0 {
		return nil
	}
	pods, err := c.listPods(ctx, servedNamespaces(pl.oldValues))
	if err != nil {
		return fmt.Errorf("listing Pods to find their grants: %w", err)
	}
	moves := func(m grant.Mount) bool {
		info, _ := m.Kind.Info()
		name, _ := nodeview.SplitSource(m.Source, changed)
		return info.OnClaim() && name != ""
	}
	var u usage
	for _, p := range pods {
		finished := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
		if !finished && slices.ContainsFunc(grant.Decode(p.Annotations[pl.oldSettings.Names.Mounts]).Mounts, moves) {
			u.pods = append(u.pods, p.Namespace+"/"+p.Name)
		}
	}
	if u.empty() {
		return nil
	}
	return cmdline.WithHint(
		fmt.Errorf("nothing was changed: %s would move the sources in %s/ to another claim, while %w", extraClaimsValue, strings.Join(changed, "/, "), u.err()),
		"revoke those grants ("+u.revokeCommand()+", or delete their PodMounts) and run this command again; for a new claim, choose a name that no source begins with")
}
