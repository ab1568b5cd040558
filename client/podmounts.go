package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	authenticationv1client "k8s.io/client-go/kubernetes/typed/authentication/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

const (
	// podUIDLabel finds the objects that PodMounts.Create made for a Pod. Anyone can set it, so it does not tell
	// whose they are.
	podUIDLabel = "mounts.datalayer.io/pod-uid"
	// objectPollInterval is about twice the time that the controller takes to write a grant.
	objectPollInterval = 100 * time.Millisecond
)

// WhoAmI returns the caller's identity, for [v1alpha1.Access.Author]. It needs no permission.
func WhoAmI(ctx context.Context, api authenticationv1client.SelfSubjectReviewsGetter) (*v1alpha1.Author, error) {
	review, err := api.SelfSubjectReviews().Create(ctx, &authenticationv1.SelfSubjectReview{}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("look up your user name: %w", err)
	}
	return &v1alpha1.Author{Name: review.Status.UserInfo.Username, Groups: review.Status.UserInfo.Groups}, nil
}

// PodMounts mounts under a MountPolicy, for callers that may not write grants. Each mount is one object, which is
// pinned to its Pod and deleted with it. It needs the ClusterRole node-mounts-user or node-mounts-service, and is
// safe for concurrent use. Its errors wrap the context's error or an API error, unless stated otherwise.
type PodMounts struct {
	api    rest.Interface
	grants *Client
}

// NewPodMounts returns a PodMounts that reads Pods through grants. The REST client may be that of any API group.
func NewPodMounts(api rest.Interface, grants *Client) *PodMounts {
	return &PodMounts{api: api, grants: grants}
}

// Create requests a mount, which must have passed [grant.Clean] and have a kind. pod.UID must be set. The object's
// name is generated, so that no other user can take it first.
func (c *PodMounts) Create(ctx context.Context, pod PodRef, access v1alpha1.Access, m grant.Mount) (*v1alpha1.PodMounts, error) {
	return c.write(ctx, c.api.Post(), access, m, &v1alpha1.PodMounts{
		ObjectMeta: metav1.ObjectMeta{
			// The API server truncates the prefix, which must not leave a dot before a dash.
			Namespace: pod.Namespace, GenerateName: strings.ReplaceAll(fmt.Sprintf("%.57s-", pod.Name), ".", "-"),
			Labels: map[string]string{podUIDLabel: string(pod.UID)}, OwnerReferences: ownedBy(pod),
		},
		Spec: v1alpha1.PodMountsSpec{Pods: v1alpha1.PodSelector{Name: pod.Name, UID: pod.UID}},
	})
}

// Update replaces the mount and the policy of an object. The API server refuses an edit of a copy-on-write mount
// that would discard its changes.
func (c *PodMounts) Update(ctx context.Context, o *v1alpha1.PodMounts, access v1alpha1.Access, m grant.Mount) (*v1alpha1.PodMounts, error) {
	for backoff := newBackoff(); ; {
		updated, err := c.write(ctx, c.api.Put().Name(o.Name), access, m, o.DeepCopy())
		if !apierrors.IsConflict(err) || sleep(ctx, backoff.Step()) != nil {
			return updated, err
		}
		current, getErr := c.get(ctx, o)
		if getErr != nil || current.Generation != o.Generation { // more than the status has changed
			return nil, err
		}
		o = current
	}
}

