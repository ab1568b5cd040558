package cli

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// expectNone fails if any Pod or Workspace needs an agent. The chart's pre-delete hook runs it, with permission
// only to list both.
func (s *statusOptions) expectNone(ctx context.Context) error {
	c, err := s.connect()
	if err != nil {
		return err
	}
	list := func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.client.CoreV1().Pods(c.namespace).List(ctx, o)
	}
	var pods []string
	unlabelled := map[string]bool{} // their workspaces belong to another release
	err = pager.New(list).EachListItem(ctx, metav1.ListOptions{}, func(o runtime.Object) error {
		p := o.(*corev1.Pod)
		if needsAgent(p, c.names) {
			pods = append(pods, p.Namespace+"/"+p.Name)
		}
		unlabelled[p.Namespace+"/"+p.Name] = p.Labels[c.names.Label] == ""
		return nil
	})
	if err != nil {
		return fmt.Errorf("list the Pods%s: %w", inNamespace(c.namespace), err)
	}
	if len(pods) == 0 {
		return c.expectSaved(ctx, unlabelled)
	}
	return cmdline.CheckFailed(fmt.Errorf("%d Pod(s) still have mounts or copies, such as %s", len(pods), strings.Join(pods[:min(len(pods), 10)], ", ")),
		"without agents they would hang in Terminating: delete their MountBindings and run `node-mounts revoke POD --all --force --discard`, or delete the Pods; "+
			"to keep the release instead, `helm rollback` to its last revision")
}

// expectSaved fails while a node has a workspace, except for those of the ignored Pods, by "NAMESPACE/NAME". It also
// fails while there is a temporary workspace, whose deletion needs the workspace controller.
func (s *session) expectSaved(ctx context.Context, ignored map[string]bool) error {
	inUse, temporary, err := s.listWorkspacesInUse(ctx)
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("list the Workspaces%s: %w", inNamespace(s.namespace), err)
	}
	for _, w := range inUse {
		if problem := decode.Problem(&w); problem != "" {
			return cmdline.CheckFailed(fmt.Errorf("a node may not have stored the final save of the Workspace %s/%s", w.Namespace, w.Name), cmdline.Sanitize(problem))
		}
		if !ignored[w.Namespace+"/"+w.Status.PodName] {
			return cmdline.CheckFailed(fmt.Errorf("the node %s has not stored the final save of the Workspace %s/%s", w.Status.NodeName, w.Namespace, w.Name),
				"wait until `kubectl get workspaces -A` shows no Pod; if that node is lost, mount the workspace elsewhere once, or delete it")
		}
	}
	if temporary != "" {
		return cmdline.CheckFailed(fmt.Errorf("there are still temporary workspaces, such as %s", temporary),
			"without the workspace controller, they would keep their namespace from being deleted: promote them or take snapshots, and delete them; "+
				"if you will reinstall, or another release serves them, pass --no-hooks")
	}
	return nil
}

// listWorkspacesInUse returns the Workspaces that a node holds, and the "NAMESPACE/NAME" of one temporary workspace or "".
// It reads pages, because all the idle ones would not fit into the hook's memory.
func (s *session) listWorkspacesInUse(ctx context.Context) (inUse []v1alpha1.Workspace, temporary string, err error) {
	keepIfInUse := func(item []byte) error {
		var w v1alpha1.Workspace
		err := decode.ObjectOrPlaceholder(item, &w)
		if slices.Contains(w.Finalizers, v1alpha1.WorkspaceFinalizer) {
			inUse = append(inUse, w)
		} else if w.Spec.IsTemporary() {
			temporary = w.Namespace + "/" + w.Name
		}
		return err
	}
	var page metav1.ListMeta
	for {
		response := s.requestList(s.namespace, "workspaces").Param("limit", "1000").Param("continue", page.Continue).Do(ctx)
		if err := response.Error(); err != nil { // more detailed than the error from Raw
			return nil, "", err
		}
		text, _ := response.Raw()
		page, err = decode.EachItem(bytes.NewReader(text), keepIfInUse)
		if err != nil || page.Continue == "" {
			return inUse, temporary, err
		}
	}
}

// needsAgent reports whether a Pod has mounts or copies, or a grant that its agent may be mounting.
func needsAgent(p *corev1.Pod, names grant.Names) bool {
	if p.Spec.NodeName == "" || podinfo.IsFinished(p) {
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
	if err != nil {
		return true // it may have anything
	}
	hasMountsOrCopies := len(status.Mounted) > 0 || len(status.Copies) > 0
	hasPendingGrant := len(set.Mounts) > 0 && set.Hash != status.Hash
	return hasMountsOrCopies || hasPendingGrant
}
