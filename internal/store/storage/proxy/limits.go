package proxy

import (
	"context"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/turn"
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
	calls turn.Queues
	// nextRead admits one large read of each caller to the queue for inFlight. So the callers alternate, and a small
	// restore does not wait for all that the others have requested.
	nextRead turn.Queues
	inFlight *semaphore.Weighted
}

func newLimits() *limits {
	return &limits{calls: turn.Queues{AtOnce: maxCallsPerCaller}, inFlight: semaphore.NewWeighted(maxInFlight)}
}

// awaitRead waits until a caller may run a read of this length. Its only errors are those of ctx.
func (l *limits) awaitRead(ctx context.Context, caller string, length int) (end func(), err error) {
	if length <= smallRead {
		return l.calls.Wait(ctx, caller)
	}
	endTurn, err := l.nextRead.Wait(ctx, caller)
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
