// Package client is for programs that grant: it writes the grant annotation of
// a Pod and waits for the answer to exactly that set.
//
// Three rules make it safe to have several writers and to reuse names:
//
//   - A write carries the uid and the resource version that were read. Of two
//     writers at once one is told to look again, and none loses anything. A
//     revocation that met a conflict is conditional on the grant annotation instead,
//     so that a tenant who keeps changing the Pod cannot block it.
//   - A Pod that was made again under its name is another Pod. What was meant for
//     the first is never granted to the second.
//   - A write removes the old answer. Two equal sets in a row have the same hash,
//     and without that the answer to the first would pass for one to the second.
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

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/revocation"
)

// Errors of this package. Those of the API are wrapped, as they came.
var (
	// ErrPodNotFound: the Pod does not exist, or another one has its name.
	ErrPodNotFound = errors.New("the Pod does not exist")
	// ErrPodTerminating: the Pod is being deleted or has finished. It gets no new mounts.
	// Wait still waits for a revocation until the Pod has finished.
	ErrPodTerminating = errors.New("the Pod is ending and gets no new mounts")
	// ErrNoGrant: the Pod has no grant annotation, so nothing will be answered.
	ErrNoGrant = errors.New("the Pod has no grant annotation")
	// ErrUnreadableGrant: what the Pod asks for cannot be read, so nothing can be added to
	// it or taken from it. It wraps a [*grant.Refusal]. Grant writes it anew.
	ErrUnreadableGrant = errors.New("what the Pod asks for cannot be read")
	// ErrSuperseded: another set has been written since. The answer will be to
	// that one.
	ErrSuperseded = errors.New("another set has been written since")
)

// NotGrantedError says that Remove was given targets that are not granted.
type NotGrantedError struct {
	Targets []string
}

// Error lists the targets.
func (e *NotGrantedError) Error() string {
	return "not granted: " + strings.Join(e.Targets, ", ")
}

// Client grants on Pods. It needs get and patch on pods, and watch for Wait. It
// is safe for concurrent use.
type Client struct {
	pods  corev1client.PodsGetter
	names grant.Names
}

// New makes a Client for the annotations that the deployment uses.
func New(pods corev1client.PodsGetter, names grant.Names) *Client {
	return &Client{pods: pods, names: names}
}

// PodRef says which Pod is meant.
type PodRef struct {
	Namespace, Name string
	// UID binds the name to one Pod. Without it the Pod that has the name when the
	// call begins is meant.
	UID types.UID
}

// Request is a set that a Pod asks for, and that is to be answered.
type Request struct {
	PodRef
	// Hash is what the answer carries.
	Hash string
	// Annotation is the grant annotation itself. The hash leaves out the kinds, so
	// it does not tell every two sets apart.
	Annotation string
	// Previous is what the annotation was before the call that has written this one.
	Previous string
}

// onlyRevokes reports whether the write added nothing. The agent of a terminating Pod still confirms such a set.
func (a Request) onlyRevokes() bool { return a.Previous != "" && addsNothing(a.Previous, a.Annotation) }

// addsNothing reports whether every mount of the annotation after is also in before.
func addsNothing(before, after string) bool {
	mounts := grant.Decode(before).Mounts
	return !slices.ContainsFunc(grant.Decode(after).Mounts, func(m grant.Mount) bool { return !slices.Contains(mounts, m) })
}

// Grant asks for exactly this set; an empty one asks for no mounts. Errors: a
// [*grant.Refusal] before anything is sent, ErrGone, ErrEnding, that of ctx, or
// the API's, a conflict at last where ctx has no deadline.
func (c *Client) Grant(ctx context.Context, pod PodRef, mounts ...grant.Mount) (Request, error) {
	text, err := grant.Encode(mounts)
	if err != nil {
		return Request{}, err
	}
	e := mutation{op: opGrant, apply: func(*string) (*string, error) { return &text, nil }}
	if len(mounts) == 0 {
		e.op, e.allowTerminating = opRevoke, true
	}
	return c.update(ctx, pod, e)
}

// Add asks for the mounts beside what is granted already. A mount takes the place
// of one with the same target. Errors as of Grant, and ErrUnreadable; also a
// [*grant.Refusal] where the set becomes too large.
func (c *Client) Add(ctx context.Context, pod PodRef, mounts ...grant.Mount) (Request, error) {
	if _, err := grant.Encode(mounts); err != nil {
		return Request{}, err
	}
	return c.update(ctx, pod, mutation{op: opGrant, apply: func(now *string) (*string, error) { return merge(now, mounts) }})
}

