package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/plan"
)

var _ agent.API = (*Controller)(nil)

// requestTimeout limits each request, so that an unresponsive API server cannot block a worker
// forever.
const requestTimeout = 20 * time.Second

// fieldManager names the agent in the Pod's managedFields.
const fieldManager = "node-mounts-agent"

// LivePod reads the Pod from the API server, bypassing all caches. It returns false if the Pod does
// not exist or another Pod has its name. An error, such as agent.ErrForbidden, means that its
// existence is unknown. If ref lacks a namespace or name, LivePod lists the node's Pods.
func (c *Controller) LivePod(ctx context.Context, ref plan.Ref) (plan.Pod, bool, error) {
	if ref.UID == "" {
		return plan.Pod{}, false, errors.New("kube: get a live pod: no uid")
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	find := c.get
	if ref.Namespace == "" || ref.Name == "" {
		find = c.search
	}
	p, err := find(ctx, ref)
	if apierrors.IsForbidden(err) {
		err = fmt.Errorf("%w: %w", agent.ErrForbidden, err)
	}
	if err != nil {
		return plan.Pod{}, false, fmt.Errorf("kube: get live pod %s: %w", ref.UID, err)
	}
	if p == nil {
		return plan.Pod{}, false, nil
	}
	return podinfo.Read(p, c.cfg.Names, c.cfg.Volume), true, nil
}

// get returns the Pod with ref's name and UID, or nil if there is none.
func (c *Controller) get(ctx context.Context, ref plan.Ref) (*corev1.Pod, error) {
	p, err := notfound.GetPod(ctx, c.cfg.Client.CoreV1(), ref.Namespace, ref.Name)
	switch {
	case notfound.IsPodConfirmed(err, ref.Name):
		return nil, nil
	case err != nil:
		return nil, err
	case string(p.UID) != ref.UID:
		return nil, nil
	}
	return p, nil
}

// search finds a Pod by its UID in all served namespaces. The Pod is absent only if every namespace could be listed.
func (c *Controller) search(ctx context.Context, ref plan.Ref) (*corev1.Pod, error) {
	var errs []error
	for _, namespace := range c.cfg.Namespaces {
		p, err := c.searchIn(ctx, namespace, ref)
		if p != nil {
			return p, nil
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}

func (c *Controller) searchIn(ctx context.Context, namespace string, ref plan.Ref) (*corev1.Pod, error) {
	// No pagination: a continue token may expire, and a node has at most a few hundred Pods.
	list, err := c.cfg.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{FieldSelector: c.nodeSelector()})
	if err != nil {
		return nil, err
	}
	if list.ResourceVersion == "" { // a real API server always sets it
		return nil, notfound.ErrUnexpectedObject
	}
	for i := range list.Items {
		if string(list.Items[i].UID) == ref.UID {
			return &list.Items[i], nil
		}
	}
	if list.Continue != "" {
		return nil, errors.New("the list of the node's pods is incomplete")
	}
	return nil, nil
}

// statusPatch is the merge patch that writes one of the agent's annotations. The UID and the resource version
// make it conditional.
type statusPatch struct {
	Metadata struct {
		UID             string             `json:"uid"`
		ResourceVersion string             `json:"resourceVersion,omitempty"`
		Annotations     map[string]*string `json:"annotations"`
	} `json:"metadata"`
}

// WriteStatus sets the ready annotation of pod, or removes it if ready is nil. It returns
// agent.ErrConflict if the Pod has changed since it was read, and agent.ErrPodNotFound if the Pod
// has been deleted.
func (c *Controller) WriteStatus(ctx context.Context, pod plan.Pod, ready *string) error {
	if pod.UID == "" || pod.ResourceVersion == "" {
		// The API server would treat an empty value as no precondition.
		return fmt.Errorf("kube: write the status of pod %s/%s: its uid or resource version is unknown", pod.Namespace, pod.Name)
	}
	return c.annotate(ctx, pod, c.cfg.Names.Ready, ready)
}

// WriteWorkspaceReports sets the annotation with the reports on workspaces, or removes it if value is nil. It does not
// depend on the Pod's version, because each report names its copy. It returns agent.ErrPodNotFound if the Pod has been
// deleted.
func (c *Controller) WriteWorkspaceReports(ctx context.Context, pod plan.Pod, value *string) error {
	pod.ResourceVersion = ""
	return c.annotate(ctx, pod, c.cfg.Names.WorkspaceReports, value)
}

func (c *Controller) annotate(ctx context.Context, pod plan.Pod, key string, value *string) error {
	var patch statusPatch
	patch.Metadata.UID = pod.UID
	patch.Metadata.ResourceVersion = pod.ResourceVersion
	patch.Metadata.Annotations = map[string]*string{key: value}
	body, err := json.Marshal(patch)
	if err != nil {
		return fmt.Errorf("kube: write the status of pod %s: %w", pod.UID, err)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	current, err := c.cfg.Client.CoreV1().Pods(pod.Namespace).Patch(ctx, pod.Name, types.MergePatchType, body, metav1.PatchOptions{FieldManager: fieldManager})
	c.denials.record(pod.Namespace, pod.UID, err)
	if err != nil {
		err = c.classifyPatchError(ctx, pod, err)
		return fmt.Errorf("kube: write the status of pod %s: %w", pod.UID, err)
	}
	if !notfound.IsExpectedObject(current, pod.Namespace, pod.Name) {
		return fmt.Errorf("kube: write the status of pod %s: %w", pod.UID, notfound.ErrUnexpectedObject)
	}
	return nil
}

// classifyPatchError maps a failed patch to the agent's errors. The API server compares resource
// versions first, so a Pod recreated under the same name returns 409 just like a modified one, and
// only a GET can distinguish them. With equal versions, a different UID would return 422 (immutable
// field).
func (c *Controller) classifyPatchError(ctx context.Context, pod plan.Pod, err error) error {
	switch {
	case notfound.IsPodConfirmed(err, pod.Name), immutableUID(err):
		return fmt.Errorf("%w: %w", agent.ErrPodNotFound, err)
	case apierrors.IsNotFound(err):
		return fmt.Errorf("%w: %w", notfound.ErrUnconfirmed, err)
	case apierrors.IsConflict(err):
		current, getErr := c.get(ctx, pod.Ref())
		if getErr == nil && current == nil {
			return fmt.Errorf("%w: %w", agent.ErrPodNotFound, err)
		}
		return fmt.Errorf("%w: %w", agent.ErrConflict, err)
	}
	return err
}

// immutableUID reports whether err rejects a change of metadata.uid, as opposed to another
// validation error such as an oversized annotation.
func immutableUID(err error) bool {
	var status apierrors.APIStatus
	hasStatus := errors.As(err, &status)
	if !hasStatus || !apierrors.IsInvalid(err) {
		return false
	}
	details := status.Status().Details
	if details == nil {
		return false
	}
	return slices.ContainsFunc(details.Causes, func(c metav1.StatusCause) bool { return c.Field == "metadata.uid" })
}
