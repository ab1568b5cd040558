package exports

import (
	"slices"
	"sync"
)

const (
	// maxStreams limits a replica's memory. Besides the indexes of its packs, a stream takes a few MiB, and at worst what
	// packages layer and diff allow for their tables. docs/reference/security.md has the sum.
	maxStreams, maxStreamsPerUser = 6, 2
	// reservedStreams are the last free ones, which only a namespace without a stream may take. The limit for each
	// user does not bind the owner of a namespace, who can create any number of service accounts.
	reservedStreams = 2
)

// stream identifies for whom a transfer runs.
type stream struct{ namespace, user string }

// streams counts the running transfers. The zero value has none.
type streams struct {
	mu      sync.Mutex // guards running
	running []stream
}

// acquire reports whether a stream may start. It does not wait, or one user's requests could hold all connections.
func (s *streams) acquire(next stream) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := maxStreams - len(s.running)
	var ofUser, ofNamespace int
	for _, other := range s.running {
		if other.user == next.user {
			ofUser++
		}
		if other.namespace == next.namespace {
			ofNamespace++
		}
	}
	if ofNamespace > 0 {
		free -= reservedStreams
	}
	if free <= 0 || ofUser >= maxStreamsPerUser {
		return false
	}
	s.running = append(s.running, next)
	return true
}

func (s *streams) release(ended stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.running, ended)
	s.running = slices.Delete(s.running, i, i+1)
}