// ReplaceOwned asks for the mounts in place of all that the same writer has asked for: owns tells its entries by
// their UID. What others have granted stays, and a mount whose target one of them has is left out. Where
// that changes nothing, nothing is written. Errors as of Add.
func (c *Client) ReplaceOwned(ctx context.Context, pod PodRef, owns func(uid string) bool, mounts ...grant.Mount) (Request, error) {
	return c.update(ctx, pod, mutation{op: opGrant, allowTerminating: len(mounts) == 0, skipUnchanged: true, apply: func(now *string) (*string, error) {
		var gone []string
		add := slices.Clone(mounts)
		if now != nil {
			for _, m := range grant.Decode(*now).Mounts {
				if owns(m.UID) {
					gone = append(gone, m.Target)
				} else {
					add = slices.DeleteFunc(add, func(own grant.Mount) bool { return grant.Overlap(own.Target, m.Target) })
				}
			}
		}
		return merge(now, add, gone...)
	}})
}

// Remove asks for what is granted without these targets. When one of them is not
// granted it writes nothing and returns a [*NotGrantedError]. Other errors as of
// Add, but for ErrEnding: an ending Pod can still lose its mounts.
func (c *Client) Remove(ctx context.Context, pod PodRef, targets ...string) (Request, error) {
	return c.update(ctx, pod, mutation{op: opRevoke, allowTerminating: true, apply: func(now *string) (*string, error) {
		if missing := notGranted(now, targets); len(missing) > 0 {
			return nil, &NotGrantedError{Targets: missing}
		}
		return merge(now, nil, targets...)
	}})
}

// Clear removes the annotation and the answer: the agent releases the Pod. There
// is nothing to wait for; Grant with an empty set is answered.
func (c *Client) Clear(ctx context.Context, pod PodRef) error {
	_, err := c.update(ctx, pod, mutation{op: opRevoke, allowTerminating: true, apply: func(*string) (*string, error) { return nil, nil }})
	return err
}

// CurrentRequest is the set that the Pod asks for now, for Wait. Errors: ErrGone,
// ErrNoGrant, that of ctx, or the API's.
func (c *Client) CurrentRequest(ctx context.Context, pod PodRef) (Request, error) {
	p, err := c.getPod(ctx, pod)
	if err != nil {
		return Request{}, podError("read the grant of", pod, err)
	}
	a, ok := c.requestOf(p)
	if !ok {
		return a, podError("read the grant of", pod, ErrNoGrant)
	}
	return a, nil
}

func (c *Client) requestOf(p *corev1.Pod) (Request, bool) {
	a := Request{PodRef: PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}}
	text, ok := p.Annotations[c.names.Mounts]
	if ok {
		a.Hash, a.Annotation = grant.Decode(text).Hash, text
	}
	return a, ok
}

// getPod reads the Pod that is meant. ErrGone where another one has its name.
func (c *Client) getPod(ctx context.Context, pod PodRef) (*corev1.Pod, error) {
	p, err := notfound.GetPod(ctx, c.pods, pod.Namespace, pod.Name)
	switch {
	case notfound.IsPodConfirmed(err, pod.Name):
		return nil, fmt.Errorf("%w: %w", ErrPodNotFound, err)
	case err != nil:
		return nil, err
	case pod.UID != "" && p.UID != pod.UID:
		return nil, fmt.Errorf("%w: its name belongs to another Pod now (uid %s)", ErrPodNotFound, p.UID)
	}
	return p, nil
}

// What a change is called in errors.
const (
	opGrant  = "grant on"
	opRevoke = "revoke on"
)

// mutation is one change of the grant annotation.
type mutation struct {
	op string
	// apply makes the new annotation of the one that is there, nil for none.
	apply func(now *string) (*string, error)
	// allowTerminating: it takes mounts away, which an ending Pod can still have done.
	allowTerminating bool
	// skipUnchanged: an annotation that stays as it is keeps its answer.
	skipUnchanged bool
}

// conflictTimeout is how long a change is tried whose context has no deadline.
const conflictTimeout = time.Minute

