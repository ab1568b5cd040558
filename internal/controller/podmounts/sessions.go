package podmounts

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/awscreds"
)

// Issuer gets sessions for the buckets of mounts that name a role.
type Issuer interface {
	// Session gets one for a Pod's mount, as its Secret holds it, and says when it ends. A [*grant.Refusal]
	// in an error is for whoever reads the object.
	Session(ctx context.Context, pod nodemounts.PodRef, role string, m grant.Mount) (data map[string][]byte, ends time.Time, err error)
}

const (
	// patience is how long getting one session may take.
	patience = 10 * time.Second
	// longestPause is the most that passes between two attempts to get one, and bridgePause to find the
	// token of a bridge, for which somebody may be waiting.
	longestPause = 5 * time.Minute
	bridgePause  = 20 * time.Second
)

// session is what is known of a session in a Secret.
type session struct {
	isThere bool
	ends    time.Time
	next    time.Time     // when another one is got; zero: nothing is known yet but that it is there
	pause   time.Duration // after the last attempt, if it failed
	until   time.Time     // when its Secret goes, if no mount needs it any more
	refusal *grant.Refusal
}

// sessions are those of all Pods, by their Secrets' names.
type sessions struct {
	mu sync.Mutex
	of map[types.NamespacedName]map[string]session

	finding sync.Mutex
	found   map[string]bool // the namespaces whose Secrets have been looked for
}

func (s *sessions) ofPod(p *corev1.Pod) map[string]session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.of[client.ObjectKeyFromObject(p)])
}

func (s *sessions) change(pod types.NamespacedName, change func(map[string]session)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		s.of = map[types.NamespacedName]map[string]session{}
	}
	if s.of[pod] == nil {
		s.of[pod] = map[string]session{}
	}
	change(s.of[pod])
	if len(s.of[pod]) == 0 {
		delete(s.of, pod)
	}
}

// secretPrefix is how the names of the Pods' Secrets begin; the Pod's UID follows. No others are touched.
const secretPrefix = "session-"

// secretOf is the name of the Secret for a mount. What it may do never changes.
func secretOf(p *corev1.Pod, role string, m grant.Mount) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", role, m.Source, m.Mode))
	return fmt.Sprintf("%s%s-%x", secretPrefix, p.UID, sum[:8])
}

// needsSecrets tells whether there may be mounts that need one.
func (c *Controller) needsSecrets() bool {
	return len(c.Roles) > 0 || slices.Contains(c.Serves, grant.KindLocalBridge)
}

// findSecrets finds those that an earlier controller has made, once. The mounts of some may have gone since.
func (c *Controller) findSecrets(ctx context.Context, namespace string) error {
	s := &c.sessions
	s.finding.Lock()
	defer s.finding.Unlock()
	if s.found[namespace] || !c.needsSecrets() {
		return nil
	}
	const secretsPerPage = 100
	for next := ""; ; {
		// Metadata only: a tenant can make each Secret a megabyte.
		all := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "SecretList"}}
		err := c.live.List(ctx, all, client.InNamespace(namespace), client.Limit(secretsPerPage), client.Continue(next))
		if apierrors.IsForbidden(err) {
			break // the chart gives the right only in namespaces that it lists
		}
		if err != nil {
			return err
		}
		for _, one := range all.Items {
			if len(one.OwnerReferences) == 1 && strings.HasPrefix(one.Name, secretPrefix+string(one.OwnerReferences[0].UID)+"-") {
				pod := types.NamespacedName{Namespace: namespace, Name: one.OwnerReferences[0].Name}
				s.change(pod, func(all map[string]session) { all[one.Name] = session{isThere: true} })
			}
		}
		if next = all.Continue; next == "" {
			break
		}
	}
	if s.found == nil {
		s.found = map[string]bool{}
	}
	s.found[namespace] = true
	return nil
}

// ready are the mounts that need no session, or have one. A controller that has just started does not know
// yet which there are: what is granted has one.
func (c *Controller) ready(p *corev1.Pod, desiredMounts []desiredMount) []grant.Mount {
	var mounts []grant.Mount
	all, has := c.sessions.ofPod(p), c.entries(p)
	for _, w := range desiredMounts {
		if !w.hasSecret || all[w.Secret].isThere || containsMount(has, w.Mount) {
			mounts = append(mounts, w.Mount)
		}
	}
	return mounts
}

// refused are the mounts whose session could not be got, and has ended if there was one.
func (c *Controller) refused(p *corev1.Pod, desiredMounts []desiredMount) []problem {
	var problems []problem
	all := c.sessions.ofPod(p)
	for _, w := range desiredMounts {
		if s := all[w.Secret]; w.hasSecret && s.refusal != nil && time.Now().After(s.ends) {
			problems = append(problems, w.from.problem(w.Mount, s.refusal.Code, s.refusal.Message))
		}
	}
	return problems
}

