package verify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// slowHolder is how long a holder may take to start or to exit before it is reported.
const slowHolder = 10 * time.Minute

// holderChecks cover the optional kinds volume and image.
func holderChecks() []Check {
	return []Check{{
		Name:     "Holders of volumes and images",
		Impact:   "Volumes or images cannot be mounted, a tenant could forge a holder, or a holder does not start or exit.",
		Remedy:   "Run `node-mounts install` to restore the controller, its roles and the admission policies. For a single holder, run `kubectl describe` on its Pod.",
		evaluate: checkHolders,
	}}
}

func checkHolders(f Facts) []Result {
	switch {
	case f.DaemonSets.Err != nil:
		return single(Skip, "the agents' DaemonSet could not be read")
	case len(f.holderKinds()) == 0:
		return single(Skip, "each of "+grant.VolumesValue+" and "+grant.ImagesValue+" is off")
	case f.Controllers.Err != nil:
		return readFailure("the controller's Deployment", f.Controllers.Err)
	case f.Holders.Pods.Err != nil:
		return readFailure("the holders", f.Holders.Pods.Err)
	}
	for _, kind := range f.holderKinds() {
		if !slices.Contains(strings.Split(f.controllerFlag("kinds"), ","), string(kind)) {
			return single(Fail, "the agents serve the kind "+string(kind)+", but no controller creates its holders")
		}
	}
	all := slices.Concat(checkHolderAccess(f), checkHolderProblems(f), checkSlowHolders(f))
	for _, d := range f.Holders.DryRuns {
		all = append(all, checkHolderDryRun(d)...)
	}
	if len(all) == 0 {
		return single(OK, cmdline.Plural(len(f.Holders.Pods.Value), "holder", "holders")+", and a forged one is refused")
	}
	return all
}

// holderPermissions returns the permissions that the controller needs for holders.
func (f Facts) holderPermissions() []Permission {
	if len(f.holderKinds()) == 0 || len(f.Controllers.Value) == 0 {
		return nil
	}
	var all []Permission
	d := f.Controllers.Value[0]
	add := func(namespaces []string, resource string, verbs ...string) {
		for _, ns := range namespaces {
			for _, verb := range verbs {
				all = append(all, Permission{Account: Account{d.Namespace, d.Spec.Template.Spec.ServiceAccountName}, Verb: verb, Resource: resource, In: ns})
			}
		}
	}
	served, cluster := f.checkedNamespaces(), []string{""}
	add(served, "pods", "create", "delete")
	add(served, "events", "list", "watch")
	add(served, "limitranges", "list")
	add(cluster, "nodes", "get")
	if slices.Contains(f.holderKinds(), grant.KindVolume) {
		add(served, "persistentvolumeclaims", "list", "watch")
		for _, resource := range []string{"persistentvolumes", "storageclasses.storage.k8s.io", "csidrivers.storage.k8s.io"} {
			add(cluster, resource, "get")
		}
	}
	return all
}

func checkHolderAccess(f Facts) []Result {
	needed := f.holderPermissions()
	allowed, err := f.filterAllowed(needed)
	if err != nil {
		return readFailure(accessReviews, err)
	}
	var missing []string
	for _, q := range needed {
		if !slices.Contains(allowed, q) {
			missing = append(missing, q.String())
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return single(Fail, "the controller may not "+joinFirst(missing, ", "))
}

// checkHolderDryRun has to match messages, because RBAC and every admission plugin respond with Forbidden.
func checkHolderDryRun(d HolderDryRun) []Result {
	says := func(err error, text string) bool { return err != nil && strings.Contains(err.Error(), text) }
	var all []Result
	switch {
	case says(d.Forged, "cannot create resource"):
		return readFailure("a dry run of a holder (needs create on pods)", d.Forged)
	case d.Forged == nil, says(d.Forged, "quota"): // ResourceQuota is the last admission plugin
		all = single(Fail, "admission does not refuse a forged holder in "+d.Namespace)
	case !says(d.Forged, "reserved for the controller") && d.Similar == nil:
		return readFailure("a dry run of a forged holder", d.Forged)
	}
	switch {
	case says(d.Similar, "must specify a volume type"), says(d.Similar, "volumeMounts[0].name: Not found"): // the API server has dropped the field
		all = append(all, Result{
			Status: Fail, Detail: "the API server does not accept image volumes",
			Hint: "Enable the feature gate ImageVolume on the API server and the nodes, or disable " + grant.ImagesValue + ".",
		})
	case d.Similar != nil:
		all = append(all, Result{
			Status: Warn, Detail: "a holder would be refused in " + d.Namespace + ": " + oneLine(d.Similar),
			Hint: "Make room for holders in the namespace's ResourceQuota, or adapt the chart's holders.resources to its LimitRange and other policies.",
		})
	}
	return all
}

// checkHolderProblems reports the failures that the controller has recorded on tenants. They include those of
// holders that could not be created.
func checkHolderProblems(f Facts) []Result {
	var failing []string
	for _, p := range f.Pods.Value {
		problems := holder.DecodeProblems(new(p.Annotations[f.Settings.Names.HolderProblems]))
		for _, source := range slices.Sorted(maps.Keys(problems)) {
			failing = append(failing, fmt.Sprintf("%s for %s/%s: %s", source, p.Namespace, p.Name, problems[source].Message))
		}
	}
	if len(failing) == 0 {
		return nil
	}
	return []Result{{
		Status: Warn, Detail: "no holder runs: " + joinFirst(failing, "; "),
		Hint: "Fix the cause, or revoke the grant; `node-mounts status` lists all of them.",
	}}
}

func checkSlowHolders(f Facts) []Result {
	var slow []string
	for _, p := range f.Holders.Pods.Value {
		since, state := p.CreationTimestamp.Time, ""
		switch {
		case p.DeletionTimestamp != nil && p.DeletionGracePeriodSeconds != nil:
			// deletionTimestamp is the end of the grace period.
			since = p.DeletionTimestamp.Add(-time.Duration(*p.DeletionGracePeriodSeconds) * time.Second)
			state = "was deleted, but " + f.whyHolderStays(p)
		case p.Status.Phase != corev1.PodRunning:
			state = "is not running: " + whyNotRunning(p)
		}
		if state != "" && f.Holders.Time.Sub(since) > slowHolder {
			slow = append(slow, p.Namespace+"/"+p.Name+" "+state)
		}
	}
	if len(slow) == 0 {
		return nil
	}
	return []Result{{
		Status: Warn, Detail: joinFirst(slow, "; "),
		Hint: "A deleted holder exits when the agent has unmounted its last mount: revoke the grants or delete their Pods, and check that node's agent. Do not force its deletion.",
	}}
}

func (f Facts) whyHolderStays(h corev1.Pod) string {
	for _, n := range f.views() {
		for _, p := range n.Pods {
			if p.Namespace == h.Namespace && slices.ContainsFunc(p.Mounts, func(m nodeview.Mount) bool { return m.Holder == h.Name }) {
				return "the Pod " + p.Name + " still mounts from it"
			}
		}
	}
	return "a revoked mount is still held, or the agent or kubelet of " + h.Spec.NodeName + " is down"
}

func whyNotRunning(p corev1.Pod) string {
	for _, c := range p.Status.ContainerStatuses {
		if w := c.State.Waiting; w != nil {
			return cmp.Or(w.Message, w.Reason)
		}
	}
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Message != "" {
			return c.Message
		}
	}
	return cmp.Or(p.Status.Message, string(p.Status.Phase))
}
