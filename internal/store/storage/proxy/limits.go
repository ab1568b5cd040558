package proxy

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

const (
	// maxCallsPerCaller is how many calls of one Client.Caller run at once, besides its large reads. The others wait, and
	// delay no other caller.
	maxCallsPerCaller = 16
	// smallRead is the size up to which a read is such a call, so that restores do not delay records.
	smallRead = 64 << 10
	// maxInFlight limits the length of all large reads that run, so that each ends in time on a slow link. At 30 ms for
	// each request, it allows 4 GiB/s.
	maxInFlight = 128 << 20
	// maxLargeReads limits their number, and thus their buffers and connections.
	maxLargeReads = 128
)

// limits shares a Server among its callers.
type limits struct {
	calls *turns
	// nextRead admits one large read of each caller to the queue for inFlight. So the callers alternate, and a small
	// restore does not wait for all that the others have requested.
	nextRead *turns
	inFlight *semaphore.Weighted
}

func newLimits() *limits {
	return &limits{calls: newTurns(maxCallsPerCaller), nextRead: newTurns(1), inFlight: semaphore.NewWeighted(maxInFlight)}
}

// awaitRead waits until a caller may run a read of this length. Its only errors are those of ctx.
func (l *limits) awaitRead(ctx context.Context, caller string, length int) (end func(), err error) {
	if length <= smallRead {
		return l.calls.await(ctx, caller)
	}
	endTurn, err := l.nextRead.await(ctx, caller)
	if err != nil {
		return nil, err
	}
	defer endTurn()
	weight := int64(max(length, maxInFlight/maxLargeReads))
	if err := l.inFlight.Acquire(ctx, weight); err != nil {
		return nil, err
	}
	return func() { l.inFlight.Release(weight) }, nil
}

// turns is a semaphore for each caller.
type turns struct {
	perCaller int64

	mu      sync.Mutex // guards callers, and the calls of each
	callers map[string]*callerQueue
}

func newTurns(perCaller int64) *turns {
	return &turns{perCaller: perCaller, callers: map[string]*callerQueue{}}
}

type callerQueue struct {
	turns *semaphore.Weighted
	calls int // running or waiting
}

// await waits until a caller may have another turn. Its only errors are those of ctx.
func (t *turns) await(ctx context.Context, caller string) (endTurn func(), err error) {
	queue := t.join(caller)
	if err := queue.turns.Acquire(ctx, 1); err != nil {
		t.leave(caller)
		return nil, err
	}
	return func() {
		queue.turns.Release(1)
		t.leave(caller)
	}, nil
}

func (t *turns) join(caller string) *callerQueue {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.callers[caller] == nil {
		t.callers[caller] = &callerQueue{turns: semaphore.NewWeighted(t.perCaller)}
	}
	t.callers[caller].calls++
	return t.callers[caller]
}

func (t *turns) leave(caller string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.callers[caller].calls--
	if t.callers[caller].calls == 0 {
		delete(t.callers, caller)
	}
}