// update changes the annotation of the Pod as it was read, and reads again when
// somebody else was faster, until ctx ends. One of the writers always wins, so
// all of them come through; but for those who write in a loop, without reading.
func (c *Client) update(ctx context.Context, pod PodRef, e mutation) (Request, error) {
	var conflictErr error // the last conflict
	start := time.Now()
	for backoff := newBackoff(); ; {
		a, err := c.tryUpdate(ctx, &pod, e, conflictErr != nil)
		switch {
		case err == nil:
			return a, nil
		case apierrors.IsConflict(err):
			conflictErr = err
		case conflictErr != nil && notfound.IsThrottled(err): // nobody was asked, and time will not be left for it
		case conflictErr != nil && ctx.Err() != nil: // the conflicts are why it has taken so long
			return Request{}, podError(e.op, pod, fmt.Errorf("%w: %w", err, conflictErr))
		default:
			return Request{}, podError(e.op, pod, err)
		}
		if _, bounded := ctx.Deadline(); !bounded && time.Since(start) >= conflictTimeout {
			return Request{}, podError(e.op, pod, fmt.Errorf("others changed the Pod before each attempt of %s: %w", conflictTimeout, conflictErr))
		}
		if ctxErr := sleep(ctx, backoff.Step()); ctxErr != nil {
			return Request{}, podError(e.op, pod, fmt.Errorf("%w: %w", ctxErr, conflictErr))
		}
	}
}

// tryUpdate is one attempt. It binds the name to the Pod that it finds.
func (c *Client) tryUpdate(ctx context.Context, pod *PodRef, e mutation, conflicted bool) (Request, error) {
	p, err := c.getPod(ctx, *pod)
	if err != nil {
		return Request{}, err
	}
	pod.UID = p.UID // whoever has the name at the next attempt
	before := p.Annotations[c.names.Mounts]
	text, err := e.apply(annotation(p, c.names.Mounts))
	revokes := err == nil && before != "" && (text == nil || *text != before && addsNothing(before, *text))
	switch {
	case isTerminating(p) && !e.allowTerminating && !revokes:
		return Request{}, ErrPodTerminating
	case err != nil:
		return Request{}, err
	case revokes && conflicted:
		p, err = c.pods.Pods(p.Namespace).Patch(ctx, p.Name, types.JSONPatchType, revocation.Patch(p, c.names, text), metav1.PatchOptions{})
		if revocation.IsStale(err) {
			err = apierrors.NewConflict(corev1.Resource("pods"), pod.Name, err)
		}
	case !e.skipUnchanged || text == nil || *text != before:
		p, err = c.patch(ctx, p, text)
	}
	if notfound.IsPodConfirmed(err, pod.Name) {
		return Request{}, fmt.Errorf("%w: %w", ErrPodNotFound, err)
	}
	if err != nil {
		return Request{}, err
	}
	a, _ := c.requestOf(p)
	a.Previous = before
	return a, nil
}

// patch writes the annotation, or removes it where text is nil, and removes the
// answer with it.
func (c *Client) patch(ctx context.Context, p *corev1.Pod, text *string) (*corev1.Pod, error) {
	body, err := json.Marshal(map[string]any{"metadata": map[string]any{
		"uid": p.UID, "resourceVersion": p.ResourceVersion,
		"annotations": map[string]*string{c.names.Mounts: text, c.names.Ready: nil},
	}})
	if err != nil {
		return nil, err
	}
	return c.pods.Pods(p.Namespace).Patch(ctx, p.Name, types.MergePatchType, body, metav1.PatchOptions{})
}

// isTerminating tells whether the agent has stopped granting to the Pod.
func isTerminating(p *corev1.Pod) bool {
	return p.DeletionTimestamp != nil || isFinished(p)
}

func isFinished(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
}

func annotation(p *corev1.Pod, name string) *string {
	if text, ok := p.Annotations[name]; ok {
		return &text
	}
	return nil
}

func merge(now *string, add []grant.Mount, remove ...string) (*string, error) {
	was := ""
	if now != nil {
		was = *now
	}
	if was != "" {
		if refusal := grant.Decode(was).Invalid; refusal != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnreadableGrant, refusal)
		}
	}
	text, err := grant.Merge(was, add, remove...)
	return &text, err
}

// notGranted are the targets that the annotation has no entry for, not even a
// refused one.
func notGranted(now *string, targets []string) []string {
	var granted []string
	if now != nil {
		set := grant.Decode(*now)
		if set.Invalid != nil {
			return nil // Merge says what is wrong
		}
		granted = set.Targets()
	}
	return slices.DeleteFunc(slices.Clone(targets), func(t string) bool { return slices.Contains(granted, t) })
}

func podError(op string, pod PodRef, err error) error {
	return fmt.Errorf("%s Pod %s/%s: %w", op, pod.Namespace, pod.Name, err)
}

// newBackoff grow from 10 ms to a second, each of them random by half: writers that
// met once should not meet again.
func newBackoff() *wait.Backoff {
	return &wait.Backoff{Duration: 10 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 10, Cap: time.Second}
}

// sleep waits for d, or until ctx ends and returns its error.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return nil
	}
}
