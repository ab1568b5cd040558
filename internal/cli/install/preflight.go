package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// Names of the preflight checks.
const (
	rowNamespace = "Release namespace"
	rowRuntimes  = "Runtimes namespace"
	rowClaim     = "Shared filesystem claim"
	rowGrants    = "Existing grants"
	rowObjects   = "Existing PodMounts"
)

// preflight runs the checks that precede any change to the cluster.
func (c Cluster) preflight(ctx context.Context, r Request, pl *plan, report *Report) error {
	c.progressf("running the preflight checks")
	nodes, err := c.listNodes(ctx)
	if err != nil {
		return err
	}
	nodes = slices.DeleteFunc(nodes, func(n corev1.Node) bool { return !agentclient.Covers(pl.agent.Spec.Template.Spec, &n) })
	for _, check := range []func() ([]Row, error){
		func() ([]Row, error) { return c.checkNamespaces(ctx, r, pl) },
		func() ([]Row, error) { return c.checkClaims(ctx, pl, len(nodes)) },
		func() ([]Row, error) { return c.checkGrants(ctx, r, pl) },
		func() ([]Row, error) { return c.checkPodMounts(ctx, r, pl) },
	} {
		rows, err := check()
		report.Preflight = append(report.Preflight, rows...)
		if err != nil {
			return err
		}
	}
	if n := countFailed(report.Preflight); n > 0 {
		return cmdline.WithHint(
			fmt.Errorf("nothing was installed: %w: %s", verify.ErrFailed, cmdline.Plural(n, "preflight check fails", "preflight checks fail")),
			"follow the hints above, or use --skip-preflight to install anyway",
		)
	}
	return nil
}

func (c Cluster) listNodes(ctx context.Context) ([]corev1.Node, error) {
	list, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("listing the nodes: %w", err)
	}
	return list.Items, nil
}

// claimNames returns the names of the claims that a DaemonSet mounts.
func claimNames(set *appsv1.DaemonSet) []string {
	var names []string
	for _, v := range set.Spec.Template.Spec.Volumes {
		if v.PersistentVolumeClaim != nil {
			names = append(names, v.PersistentVolumeClaim.ClaimName)
		}
	}
	return names
}

func (c Cluster) checkClaims(ctx context.Context, pl *plan, nodes int) ([]Row, error) {
	a := pl.agent
	var rows []Row
	for _, name := range claimNames(a) {
		claim, err := c.Client.CoreV1().PersistentVolumeClaims(a.Namespace).Get(ctx, name, metav1.GetOptions{})
		switch {
		case notfound.IsConfirmed(err, "persistentvolumeclaims", name):
			rows = append(rows, c.missingClaim(ctx, pl, name))
		case err != nil:
			return rows, fmt.Errorf("getting the claim %s: %w", name, err)
		default:
			rows = append(rows, checkClaim(claim, nodes))
		}
	}
	return rows, nil
}

// missingClaim returns the row for a claim that is not in the release's namespace. It searches the
// served namespaces, where the reference deployment has the claim.
func (c Cluster) missingClaim(ctx context.Context, pl *plan, name string) Row {
	releaseNamespace := pl.agent.Namespace
	row := newRow(rowClaim, verify.Fail, fmt.Sprintf("%s does not exist in namespace %s", name, releaseNamespace),
		"a Pod mounts only claims of its own namespace: create the claim in "+releaseNamespace+" (and first the namespace, if it is missing), or choose the claim's namespace with -n")
	for _, namespace := range servedNamespaces(pl.allValues) {
		// An error only costs the better hint.
		list, err := c.Client.CoreV1().PersistentVolumeClaims(namespace).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + name})
		if err == nil && len(list.Items) > 0 {
			claimNamespace := list.Items[0].Namespace
			row.Detail += ", but in the served namespace " + claimNamespace
			row.Hint = "move its volume to a claim in " + releaseNamespace + ": docs/tasks/install.md#move-an-existing-claim; or install next to the tenants with `--set allowSharedNamespace=true -n " +
				claimNamespace + "`, but " + verify.SharedNamespaceRisk
			break
		}
	}
	return row
}

// checkClaim checks that a claim can be mounted on every node. A pending claim passes, because many
// are bound only when a Pod first uses them.
func checkClaim(claim *corev1.PersistentVolumeClaim, nodes int) Row {
	var modes []string
	for _, m := range claim.Spec.AccessModes {
		modes = append(modes, string(m))
	}
	row := Row{Check: rowClaim, Status: verify.OK, Detail: fmt.Sprintf("%s, %s, %s", claim.Name, claim.Status.Phase, strings.Join(modes, "+"))}
	many := slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteMany)
	one := slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteOnce)
	switch {
	case claim.DeletionTimestamp != nil:
		row.Status, row.Hint = verify.Fail, "the claim is being deleted: create a new one"
	case claim.Status.Phase == corev1.ClaimLost:
		row.Status, row.Hint = verify.Fail, "the claim's volume no longer exists: create a new claim"
	case !many && one && nodes <= 1:
		row.Status, row.Hint = verify.Warn, "before you add a second node, move to a ReadWriteMany claim"
	case !many:
		row.Status, row.Hint = verify.Fail, "every node mounts the claim for writing, so it must be ReadWriteMany"
	}
	return row
}
