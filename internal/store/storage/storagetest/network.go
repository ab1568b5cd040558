package storagetest

import (
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// ErrTimeout is what the caller of a Network gets in place of a response.
var ErrTimeout = errors.New("the request to the storage has timed out")

// Request is a call of a storage. Its Op is Read, List, Commit, Copy or Delete. The Name of a copy is its target.
type Request struct {
	Op   Op
	Name string
}

// IsChange reports whether the request can change a file.
func (r Request) IsChange() bool { return r.Op != Read && r.Op != List }

// Fate is what happens to a request.
type Fate string

// The fates. Only a change stays in flight, since a late read has no effect.
const (
	// Arrives is the fate of a request without a fault.
	Arrives Fate = "arrives"
	// Dropped returns ErrTimeout, and has no effect.
	Dropped Fate = "dropped"
	// LosesResponse takes effect, and returns ErrTimeout.
	LosesResponse Fate = "loses its response"
	// Delayed returns ErrTimeout, and stays in flight.
	Delayed Fate = "delayed"
	// Duplicated arrives, and a duplicate stays in flight. That is the case when a retry overtakes the first attempt.
	Duplicated Fate = "duplicated"
	// Repeated arrives twice, and returns the second response. So a Commit that has created its file returns fs.ErrExist.
	Repeated Fate = "repeated"
)

// Faults returns all fates but Arrives.
func Faults() []Fate { return []Fate{Dropped, LosesResponse, Delayed, Duplicated, Repeated} }

// Conditions decide what a Network does by itself. With the zero value, it has no faults and delivers nothing late.
type Conditions struct {
	// FaultOneIn gives one change in so many a random fault, and ReadFaultOneIn drops one read or listing in so many.
	FaultOneIn, ReadFaultOneIn int
	// LateOneIn delivers a request that is in flight after one call in so many. Unless it is 0, such a request also
	// often arrives directly after a call for its own name. It never arrives while it would change nothing: the creation
	// of a file waits until the name is free, and a deletion until the file exists.
	LateOneIn int
	// Choose, unless it is nil, decides each fate in place of the random faults. Calls of it take turns.
	Choose func(Request) Fate
}

// Network implements storage.Storage in front of another one. It drops, delays, duplicates and reorders requests. As
// with a bucket, a file is sent as a whole at its Commit, so nothing can cancel a request that is in flight.
type Network struct {
	next storage.Storage

	mu         sync.Mutex // guards the fields below, and is not held during a call of next
	random     *rand.Rand
	conditions Conditions
	inFlight   []*flight
}

// flight is a request that can still arrive.
type flight struct {
	Request
	perform func(context.Context) error
}

var _ storage.Storage = (*Network)(nil)

// NewNetwork returns a network whose faults depend only on the seed and on the order of the calls.
func NewNetwork(next storage.Storage, seed uint64, c Conditions) *Network {
	return &Network{next: next, random: rand.New(rand.NewPCG(seed, 1)), conditions: c}
}

// SetConditions applies to the calls from now on. What is in flight stays so.
func (n *Network) SetConditions(c Conditions) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conditions = c
}

// InFlight returns the requests that can still arrive, the oldest first.
func (n *Network) InFlight() []Request {
	n.mu.Lock()
	defer n.mu.Unlock()
	requests := make([]Request, len(n.inFlight))
	for i, f := range n.inFlight {
		requests[i] = f.Request
	}
	return requests
}

// Flush delivers all requests that are in flight, in a random order.
func (n *Network) Flush() { n.Deliver(func(Request) bool { return true }) }

// Deliver delivers the matching requests that are in flight, in a random order.
func (n *Network) Deliver(matches func(Request) bool) {
	for _, f := range n.shuffled() {
		if matches(f.Request) {
			n.deliver(f)
		}
	}
}

// Strike delivers the requests that change something now, in a random order. The others stay in flight.
func (n *Network) Strike() {
	for _, f := range n.shuffled() {
		if n.hasEffect(f) {
			n.deliver(f)
		}
	}
}

func (n *Network) shuffled() []*flight {
	n.mu.Lock()
	defer n.mu.Unlock()
	flights := slices.Clone(n.inFlight)
	n.random.Shuffle(len(flights), func(i, j int) { flights[i], flights[j] = flights[j], flights[i] })
	return flights
}

