package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// listPodMounts returns the PodMounts in a namespace.
func (s *session) listPodMounts(ctx context.Context, namespace string) ([]v1alpha1.PodMounts, error) {
	var all v1alpha1.PodMountsList
	err := s.listCustom(ctx, namespace, "podmounts", &all)
	return all.Items, err
}

// listCustom decodes the objects of one of our custom resources into list. namespace is "" for MountPolicies.
func (s *session) listCustom(ctx context.Context, namespace, resource string, list any) error {
	response := s.core.RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String()).NamespaceIfScoped(namespace, namespace != "").Resource(resource).Do(ctx)
	if err := response.Error(); err != nil { // more detailed than the error from Raw
		return err
	}
	text, _ := response.Raw()
	return json.Unmarshal(text, list)
}

// podMountsByTarget maps each target in a grant annotation to the name of the PodMounts that
// granted it. The map is empty if the user may not list PodMounts.
func (s *session) podMountsByTarget(ctx context.Context, namespace, annotation string) map[string]string {
	names, mounts := map[string]string{}, grant.Decode(annotation).Mounts
	if !slices.ContainsFunc(mounts, func(m grant.Mount) bool { return strings.HasPrefix(m.UID, v1alpha1.OriginPrefix) }) {
		return names
	}
	all, _ := s.listPodMounts(ctx, namespace)
	for _, o := range all {
		for _, m := range mounts {
			if v1alpha1.OriginUID(m.UID) == o.UID {
				names[m.Target] = o.Name
			}
		}
	}
	return names
}

// warnPodMounts prints a hint for each mount that this command revoked or replaced although a
// PodMounts manages it.
func (s *session) warnPodMounts(ctx context.Context, cmd *cobra.Command, req client.Request) {
	current, objects := grant.Decode(req.Annotation), s.podMountsByTarget(ctx, req.Namespace, req.Previous)
	for _, m := range grant.Decode(req.Previous).Mounts {
		name := objects[m.Target]
		kept := func(now grant.Mount) bool {
			now.ResetAt = m.ResetAt // the controller preserves a reset
			return now == m
		}
		if name == "" || slices.ContainsFunc(current.Mounts, kept) {
			continue
		}
		consequence := "will mount it again"
		if slices.Contains(current.Targets(), m.Target) {
			consequence = "cannot use this target until you revoke your mount"
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "hint: %s: the PodMounts %s %s. Change or delete that object instead: `kubectl edit podmounts %s -n %s%s`\n",
			m.Target, name, consequence, name, req.Namespace, s.clusterArgs)
	}
}
