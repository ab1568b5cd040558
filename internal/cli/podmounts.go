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

// listPodMounts are the PodMounts of a namespace.
func (s *session) listPodMounts(ctx context.Context, namespace string) ([]v1alpha1.PodMounts, error) {
	answer := s.core.RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String(), "namespaces", namespace, "podmounts").Do(ctx)
	if err := answer.Error(); err != nil { // Raw's own says less
		return nil, err
	}
	text, _ := answer.Raw()
	var all v1alpha1.PodMountsList
	err := json.Unmarshal(text, &all)
	return all.Items, err
}

// podMountsByTarget are the names of the PodMounts that have granted folders, by the folders' targets. There are
// none where this account may not read them.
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

// warnPodMounts says what PodMounts do about folders of theirs that this command has taken away or replaced.
func (s *session) warnPodMounts(ctx context.Context, cmd *cobra.Command, asked client.Request) {
	now, objects := grant.Decode(asked.Annotation), s.podMountsByTarget(ctx, asked.Namespace, asked.Previous)
	for _, m := range grant.Decode(asked.Previous).Mounts {
		name := objects[m.Target]
		if name == "" || slices.Contains(now.Mounts, m) {
			continue
		}
		does := "will mount it again"
		if slices.Contains(now.Targets(), m.Target) {
			does = "cannot mount its own folder there until you revoke yours"
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "hint: %s: the PodMounts %s %s. Change or delete that object instead: `kubectl edit podmounts %s -n %s%s`\n",
			m.Target, name, does, name, asked.Namespace, s.clusterArgs)
	}
}
