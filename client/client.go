// Package client grants mounts to running Pods and waits until they are mounted.
//
// A [Client] writes a Pod's grant annotation. The agent on the Pod's node applies it and reports a
// [grant.Status] in the ready annotation:
//
//	c := client.New(clientset.CoreV1(), grant.NamesFor(""))
//	pod := client.PodRef{Namespace: "sandboxes", Name: "notebook"}
//	req, err := c.Add(ctx, pod, grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "ada"})
//	if err != nil {
//		return err
//	}
//	status, err := c.Wait(ctx, req)
//
// For a pool of Pods, [PodTemplate] builds a template that can receive mounts, and [EnsureSecret]
// creates the Secrets that mounts need.
//
// [Client] is for operators that write their own Pods' grants. If the cluster runs the Node Mounts controller, use
// [MountBindings] instead.
//
// # Copy-on-write mounts
//
// A mount with the mode [grant.CopyOnWrite] is granted like any other mount. Revoking it only unmounts its
// [grant.Copy]. A later mount with the same target, base and user gets the changes back, and any other mount gets a new
// copy. The changes are deleted by [Client.Discard], or when the Pod ends. To keep changes beyond the Pod, use
// [Workspaces]. [Snapshots] copies a workspace's checkpoint so that other mounts can start from it.
//
// # Concurrent writers
//
// Several writers can share a Pod, and Pod names can be reused:
//
//   - Writes are conditional on the Pod's UID and resource version, and are retried on
//     conflict. A revocation is retried conditional on the grant annotation instead, so
//     that a tenant who keeps updating the Pod cannot block it.
//   - A Pod that is recreated under the same name never receives a grant that was meant
//     for its predecessor.
//   - Each write of a grant removes the ready annotation. Equal sets have the same hash, so an old
//     status could otherwise be mistaken for the new one.
package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/revocation"
)

// Errors returned by this package. Test for them with [errors.Is]; API errors are wrapped too.
var (
	// ErrPodNotFound means that the Pod does not exist, or was recreated with another UID.
	ErrPodNotFound = errors.New("the Pod does not exist")
	// ErrPodTerminating means that the Pod is being deleted or has finished, so it gets no new
	// mounts. Revocations still work, and Wait waits for them until the Pod has finished.
	ErrPodTerminating = errors.New("the Pod is terminating and gets no new mounts")
	// ErrNoGrant means that the Pod has no grant annotation, so the agent reports no status.
	ErrNoGrant = errors.New("the Pod has no grant annotation")
	// ErrUnreadableGrant means that the Pod's grant annotation cannot be parsed, so entries cannot
	// be added or removed. The error also wraps a [*grant.Refusal]. [Client.Grant] overwrites such
	// an annotation.
	ErrUnreadableGrant = errors.New("the Pod's grant annotation cannot be parsed")
	// ErrSuperseded means that the grant was changed during Wait, so the agent will not report a
	// status for the request.
	ErrSuperseded = errors.New("the grant was changed by a later write")
)

// NotGrantedError is returned by [Client.Remove] for targets that are not in the grant.
type NotGrantedError struct {
	Targets []string
}

// Error lists the targets.
func (e *NotGrantedError) Error() string {
	return "not granted: " + strings.Join(e.Targets, ", ")
}

// Client changes the grants of Pods. It needs the get and patch permissions on pods, and watch for
// Wait. It is safe for concurrent use.
type Client struct {
	pods  corev1client.PodsGetter
	names grant.Names
}

// New returns a Client that uses the given annotation keys, which must match the agents'.
func New(pods corev1client.PodsGetter, names grant.Names) *Client {
	return &Client{pods: pods, names: names}
}

// PodRef identifies a Pod.
type PodRef struct {
	Namespace, Name string
	// UID is optional. If it is empty, the call applies to the Pod that has the name when the call
	// starts.
	UID types.UID
}

// Request identifies one version of a Pod's grant. Pass it to [Client.Wait].
type Request struct {
	PodRef
	// Hash is the hash of the set, which the agent repeats in its status.
	Hash string
	// Annotation is the value of the grant annotation. The hash does not cover kinds, so two
	// different sets can have the same hash.
	Annotation string
	// Previous is the value that the write replaced.
	Previous string
	// Discards are the encoded [grant.Discards] that the write added, or "".
	Discards string
}

// onlyRevokes reports whether the write added no mount. The agent reports a status for such a write
// even if the Pod is terminating.
func (r Request) onlyRevokes() bool { return r.Previous != "" && addsNothing(r.Previous, r.Annotation) }

// addsNothing reports whether every mount of the annotation after is also in before.
func addsNothing(before, after string) bool {
	mounts := grant.Decode(before).Mounts
	return !slices.ContainsFunc(grant.Decode(after).Mounts, func(m grant.Mount) bool { return !slices.Contains(mounts, m) })
}