func (c *PodMounts) write(ctx context.Context, r *rest.Request, access v1alpha1.Access, m grant.Mount, o *v1alpha1.PodMounts) (*v1alpha1.PodMounts, error) {
	if strings.Contains(m.Source, "$(") { // WaitGranted could not recognize the result
		return nil, &grant.Refusal{Key: m.Target, Code: grant.CodeInvalidSource, Message: "write the source without variables"}
	}
	spec := v1alpha1.Mount{
		Kind: string(m.Kind), Source: m.Source, Target: m.Target, Mode: string(m.Mode), AllowExec: &m.AllowExec,
		Revision: m.Revision, Secret: m.Secret, Owner: m.Owner, Snapshot: snapshotName(m), Branch: m.Branch, Depth: int32(m.Depth),
	}
	if m.Mode == grant.CopyOnWrite {
		spec.Size = grant.FormatSize(m.Size)
	}
	o.TypeMeta = metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "PodMounts"}
	o.Spec.Access, o.Spec.Mounts = access, []v1alpha1.Mount{spec}
	var written v1alpha1.PodMounts
	if err := doPodMountsRequest(ctx, r, o.Namespace, o, &written); err != nil {
		return nil, fmt.Errorf("request %s for Pod %s/%s: %w", m.Target, o.Namespace, o.Spec.Pods.Name, err)
	}
	return &written, nil
}

// List returns the objects that Create made for a Pod with the author and user of access. Each has one mount.
func (c *PodMounts) List(ctx context.Context, pod PodRef, access v1alpha1.Access) ([]v1alpha1.PodMounts, error) {
	var list v1alpha1.PodMountsList
	if err := doPodMountsRequest(ctx, c.api.Get().Param("labelSelector", podUIDLabel+"="+string(pod.UID)), pod.Namespace, nil, &list); err != nil {
		return nil, fmt.Errorf("list the PodMounts of Pod %s/%s: %w", pod.Namespace, pod.Name, err)
	}
	return slices.DeleteFunc(list.Items, func(o v1alpha1.PodMounts) bool {
		return (o.Spec.Author == nil) != (access.Author == nil) || o.Spec.UserName() != access.UserName() ||
			o.Spec.Pods.UID != pod.UID || len(o.Spec.Mounts) != 1 || len(o.Spec.Attachments) > 0
	}), nil
}

// Delete revokes an object's mount, and discards the changes of a copy-on-write mount. It succeeds if the object
// was already deleted.
func (c *PodMounts) Delete(ctx context.Context, o *v1alpha1.PodMounts) error {
	options := metav1.NewPreconditionDeleteOptions(string(o.UID))
	err := doPodMountsRequest(ctx, c.api.Delete().Name(o.Name), o.Namespace, options, nil)
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete the PodMounts %s/%s: %w", o.Namespace, o.Name, err)
	}
	return nil
}

// WaitGranted blocks until the controller has written m, the object's mount, into the Pod's grant. Pass the result
// to [Client.Wait]. The error is a [*grant.Refusal] if the controller refuses the mount, and may wrap
// [ErrPodNotFound] or [ErrPodTerminating].
func (c *PodMounts) WaitGranted(ctx context.Context, o *v1alpha1.PodMounts, m grant.Mount) (Request, error) {
	for {
		// The object was read before the Pod, so a code without an entry is not from the agent.
		p, err := c.grants.getPod(ctx, podOf(o))
		ready := meta.FindStatusCondition(o.Status.Conditions, "Ready")
		switch {
		case err != nil:
		case slices.ContainsFunc(c.entriesOf(o, p), func(entry grant.Mount) bool { return isEntryFor(entry, m, p) }):
			req, _ := c.grants.requestOf(p)
			return req, nil
		case isTerminating(p):
			err = ErrPodTerminating
		case ready != nil && ready.ObservedGeneration == o.Generation && isRefusal(grant.Code(ready.Reason)):
			return Request{}, &grant.Refusal{Key: m.Target, Code: grant.Code(ready.Reason), Message: strings.TrimPrefix(ready.Message, p.Name+": "+m.Target+": ")}
		default:
			var current *v1alpha1.PodMounts
			if current, err = c.get(ctx, o); err == nil {
				o = current
			}
		}
		if err := pollAgain(ctx, err); err != nil {
			return Request{}, podError("wait for the controller to grant on", podOf(o), err)
		}
	}
}

