package kube

import (
	"fmt"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// denialTracker tracks the namespaces in which RBAC denies the agent's status patches. Users there
// get no status at all, so the agent reports the problem through its readiness probe.
type denialTracker struct {
	mu          sync.Mutex // guards byNamespace
	byNamespace map[string]denial
}

// denial is the last denied patch in a namespace.
type denial struct {
	uid string
	err error
}

// record notes the result of a patch. Any API server response other than an authorization failure
// shows that the agent may patch in the namespace.
func (r *denialTracker) record(namespace, uid string, err error) {
	denied := unauthorized(err)
	noResponse := err != nil && apierrors.ReasonForError(err) == ""
	if noResponse && !denied {
		return // nothing was learned
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !denied {
		delete(r.byNamespace, namespace)
		return
	}
	if r.byNamespace == nil {
		r.byNamespace = make(map[string]denial)
	}
	r.byNamespace[namespace] = denial{uid, err}
}

// unauthorized reports whether err is an authentication or RBAC failure. A denial by an admission
// policy is also Forbidden, but concerns only one Pod.
func unauthorized(err error) bool {
	// The API server gives both denials the same code and reason, so only its message distinguishes them.
	deniedByRBAC := apierrors.IsForbidden(err) && strings.Contains(err.Error(), " cannot patch resource ")
	return deniedByRBAC || apierrors.IsUnauthorized(err)
}

// StatusWriteError returns an error if the agent is known to lack permission to write statuses in
// some namespace. A denial expires when its Pod is deleted; the next Pod's patch detects it again.
func (c *Controller) StatusWriteError() error {
	c.denials.mu.Lock()
	defer c.denials.mu.Unlock()
	for namespace, r := range c.denials.byNamespace {
		if _, found := c.Pod(r.uid); !found {
			delete(c.denials.byNamespace, namespace)
			continue
		}
		return fmt.Errorf("cannot write statuses in the namespace %s: the agent's role must allow pods: patch there: %w", namespace, r.err)
	}
	return nil
}