// Grant replaces the Pod's grant with the given mounts. Without mounts, it revokes all mounts.
//
// Invalid mounts return a [*grant.Refusal] before any request is sent. Other errors wrap
// [ErrPodNotFound], [ErrPodTerminating], the context's error or an API error. Conflicts are retried
// until the context's deadline, or for a minute if it has none.
func (c *Client) Grant(ctx context.Context, pod PodRef, mounts ...grant.Mount) (Request, error) {
	text, err := grant.Encode(mounts)
	if err != nil {
		return Request{}, err
	}
	change := mutation{op: opGrant, apply: func(*string) (*string, error) { return &text, nil }}
	if len(mounts) == 0 {
		change.op = opRevoke
	}
	return c.update(ctx, pod, change)
}

// Add adds mounts to the Pod's grant, replacing entries with the same target. It returns the errors
// of [Client.Grant], [ErrUnreadableGrant], or a [*grant.Refusal] if the set becomes too large.
func (c *Client) Add(ctx context.Context, pod PodRef, mounts ...grant.Mount) (Request, error) {
	if _, err := grant.Encode(mounts); err != nil {
		return Request{}, err
	}
	return c.update(ctx, pod, mutation{op: opGrant, apply: func(current *string) (*string, error) {
		return merge(current, mounts)
	}})
}

// Remove revokes the given targets. If one of them is not granted, it writes nothing and returns a
// [*NotGrantedError]. Otherwise it returns the errors of [Client.Add], except [ErrPodTerminating].
func (c *Client) Remove(ctx context.Context, pod PodRef, targets ...string) (Request, error) {
	return c.update(ctx, pod, mutation{op: opRevoke, apply: func(current *string) (*string, error) {
		if missing := notGranted(current, targets); len(missing) > 0 {
			return nil, &NotGrantedError{Targets: missing}
		}
		return merge(current, nil, targets...)
	}})
}

// Clear removes the grant and ready annotations, which makes the agent unmount everything and keep only the Pod's
// copies. The agent may not report a status afterwards. To wait for the unmounts, use [Client.Grant] with no mounts.
func (c *Client) Clear(ctx context.Context, pod PodRef) error {
	_, err := c.update(ctx, pod, mutation{op: opRevoke, apply: func(*string) (*string, error) { return nil, nil }})
	return err
}

// CurrentRequest returns the Pod's current grant, for use with [Client.Wait]. The error wraps
// [ErrPodNotFound], [ErrNoGrant], the context's error or an API error.
func (c *Client) CurrentRequest(ctx context.Context, pod PodRef) (Request, error) {
	p, err := c.getPod(ctx, pod)
	if err != nil {
		return Request{}, podError("read the grant of", pod, err)
	}
	req, hasGrant := c.requestOf(p)
	if !hasGrant {
		return req, podError("read the grant of", pod, ErrNoGrant)
	}
	return req, nil
}

// requestOf returns the Pod's current grant, and whether it has one.
func (c *Client) requestOf(p *corev1.Pod) (Request, bool) {
	req := Request{PodRef: PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}}
	text, hasGrant := p.Annotations[c.names.Mounts]
	if hasGrant {
		req.Hash = grant.Decode(text).Hash
		req.Annotation = text
	}
	return req, hasGrant
}

// getPod reads a Pod. It returns ErrPodNotFound if the Pod does not exist or has another UID.
func (c *Client) getPod(ctx context.Context, pod PodRef) (*corev1.Pod, error) {
	p, err := notfound.GetPod(ctx, c.pods, pod.Namespace, pod.Name)
	switch {
	case notfound.IsPodConfirmed(err, pod.Name):
		return nil, fmt.Errorf("%w: %w", ErrPodNotFound, err)
	case err != nil:
		return nil, err
	case pod.UID != "" && p.UID != pod.UID:
		return nil, fmt.Errorf("%w: it was recreated (uid %s)", ErrPodNotFound, p.UID)
	}
	return p, nil
}

// The operations of a mutation, as error messages name them. Only opRevoke always applies to a terminating Pod.
const (
	opGrant   = "grant on"
	opRevoke  = "revoke on"
	opDiscard = "discard on"
)

// mutation is one change to the grant annotation.
type mutation struct {
	op string
	// apply computes the new annotation from the current one. nil means no annotation.
	apply func(current *string) (*string, error)
	// discard lists the copies of opDiscard, which has no apply.
	discard []grant.Copy
	// conflicted is set once an attempt has lost against another writer of the Pod.
	conflicted bool
}

// conflictTimeout is how long conflicts are retried if the context has no deadline.
const conflictTimeout = time.Minute