// WaitRevoked blocks until the controller has removed a deleted object's mount from the Pod's grant. Pass the
// result to [Client.Wait]. The error may wrap [ErrPodNotFound] or [ErrNoGrant].
func (c *PodMounts) WaitRevoked(ctx context.Context, o *v1alpha1.PodMounts) (Request, error) {
	for {
		p, err := c.grants.getPod(ctx, podOf(o))
		if err == nil && len(c.entriesOf(o, p)) == 0 {
			if req, ok := c.grants.requestOf(p); ok {
				return req, nil
			}
			err = ErrNoGrant
		}
		if err := pollAgain(ctx, err); err != nil {
			return Request{}, podError("wait for the controller to revoke on", podOf(o), err)
		}
	}
}

// pollAgain waits for the next attempt, or returns the error that ends the polling. err is the last attempt's.
func pollAgain(ctx context.Context, err error) error {
	final := errors.Is(err, ErrPodNotFound) || errors.Is(err, ErrPodTerminating) || errors.Is(err, ErrNoGrant)
	if final || err != nil && !isRetriable(err) && !notfound.IsThrottled(err) {
		return err
	}
	return sleep(ctx, objectPollInterval)
}

// isRefusal reports whether the reason of a Ready condition is a code that waiting does not resolve.
func isRefusal(code grant.Code) bool {
	return !code.Transient() && code != grant.CodeHeld && slices.ContainsFunc(grant.Codes(), func(c grant.CodeInfo) bool { return c.Code == code })
}

func (c *PodMounts) entriesOf(o *v1alpha1.PodMounts, p *corev1.Pod) []grant.Mount {
	return slices.DeleteFunc(grant.Decode(p.Annotations[c.grants.names.Mounts]).Mounts, func(m grant.Mount) bool { return v1alpha1.OriginUID(m.UID) != o.UID })
}

// isEntryFor reports whether the controller wrote entry for m. It may have copied or named a Secret, and it pins
// the snapshot itself.
func isEntryFor(entry, m grant.Mount, p *corev1.Pod) bool {
	if original, _ := secret.OriginalName(string(p.UID), entry.Secret); original == m.Secret || m.Secret == "" && m.Kind != grant.KindGit && m.Kind != grant.KindCloudStorage {
		m.Secret = entry.Secret
	}
	if snapshotName(entry) == snapshotName(m) {
		m.Snapshot = entry.Snapshot
	}
	m.UID, m.ResetAt = entry.UID, entry.ResetAt
	return entry == m
}

func snapshotName(m grant.Mount) string {
	name, _, _ := strings.Cut(m.Snapshot, "@")
	return name
}

func podOf(o *v1alpha1.PodMounts) PodRef {
	return PodRef{Namespace: o.Namespace, Name: o.Spec.Pods.Name, UID: o.Spec.Pods.UID}
}

func (c *PodMounts) get(ctx context.Context, o *v1alpha1.PodMounts) (*v1alpha1.PodMounts, error) {
	var current v1alpha1.PodMounts
	err := doPodMountsRequest(ctx, c.api.Get().Name(o.Name), o.Namespace, nil, &current)
	if err == nil && current.UID != o.UID {
		err = apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource("podmounts").GroupResource(), o.Name)
	}
	return &current, err
}

// doPodMountsRequest sends in and decodes the response into out. Either may be nil. It bypasses the REST client's
// scheme, which need not know the types.
func doPodMountsRequest(ctx context.Context, r *rest.Request, namespace string, in, out any) error {
	if in != nil {
		body, err := json.Marshal(in)
		if err != nil {
			return err
		}
		r.SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body)
	}
	result := r.AbsPath("/apis", v1alpha1.GroupVersion.String()).Namespace(namespace).Resource("podmounts").
		SetHeader("Accept", runtime.ContentTypeJSON).Do(ctx)
	if err := result.Error(); err != nil || out == nil { // more detailed than the error of Raw
		return err
	}
	body, _ := result.Raw()
	return json.Unmarshal(body, out)
}
