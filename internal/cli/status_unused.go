package cli

import (
	"context"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// expectNone fails if any Pod needs its agent. The chart's pre-delete hook runs it, with permission
// only to list Pods.
func (s *statusOptions) expectNone(ctx context.Context) error {
	c, err := s.connect()
	if err != nil {
		return err
	}
	list := func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.client.CoreV1().Pods(c.namespace).List(ctx, o)
	}
	var pods []string
	err = pager.New(list).EachListItem(ctx, metav1.ListOptions{}, func(o runtime.Object) error {
		if p, ok := o.(*corev1.Pod); ok && needsAgent(p, c.names) {
			pods = append(pods, p.Namespace+"/"+p.Name)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("list the Pods%s: %w", inNamespace(c.namespace), err)
	}
	if len(pods) == 0 {
		return nil
	}
	return cmdline.CheckFailed(fmt.Errorf("%d Pod(s) still have mounts, such as %s", len(pods), strings.Join(pods[:min(len(pods), 10)], ", ")),
		"without agents they would hang in Terminating: delete their PodMounts and run `node-mounts revoke POD --all --wait`, or delete the Pods; "+
			"to keep the release instead, `helm rollback` to its last revision")
}

// needsAgent reports whether a Pod has mounts, or a grant that its agent may be mounting.
func needsAgent(p *corev1.Pod, names grant.Names) bool {
	if p.Spec.NodeName == "" || p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
		return false
	}
	for _, v := range p.Spec.Volumes {
		if v.CSI != nil && v.CSI.Driver == "local.csi.datalayer.io" {
			return true
		}
	}
	set := grant.Decode(p.Annotations[names.Mounts])
	text, reported := p.Annotations[names.Ready]
	if !reported {
		return len(set.Mounts) > 0
	}
	status, err := grant.DecodeStatus(text)
	return err != nil || len(status.Mounted) > 0 || len(set.Mounts) > 0 && set.Hash != status.Hash
}
