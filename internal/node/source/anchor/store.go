// Package anchor keeps the volumes of holders (package holder) available on the node.
//
// An anchor is a bind mount of a holder's volume at Root/POD-UID.CONTAINER-ID, from which every grant is cloned.
// It exists while a Pod uses the volume, and so does the holder's pin: a file that keeps a deleted holder running.
// If a holder is killed nevertheless, the anchor still protects its volume, because kubelet does not unstage a
// volume while its mount table shows another mount of it.
//
// The directory is created before the pin and removed after it, so an agent that is killed leaves no pin that the
// next one cannot find. Which Pods use an anchor is recorded only in the agent's journal.
package anchor

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
)

// ErrNotRunning means that a holder has no process, has not finished starting, or is exiting.
var ErrNotRunning = errors.New("the holder is not running")

var errNoVolume = &grant.Refusal{
	Code: grant.CodeHolderFailed, Message: "the container runtime has not mounted the volume in the holder: image volumes need containerd 2.1 or CRI-O 1.31",
}

// errEmptyImage is needed because containerd reports no error for an OCI artifact.
var errEmptyImage = &grant.Refusal{
	Code:    grant.CodeInvalidSource,
	Message: "the container runtime found no files in the image, as happens with an OCI artifact: build an image with `FROM scratch` and `COPY`, and grant it under a new tag",
}

// Processes finds and inspects the processes of holders. *procs.Finder implements it.
type Processes interface {
	List(podUID string) ([]procs.Process, error)
	InMountNamespace(p procs.Process, call func(root *beneath.Dir) error) error
	WaitProcessExit(ctx context.Context, p procs.Process) error
}

// Config configures a Store.
type Config struct {
	// Root is a dedicated directory. Mounts in it must propagate to the node.
	Root      string
	Table     mnt.Table
	Processes Processes
	// HostMounts reads the node's mount table, and may be nil.
	HostMounts func() ([]mnt.Mount, error)
	// Threads limits the threads that are blocked on a volume, and Timeout is how long one may take to respond.
	Threads *deadline.Budget
	Timeout time.Duration
	Log     *slog.Logger
}

// Store holds the anchors of a node. It is safe for concurrent use.
//
// Lock order: Anchor.mu, then mu.
type Store struct {
	cfg Config
	// lifetime and onLost are set by Start.
	lifetime context.Context //nolint:containedctx // it ends the goroutines that wait for holders
	onLost   func(podUID string)

	mu      sync.Mutex         // guards anchors, and the users and leases of each
	anchors map[string]*Anchor // by ID
}

// Open adopts the anchors that an earlier agent left. The caller must call Retain for every Pod that has
// mounts before anything else, or their holders are released.
func Open(c Config) (*Store, error) {
	s := &Store{cfg: c, anchors: map[string]*Anchor{}}
	found, err := os.ReadDir(c.Root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range found {
		s.anchors[entry.Name()] = s.newAnchor(entry.Name())
	}
	return s, nil
}

// Start watches the holders of the adopted anchors, and releases those that no Pod uses. From then on, until
// lifetime is canceled, the store calls onLost for each Pod whose holder has exited.
func (s *Store) Start(lifetime context.Context, onLost func(podUID string)) {
	s.lifetime, s.onLost = lifetime, onLost
	for _, a := range s.all() {
		a.watch()
		go a.releaseIfUnused(lifetime)
	}
}

func (s *Store) all() []*Anchor {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.anchors))
}

// Acquire pins a running holder and returns its anchor, on which the caller must call Done. It must be called
// after Start. Errors: ErrNotRunning, a *grant.Refusal, and those of package deadline.
func (s *Store) Acquire(ctx context.Context, h holder.Pod) (*Anchor, error) {
	id := h.UID + "." + h.ContainerID
	s.mu.Lock()
	a := s.anchors[id]
	if a == nil {
		a = s.newAnchor(id)
		s.anchors[id] = a
	}
	a.leases++
	s.mu.Unlock()
	if err := a.ensure(ctx, h); err != nil {
		a.Done()
		return nil, err
	}
	return a, nil
}

// Retain records which holders a Pod uses, and releases each of its other ones that no Pod uses any longer.
func (s *Store) Retain(ctx context.Context, podUID string, used []holder.Ref) {
	var dropped []*Anchor
	s.mu.Lock()
	for id, a := range s.anchors {
		switch {
		case slices.ContainsFunc(used, func(ref holder.Ref) bool { return ref.ID == id }):
			a.users[podUID] = true
		case a.users[podUID]:
			delete(a.users, podUID)
			dropped = append(dropped, a)
		}
	}
	s.mu.Unlock()
	for _, a := range dropped {
		a.releaseIfUnused(ctx)
	}
}

// Running returns a context that is canceled once the holder has exited. Kubernetes removes its volume only after that.
func (s *Store) Running(ref holder.Ref) context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.anchors[ref.ID]; a != nil {
		return a.running
	}
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	return gone
}

// Resync releases the anchors that no Pod uses, after an earlier attempt has failed or was interrupted.
func (s *Store) Resync(ctx context.Context) {
	for _, a := range s.all() {
		a.releaseIfUnused(ctx)
	}
}
