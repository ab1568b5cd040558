package bindings

import (
	"maps"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/grant"
)

// credential is the state of one Secret that the controller manages.
type credential struct {
	exists    bool
	expires   time.Time
	refreshAt time.Time // zero if the Secret exists but has not been read yet
	deleteAt  time.Time // set once no mount uses the Secret

	// Set if the last refresh failed.
	refusal         *grant.Refusal
	awaitsAPIServer bool // the refusal is only an outage of the API server
	backoff         time.Duration
}

// credentialStore holds credentials by Pod and Secret name. The zero value is ready to use.
type credentialStore struct {
	mu    sync.Mutex // guards byPod; no other lock is taken under it
	byPod map[types.NamespacedName]map[string]credential

	adoptMu sync.Mutex      // guards adopted; held while listing, and taken before mu
	adopted map[string]bool // the namespaces whose Secrets have been listed
}

// forPod returns a copy of a Pod's credentials, by Secret name.
func (s *credentialStore) forPod(pod *corev1.Pod) map[string]credential {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.byPod[client.ObjectKeyFromObject(pod)])
}

func (s *credentialStore) set(pod types.NamespacedName, secret string, c credential) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byPod == nil {
		s.byPod = map[types.NamespacedName]map[string]credential{}
	}
	if s.byPod[pod] == nil {
		s.byPod[pod] = map[string]credential{}
	}
	s.byPod[pod][secret] = c
}

func (s *credentialStore) delete(pod types.NamespacedName, secret string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byPod[pod], secret)
	if len(s.byPod[pod]) == 0 {
		delete(s.byPod, pod)
	}
}

func (s *credentialStore) deletePod(pod types.NamespacedName) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byPod, pod)
}
