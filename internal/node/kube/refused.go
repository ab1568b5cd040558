package kube

import (
	"fmt"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// denialTracker are the namespaces in which the agent may not write answers. Whoever
// grants there sees nothing at all, so the agent has to say it elsewhere.
type denialTracker struct {
	mu          sync.Mutex
	byNamespace map[string]denial // by namespace
}

// denial is the last answer that was refused.
type denial struct {
	uid string
	err error
}

// record takes the end of a patch of a Pod. Everything but the word of the API
// server's authorizer shows that the agent may write there.
func (r *denialTracker) record(namespace, uid string, err error) {
	if !unauthorized(err) && err != nil && apierrors.ReasonForError(err) == "" {
		return // nobody answered: nothing is known
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !unauthorized(err) {
		delete(r.byNamespace, namespace)
		return
	}
	if r.byNamespace == nil {
		r.byNamespace = make(map[string]denial)
	}
	r.byNamespace[namespace] = denial{uid, err}
}

// unauthorized tells the authorizer's refusal from that of an admission policy,
// which is Forbidden too and is about one Pod.
func unauthorized(err error) bool {
	return apierrors.IsUnauthorized(err) || apierrors.IsForbidden(err) && strings.Contains(err.Error(), " cannot patch resource ")
}

// StatusWriteError says why answers cannot be written, nil where as far as is known they
// can. A refusal counts until the Pod that met it has gone: another Pod meets the
// next one.
func (c *Controller) StatusWriteError() error {
	c.denials.mu.Lock()
	defer c.denials.mu.Unlock()
	for namespace, r := range c.denials.byNamespace {
		if _, found := c.Pod(r.uid); !found {
			delete(c.denials.byNamespace, namespace)
			continue
		}
		return fmt.Errorf("answers cannot be written in the namespace %s: the agent's role has to allow pods: patch there: %w", namespace, r.err)
	}
	return nil
}
