// Package turn lets goroutines take turns at work that is too expensive, or not safe, to do concurrently.
package turn

import (
	"context"
	"sync"

	"golang.org/x/sync/semaphore"
)

// Queues has one queue for each key, such as the UID of a Pod. The zero value is ready for use.
type Queues struct {
	// AtOnce is how many callers with one key can have their turns together. 0 means 1.
	AtOnce int64

	mu    sync.Mutex // guards byKey and each queue's users
	byKey map[string]*queue
}

// queue exists only while it has users, so keys need no cleanup.
type queue struct {
	turn  *semaphore.Weighted
	users int // the goroutine that has the turn, and those that wait
}

// Wait returns when it is the turn of this caller among those with its key, or with an error when ctx is canceled.
func (q *Queues) Wait(ctx context.Context, key string) (endTurn func(), err error) {
	joined := q.join(key)
	if err := joined.turn.Acquire(ctx, 1); err != nil {
		q.leave(key)
		return nil, err
	}
	return func() {
		joined.turn.Release(1)
		q.leave(key)
	}, nil
}

func (q *Queues) join(key string) *queue {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.byKey == nil {
		q.byKey = map[string]*queue{}
	}
	if q.byKey[key] == nil {
		q.byKey[key] = &queue{turn: semaphore.NewWeighted(max(q.AtOnce, 1))}
	}
	q.byKey[key].users++
	return q.byKey[key]
}

func (q *Queues) leave(key string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.byKey[key].users--
	if q.byKey[key].users == 0 {
		delete(q.byKey, key)
	}
}
