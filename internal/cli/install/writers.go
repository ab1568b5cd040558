package install

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"helm.sh/helm/v4/pkg/chart/v2/loader"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
)

// withInstaller returns the values with the caller as admission.grants.installedBy,
// unless they set it already. A null becomes "", which Helm keeps for later upgrades.
func (c Cluster) withInstaller(ctx context.Context, values map[string]any) (map[string]any, error) {
	value, isSet, _ := unstructured.NestedFieldNoCopy(values, strings.Split(installedByValue, ".")...)
	if value != nil {
		return values, nil
	}
	user := ""
	if !isSet {
		review, err := c.Client.AuthenticationV1().SelfSubjectReviews().Create(ctx, &authenticationv1.SelfSubjectReview{}, metav1.CreateOptions{})
		if apierrors.IsNotFound(err) { // before Kubernetes 1.28, which has no admission policies either
			return values, nil
		}
		if err != nil {
			return nil, fmt.Errorf("reading your user name for %s: %w", installedByValue, err)
		}
		user = review.Status.UserInfo.Username
	}
	installer := map[string]any{}
	setValue(installer, installedByValue, user)
	return loader.MergeMaps(values, installer), nil
}

// writers describes who may grant once the release is applied.
func (pl *plan) writers() string {
	for _, o := range pl.objects {
		if o.GetKind() == "ValidatingAdmissionPolicy" && o.GetLabels()[agentclient.ComponentLabel] == verify.GrantsPolicy && !pl.settings.OpenGrants {
			return verify.DescribeWriters(o.GetAnnotations())
		}
	}
	return "anyone who may patch or create Pods in a served namespace"
}

// userLabels returns the keys of the Pod labels that decide whose directories a Pod gets.
func userLabels(all map[string]any) []string {
	labels, _ := lookupValue(all, "controller.labels").(map[string]any)
	return slices.Sorted(maps.Keys(labels))
}

// checkGrants finds grants and user labels that this install would be the first to act on.
// Admission only sees writes, so any tenant may have put them there.
func (c Cluster) checkGrants(ctx context.Context, r Request, pl *plan) ([]Row, error) {
	var guarded namespaces
	if installed(pl.last) && pl.oldSettings.Names == pl.settings.Names {
		guarded = servedNamespaces(pl.oldValues)
	}
	keys, guardedKeys := userLabels(pl.allValues), userLabels(pl.oldValues)
	newKeys := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(guardedKeys, key) })
	if len(servedNamespaces(pl.allValues).without(guarded))+len(newKeys) == 0 {
		return nil, nil
	}
	pods, err := c.listPods(ctx, servedNamespaces(pl.allValues))
	if apierrors.IsForbidden(err) {
		return []Row{newRow(rowGrants, verify.Fail, "could not be checked: "+err.Error(), "you need list on pods in the served namespaces")}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing Pods to find their grants: %w", err)
	}
	var found []string
	for _, p := range pods {
		granted := !pl.settings.OpenGrants && len(grant.Decode(p.Annotations[pl.settings.Names.Mounts]).Mounts) > 0
		unchecked := keys
		if guarded.has(p.Namespace) {
			granted, unchecked = false, newKeys
		}
		labelled := metav1.HasLabel(p.ObjectMeta, pl.settings.Names.Label) &&
			slices.ContainsFunc(unchecked, func(key string) bool { return metav1.HasLabel(p.ObjectMeta, key) })
		if (granted || labelled) && p.Status.Phase != corev1.PodSucceeded && p.Status.Phase != corev1.PodFailed {
			found = append(found, p.Namespace+"/"+p.Name)
		}
	}
	if len(found) == 0 {
		return []Row{{Check: rowGrants, Status: verify.OK, Detail: "none"}}, nil
	}
	detail := "no admission policy has checked the grants or user labels of " + joinNames(found)
	if r.KeepGrants {
		return []Row{{Check: rowGrants, Status: verify.OK, Detail: detail + "; --keep-grants accepts them"}}, nil
	}
	return []Row{newRow(rowGrants, verify.Fail, detail,
		"any tenant may have written them: review them (`node-mounts status POD -n NAMESPACE`), then delete those Pods, or accept them with --keep-grants")}, nil
}

// checkPodMounts finds PodMounts that may have been written while no release checked their authors. The CRD outlives
// a release, and the controller trusts an object without an author.
func (c Cluster) checkPodMounts(ctx context.Context, r Request, pl *plan) ([]Row, error) {
	if lookupValue(pl.allValues, "controller.enabled") != true || lookupValue(pl.oldValues, "controller.enabled") == true {
		return nil, nil
	}
	found, err := c.listObjects(ctx, "podmounts", servedNamespaces(pl.allValues))
	if err != nil {
		return nil, fmt.Errorf("listing the existing PodMounts: %w", err)
	}
	if len(found) == 0 {
		return nil, nil
	}
	// The policy of another release covers all namespaces.
	policies, err := c.Client.AdmissionregistrationV1().ValidatingAdmissionPolicies().List(ctx, metav1.ListOptions{
		LabelSelector: agentclient.ComponentLabel + "=" + verify.AuthorsPolicy,
	})
	if err != nil {
		return nil, fmt.Errorf("listing the admission policies: %w", err)
	}
	if len(policies.Items) > 0 {
		return nil, nil
	}
	detail := "no admission policy has guarded the PodMounts " + joinNames(found)
	if r.KeepGrants {
		return []Row{{Check: rowObjects, Status: verify.OK, Detail: detail + "; --keep-grants accepts them"}}, nil
	}
	return []Row{newRow(rowObjects, verify.Fail, detail,
		"they may name any policy and any user: review them (`kubectl get podmounts -A -o yaml`), then delete them, or accept them with --keep-grants")}, nil
}
