package agenttest

import (
	"context"
	"sync"

	"github.com/datalayer/node-mounts/internal/contract/secret"
)

// Secrets is an in-memory secret.Source. The zero value is empty.
type Secrets struct {
	mu     sync.Mutex
	stored map[string]secret.Object
}

// Secret implements [secret.Source].
func (s *Secrets) Secret(_ context.Context, namespace, name string) (secret.Object, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	got, ok := s.stored[namespace+"/"+name]
	if !ok {
		return got, secret.ErrNotFound
	}
	return got, nil
}

// Put writes a Secret that a Pod owns.
func (s *Secrets) Put(p *Pod, name string, data map[string][]byte) {
	pod, _ := p.N.API.Pod(p.UID)
	s.Set(p, name, secret.Object{Owners: []secret.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: pod.Name, UID: p.UID}}, Data: secret.NewData(data)})
}

// Set writes a Secret with any owner in the Pod's namespace.
func (s *Secrets) Set(p *Pod, name string, is secret.Object) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stored == nil {
		s.stored = map[string]secret.Object{}
	}
	s.stored[namespaceOf(p)+"/"+name] = is
}

// Delete deletes a Secret in the Pod's namespace.
func (s *Secrets) Delete(p *Pod, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.stored, namespaceOf(p)+"/"+name)
}

func namespaceOf(p *Pod) string {
	pod, _ := p.N.API.Pod(p.UID)
	return pod.Namespace
}