// update applies a mutation, and retries on conflict until ctx is done. One writer wins each round,
// so all of them eventually succeed, unless another client writes unconditionally in a loop.
func (c *Client) update(ctx context.Context, pod PodRef, change mutation) (Request, error) {
	var conflictErr error
	start := time.Now()
	for backoff := newBackoff(); ; {
		req, err := c.tryUpdate(ctx, &pod, change)
		switch {
		case err == nil:
			return req, nil
		case apierrors.IsConflict(err):
			conflictErr = err
			change.conflicted = true
		case conflictErr != nil && notfound.IsThrottled(err): // never sent, so keep reporting the conflict
		case conflictErr != nil && ctx.Err() != nil: // the conflicts caused the timeout
			return Request{}, podError(change.op, pod, fmt.Errorf("%w: %w", err, conflictErr))
		default:
			return Request{}, podError(change.op, pod, err)
		}
		if _, hasDeadline := ctx.Deadline(); !hasDeadline && time.Since(start) >= conflictTimeout {
			return Request{}, podError(change.op, pod, fmt.Errorf("every attempt for %s conflicted with another writer: %w", conflictTimeout, conflictErr))
		}
		if ctxErr := sleep(ctx, backoff.Step()); ctxErr != nil {
			return Request{}, podError(change.op, pod, fmt.Errorf("%w: %w", ctxErr, conflictErr))
		}
	}
}

// tryUpdate makes one attempt. It sets pod.UID, so that a retry cannot apply to a recreated Pod.
func (c *Client) tryUpdate(ctx context.Context, pod *PodRef, change mutation) (Request, error) {
	p, err := c.getPod(ctx, *pod)
	if err != nil {
		return Request{}, err
	}
	pod.UID = p.UID
	if change.op == opDiscard {
		return c.tryDiscard(ctx, p, change.discard)
	}
	before := p.Annotations[c.names.Mounts]
	written, err := c.writeGrant(ctx, p, change)
	if notfound.IsPodConfirmed(err, pod.Name) {
		return Request{}, fmt.Errorf("%w: %w", ErrPodNotFound, err)
	}
	if err != nil {
		return Request{}, err
	}
	req, _ := c.requestOf(written)
	req.Previous = before
	return req, nil
}

// writeGrant applies a mutation of the grant annotation to the version p of a Pod.
func (c *Client) writeGrant(ctx context.Context, p *corev1.Pod, change mutation) (*corev1.Pod, error) {
	text, err := change.apply(podinfo.Annotation(p, c.names.Mounts))
	revokes := err == nil && isRevocation(p.Annotations[c.names.Mounts], text)
	if podinfo.IsTerminating(p) && change.op != opRevoke && !revokes {
		return nil, ErrPodTerminating
	}
	if err != nil {
		return nil, err
	}
	if revokes && change.conflicted {
		return c.revoke(ctx, p, text)
	}
	written, err := c.patch(ctx, p, map[string]*string{c.names.Mounts: text, c.names.Ready: nil})
	if revokes && revocation.MayBeUnpatchable(err) {
		return c.revoke(ctx, p, text)
	}
	return written, err
}

// isRevocation reports whether a change of the grant annotation only removes from it. after is nil for no annotation.
func isRevocation(before string, after *string) bool {
	if before == "" {
		return false
	}
	if after == nil {
		return true
	}
	return *after != before && addsNothing(before, *after)
}

// revoke writes a grant that adds nothing. Only a change to the grant annotation is a conflict.
func (c *Client) revoke(ctx context.Context, p *corev1.Pod, grants *string) (*corev1.Pod, error) {
	written, err := revocation.Write(ctx, c.pods.Pods(p.Namespace), p, c.names, grants)
	if errors.Is(err, revocation.ErrStale) {
		return nil, apierrors.NewConflict(corev1.Resource("pods"), p.Name, err)
	}
	return written, err
}

// patch sets annotations, and removes those that are nil.
func (c *Client) patch(ctx context.Context, p *corev1.Pod, annotations map[string]*string) (*corev1.Pod, error) {
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"uid": p.UID, "resourceVersion": p.ResourceVersion,
		"annotations": annotations,
	}})
	if err != nil {
		return nil, fmt.Errorf("encode the patch: %w", err)
	}
	return c.pods.Pods(p.Namespace).Patch(ctx, p.Name, types.MergePatchType, body, metav1.PatchOptions{})
}

func merge(current *string, add []grant.Mount, remove ...string) (*string, error) {
	before := ptr.Deref(current, "")
	if before != "" {
		if refusal := grant.Decode(before).Invalid; refusal != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnreadableGrant, refusal)
		}
	}
	text, err := grant.Merge(before, add, remove...)
	return &text, err
}

// notGranted returns the targets for which the annotation has no entry, valid or refused.
func notGranted(current *string, targets []string) []string {
	var granted []string
	if current != nil {
		set := grant.Decode(*current)
		if set.Invalid != nil {
			return nil // merge reports the error
		}
		granted = set.Targets()
	}
	return slices.DeleteFunc(slices.Clone(targets), func(t string) bool { return slices.Contains(granted, t) })
}

func podError(op string, pod PodRef, err error) error {
	return fmt.Errorf("%s Pod %s/%s: %w", op, pod.Namespace, pod.Name, err)
}

// newBackoff returns an exponential backoff from 10 ms to 1 s. The jitter keeps writers that
// conflicted once from conflicting again.
func newBackoff() *wait.Backoff {
	return &wait.Backoff{Duration: 10 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 10, Cap: time.Second}
}

// sleep waits for d. It returns the context's error if ctx is done first.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
