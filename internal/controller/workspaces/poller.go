package workspaces

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/clock"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// pollWorkers leaves most calls on the store to the reconcilers.
const pollWorkers = 2

// expectation is why a workspace is polled. An idle one is not.
type expectation int

const (
	expectsNothing expectation = iota
	// expectsChange means that a commit or a reply is due, and that no report may announce it.
	expectsChange
	// expectsLostWriter means that the writer counts as lost, but may still commit.
	expectsLostWriter
	// expectsRecovery means that a superseded writer may store its changes, and its Pod may be gone.
	expectsRecovery
)

// poll is what the last reconcile of a workspace has seen in the store.
type poll struct {
	series records.Series
	number int64 // of its head
	// recovered is the number of each superseded writer's head, or nil if there can be none.
	recovered map[string]int64
	inquiry   inquiry.Inquiry // the zero value if there is none
	reply     inquiry.State

	expects expectation
	// lostNodes are those that it was taken from, and loss is the message of its condition ChangesLost, or "".
	lostNodes []string
	loss      string

	// since is when the wait began. The poller sets it.
	since time.Time
}

// poller turns changes of the store into reconciles. It makes no API request, so a workspace can wait for a node
// for any time without a cost to the API server.
type poller struct {
	inquiries storage.Storage
	clock     clock.PassiveClock
	due       workqueue.TypedDelayingInterface[ctrl.Request]

	mu    sync.Mutex // guards polls
	polls map[ctrl.Request]poll
}

func newPoller(inquiries storage.Storage, c clock.PassiveClock) *poller {
	return &poller{inquiries: inquiries, clock: c, due: workqueue.NewTypedDelayingQueue[ctrl.Request](), polls: map[ctrl.Request]poll{}}
}

// watch causes a reconcile once the store differs from seen. It replaces the earlier call for that object.
func (p *poller) watch(object ctrl.Request, seen poll) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.polls[object]
	// Only a new loss and expectRecoveries start the wait for a recovery, or each save would.
	switch {
	case seen.expects != expectsRecovery, seen.loss != "" && seen.loss != previous.loss:
		seen.since = p.clock.Now()
	case previous.expects == expectsRecovery, seen.loss != "":
		seen.since = previous.since
	}
	p.polls[object] = seen
	p.schedule(object, seen)
}

// expectRecoveries polls the workspaces again that were taken from a node, because that may have returned.
func (p *poller) expectRecoveries(node string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for object, seen := range p.polls {
		if slices.Contains(seen.lostNodes, node) {
			seen.since = p.clock.Now()
			p.polls[object] = seen
			p.schedule(object, seen)
		}
	}
}

// forget ends the polls of an object.
func (p *poller) forget(object ctrl.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.polls, object)
}

func (p *poller) get(object ctrl.Request) (poll, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	seen, isWatched := p.polls[object]
	return seen, isWatched
}

func (p *poller) schedule(object ctrl.Request, seen poll) {
	if interval := p.interval(seen); interval > 0 {
		p.due.AddAfter(object, interval)
	}
}

// interval returns the time until the next poll, or 0 if there is none.
func (p *poller) interval(seen poll) time.Duration {
	waited := p.clock.Since(seen.since)
	switch {
	case seen.expects == expectsChange:
		return slowBackoff(waited)
	case waited < catalog.RecoveryWindow:
		return max(waited/2, time.Second)
	}
	return 0
}

// run polls until ctx is canceled. It calls reconcile for each object that has changed.
func (p *poller) run(ctx context.Context, reconcile func(ctrl.Request)) {
	var running sync.WaitGroup
	for range pollWorkers {
		running.Go(func() {
			for p.pollNext(ctx, reconcile) {
			}
		})
	}
	<-ctx.Done()
	p.due.ShutDown()
	running.Wait()
}

// pollNext waits until an object is due, and polls it. It returns false when the worker should stop.
func (p *poller) pollNext(ctx context.Context, reconcile func(ctrl.Request)) bool {
	object, isShutDown := p.due.Get()
	if isShutDown {
		return false
	}
	defer p.due.Done(object)
	seen, isWatched := p.get(object)
	switch {
	case !isWatched:
	case p.hasChanged(ctx, seen):
		reconcile(object) // which calls watch again
	default:
		p.schedule(object, seen)
	}
	return true
}

// hasChanged is also true if the directory cannot be read, which the reconcile then reports.
func (p *poller) hasChanged(ctx context.Context, seen poll) bool {
	number, err := seen.series.Number(ctx)
	if err != nil || number != seen.number {
		return true
	}
	if seen.recovered != nil {
		recovered, err := recoveredNumbers(ctx, seen.series)
		if err != nil || !maps.Equal(recovered, seen.recovered) {
			return true
		}
	}
	if seen.inquiry == (inquiry.Inquiry{}) {
		return false
	}
	reply, err := inquiry.Ask(ctx, p.inquiries, seen.inquiry)
	logFailedInquiry(ctx, seen.inquiry, err)
	return reply != seen.reply
}

// recoveredNumbers returns the number of the head of each superseded writer's series, by that writer's ID.
func recoveredNumbers(ctx context.Context, series records.Series) (map[string]int64, error) {
	writers, err := series.RecoveredWriters(ctx)
	if err != nil {
		return nil, err
	}
	numbers := map[string]int64{}
	for _, writer := range writers {
		if numbers[writer], err = series.Recovered(writer).Number(ctx); err != nil {
			return nil, err
		}
	}
	return numbers, nil
}