func (n *Network) hasEffect(f *flight) bool {
	_, err := n.next.ReadAt(context.Background(), f.Name, make([]byte, 1), 0)
	isFree := errors.Is(err, fs.ErrNotExist)
	if f.Op == Delete {
		return !isFree
	}
	return isFree
}

// deliver does nothing if another call has delivered the request.
func (n *Network) deliver(f *flight) {
	n.mu.Lock()
	i := slices.Index(n.inFlight, f)
	if i >= 0 {
		n.inFlight = slices.Delete(n.inFlight, i, i+1)
	}
	n.mu.Unlock()
	if i >= 0 {
		_ = f.perform(context.Background()) // its caller is gone
	}
}

// send gives a request its fate. Late requests arrive before its response does.
func (n *Network) send(ctx context.Context, r Request, perform func(context.Context) error) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	fate, late := n.decide(r)
	err := ErrTimeout
	switch fate {
	case Arrives, Duplicated:
		err = perform(ctx)
	case LosesResponse:
		_ = perform(ctx)
	case Repeated:
		_ = perform(ctx)
		err = perform(ctx)
	case Dropped, Delayed:
	}
	for _, f := range late {
		if n.hasEffect(f) {
			n.deliver(f)
		}
	}
	if staysInFlight := fate == Delayed || fate == Duplicated; staysInFlight && r.IsChange() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.inFlight = append(n.inFlight, &flight{Request: r, perform: perform})
	}
	return err
}

// decide returns the fate of a request, and the requests that may arrive after it.
func (n *Network) decide(r Request) (_ Fate, late []*flight) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.inFlight) > 0 && n.oneIn(n.conditions.LateOneIn) {
		late = append(late, n.inFlight[n.random.IntN(len(n.inFlight))])
	}
	for _, f := range n.inFlight {
		isRelated := n.conditions.LateOneIn > 0 && f.Name == r.Name
		if isRelated && n.oneIn(2) {
			late = append(late, f)
		}
	}
	switch {
	case n.conditions.Choose != nil:
		return n.conditions.Choose(r), late
	case r.IsChange() && n.oneIn(n.conditions.FaultOneIn):
		faults := Faults()
		return faults[n.random.IntN(len(faults))], late
	case !r.IsChange() && n.oneIn(n.conditions.ReadFaultOneIn):
		return Dropped, late
	}
	return Arrives, late
}

func (n *Network) oneIn(count int) bool { return count > 0 && n.random.IntN(count) == 0 }

// Create implements storage.Storage.
func (n *Network) Create(ctx context.Context, name string) (storage.Writer, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	return &upload{send: func(content []byte) error {
		return n.send(ctx, Request{Op: Commit, Name: name}, func(ctx context.Context) error {
			return storage.WriteFile(ctx, n.next, name, content)
		})
	}}, nil
}

// ReadAt implements storage.Storage.
func (n *Network) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	count := 0
	err := n.send(ctx, Request{Op: Read, Name: name}, func(ctx context.Context) (err error) {
		count, err = n.next.ReadAt(ctx, name, p, offset)
		return err
	})
	if errors.Is(err, ErrTimeout) {
		return 0, err
	}
	return count, err
}

// List implements storage.Storage.
func (n *Network) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	return n.list(ctx, dir, n.next.List)
}

// ListPrefix implements storage.Storage.
func (n *Network) ListPrefix(ctx context.Context, dir, prefix string) ([]storage.Entry, error) {
	return n.list(ctx, dir, func(ctx context.Context, dir string) ([]storage.Entry, error) {
		return n.next.ListPrefix(ctx, dir, prefix)
	})
}

// ListAll implements storage.Storage.
func (n *Network) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	return n.list(ctx, dir, n.next.ListAll)
}

func (n *Network) list(ctx context.Context, dir string, list func(context.Context, string) ([]storage.Entry, error)) ([]storage.Entry, error) {
	var entries []storage.Entry
	err := n.send(ctx, Request{Op: List, Name: dir}, func(ctx context.Context) (err error) {
		entries, err = list(ctx, dir)
		return err
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// Copy implements storage.Storage.
func (n *Network) Copy(ctx context.Context, from, to string) error {
	return n.send(ctx, Request{Op: Copy, Name: to}, func(ctx context.Context) error { return n.next.Copy(ctx, from, to) })
}

// Delete implements storage.Storage.
func (n *Network) Delete(ctx context.Context, name string) error {
	return n.send(ctx, Request{Op: Delete, Name: name}, func(ctx context.Context) error { return n.next.Delete(ctx, name) })
}