// renew has a Pod's Secrets hold sessions that last, and removes those that no mount needs any more. It is
// a loop of its own: other folders do not wait for STS.
func (c *Controller) renew(ctx context.Context, r reconcile.Request) (reconcile.Result, error) {
	var p corev1.Pod
	err := c.client.Get(ctx, r.NamespacedName, &p)
	if apierrors.IsNotFound(err) { // its Secrets go with it
		c.sessions.change(r.NamespacedName, func(all map[string]session) { clear(all) })
		return reconcile.Result{}, nil
	}
	var want wanted
	if err == nil {
		want, err = c.wanted(ctx, &p)
	}
	if err != nil {
		return reconcile.Result{}, err
	}
	if err := c.findSecrets(ctx, p.Namespace); err != nil {
		return reconcile.Result{}, err
	}
	first, err := c.remove(ctx, &p, want.desiredMounts) // when there is something to do again
	if err != nil {
		return reconcile.Result{}, err
	}
	answer, _ := c.answer(&p)
	for _, w := range want.desiredMounts {
		if !w.hasSecret || isFinished(&p) {
			continue
		}
		s := c.sessions.ofPod(&p)[w.Secret]
		isDue := !time.Now().Before(s.next)
		if isDue {
			s = c.another(ctx, &p, w, s)
		}
		if soon := time.Now().Add(longest(w.Kind)); answer.Failed[w.Target] == grant.CodeSecretRefused && s.next.After(soon) {
			s.next = soon // somebody may put it right meanwhile
		}
		c.sessions.change(r.NamespacedName, func(all map[string]session) { all[w.Secret] = s })
		if isDue {
			notify(ctx, &p, c.toGrant, c.toTell)
		}
		if first.IsZero() || s.next.Before(first) {
			first = s.next
		}
	}
	if first.IsZero() {
		return reconcile.Result{}, nil
	}
	return reconcile.Result{RequeueAfter: max(time.Until(first), time.Millisecond)}, nil
}

// remove removes the Secrets of a Pod that no mount needs any more, and says when the next one goes.
func (c *Controller) remove(ctx context.Context, p *corev1.Pod, desiredMounts []desiredMount) (next time.Time, err error) {
	has := c.entries(p)
	for _, w := range desiredMounts {
		has = append(has, w.Mount)
	}
	_, isAnswered := c.answer(p)
	for name, s := range c.sessions.ofPod(p) {
		if !isAnswered || slices.ContainsFunc(has, func(m grant.Mount) bool { return m.Secret == name }) {
			continue // the agent's answer brings us here again
		}
		if s.isThere && s.until.IsZero() {
			s = session{isThere: true, until: time.Now().Add(c.Uploads)}
			c.sessions.change(client.ObjectKeyFromObject(p), func(all map[string]session) { all[name] = s })
		}
		if time.Now().Before(s.until) {
			if next.IsZero() || s.until.Before(next) {
				next = s.until
			}
			continue
		}
		if s.isThere {
			if err := c.Secrets.Secrets(p.Namespace).Delete(ctx, name, metav1.DeleteOptions{}); client.IgnoreNotFound(err) != nil {
				return next, err
			}
		}
		c.sessions.change(client.ObjectKeyFromObject(p), func(all map[string]session) { delete(all, name) })
	}
	return next, nil
}

// another gets another session for a mount, and writes it into the mount's Secret. One that an earlier
// controller has got is good for as long as it says.
func (c *Controller) another(ctx context.Context, p *corev1.Pod, w desiredMount, s session) session {
	within, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if s.isThere && s.next.IsZero() {
		if s = c.read(within, p, w.Secret); time.Now().Before(s.next) {
			return s
		}
	}
	pod := nodemounts.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}
	var data map[string][]byte
	var ends time.Time
	var err error
	if w.Kind == grant.KindLocalBridge {
		data, ends, err = c.bridge(within, p, w.Mount)
	} else {
		data, ends, err = c.Issuer.Session(within, pod, w.from.Role, w.Mount)
	}
	if err == nil {
		err = nodemounts.EnsureSecret(within, c.Secrets, pod, w.Secret, data)
	}
	if err == nil {
		return lasting(ends)
	}
	log.FromContext(ctx).Error(err, "no credentials", "kind", w.Kind, "role", w.from.Role, "target", w.Target)
	if !errors.As(err, &s.refusal) {
		s.refusal = &grant.Refusal{Code: grant.CodeSecretRefused, Message: "its session could not be written into a Secret: the controller's log says why"}
	}
	s.pause = min(max(2*s.pause, time.Second), longest(w.Kind))
	s.next = time.Now().Add(about(s.pause))
	return s
}

// longest is the most that passes between two attempts.
func longest(kind grant.Kind) time.Duration {
	if kind == grant.KindLocalBridge {
		return bridgePause
	}
	return longestPause
}

// read finds out when the session in a Secret ends. It is over where that cannot be said.
func (c *Controller) read(ctx context.Context, p *corev1.Pod, name string) session {
	s, err := c.Secrets.Secrets(p.Namespace).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return session{isThere: !apierrors.IsNotFound(err)}
	}
	ends, _ := time.Parse(time.RFC3339, string(s.Data[awscreds.KeyExpiration]))
	return lasting(ends)
}

// lasting is a session that is there. Another one is got well before it ends.
func lasting(ends time.Time) session {
	return session{isThere: true, ends: ends, next: time.Now().Add(about(time.Until(ends) / 4 * 3))}
}

// about is a time of up to d, and half of it at least: Pods that began together do not ask together again.
func about(d time.Duration) time.Duration {
	d = max(d, 0)
	return d/2 + rand.N(d/2+1)
}
