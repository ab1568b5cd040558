package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"
)

// processID is a thread group ID, in the PID namespace of the process that created the mount.
type processID uint32

// anyProcess is the ID of an unknown process.
const anyProcess processID = 0

// maxWriters limits inode.writers, for a log that short-lived processes append to.
const maxWriters = 256

// addWriter records that a process changes a file that is open for writing.
func (n *inode) addWriter(process processID) {
	if n.writeHandles == 0 {
		return
	}
	if n.writers == nil {
		n.writers = map[processID]bool{}
	}
	if len(n.writers) >= maxWriters {
		process = anyProcess
	}
	n.writers[process] = true
}

// mayBeWriter reports whether a process may have changed the file. In doubt, it returns true.
func (n *inode) mayBeWriter(process processID) bool {
	return process == anyProcess || n.writers[anyProcess] || n.writers[process]
}

const (
	// processTTL is how long the process of a thread is cached. IDs are not reused that fast.
	processTTL = 2 * time.Second
	// resolveTimeout limits a request to the agent. After a failed one, processes are unknown for
	// resolveBackoff: the agent may be restarting.
	resolveTimeout = time.Second
	resolveBackoff = 5 * time.Second
)

// processResolver finds the process of a thread. FUSE names only the thread, and Go programs and gVisor
// close a file on any of theirs. In the supervisor's PID namespace, only the agent can look it up.
type processResolver struct {
	url, token string // of the agent; without them, /proc is read
	client     http.Client

	mu      sync.Mutex           // guards the fields below
	cached  map[uint32]processID // by thread ID
	expires time.Time            // when cached is emptied
	retryAt time.Time            // until when the agent is not asked, after a failure
}

func newProcessResolver(url, token string) *processResolver {
	return &processResolver{url: url, token: token, client: http.Client{Timeout: resolveTimeout, Transport: &http.Transport{}}}
}

// resolve returns anyProcess if it fails. The thread must be alive, as it is during its FUSE request. Do
// not hold filesystem.mu.
func (r *processResolver) resolve(thread uint32) processID {
	r.mu.Lock()
	if time.Now().After(r.expires) {
		r.cached = map[uint32]processID{}
		r.expires = time.Now().Add(processTTL)
	}
	process, isCached := r.cached[thread]
	isDown := time.Now().Before(r.retryAt)
	r.mu.Unlock()
	if isCached {
		return process
	}
	if isDown || thread == 0 { // the kernel sends 0 for a thread that it cannot name
		return anyProcess
	}
	text, err := r.lookUp(thread)
	if _, scanErr := fmt.Sscan(text, &process); scanErr != nil {
		process = anyProcess
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cached[thread] = process
	if err != nil {
		r.retryAt = time.Now().Add(resolveBackoff)
	}
	return process
}

// lookUp returns text that starts with the thread group ID, or "" for an unknown thread.
func (r *processResolver) lookUp(thread uint32) (string, error) {
	if r.url == "" {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
		_, text, _ := strings.Cut(string(status), "\nTgid:")
		return text, nil
	}
	request, err := http.NewRequest(http.MethodGet, fmt.Sprintf("%s/%d", r.url, thread), nil)
	if err != nil {
		return "", err
	}
	request.Header.Set("Authorization", r.token)
	response, err := r.client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, 1024))
	if err != nil {
		return "", err
	}
	if response.StatusCode != http.StatusOK {
		return "", nil
	}
	return string(text), nil
}
