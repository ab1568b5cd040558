package bridgefs

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// answerTime is how long the other computer may say nothing but that it is there: its disk may
	// sleep. While it says more, a slow line needs the time.
	answerTime = 30 * time.Second
	// storeTime is how long its disk may take to store a file, or to fetch it from a cloud.
	storeTime = 10 * time.Minute
	// firstPause and longestPause are between two attempts to connect.
	firstPause   = 100 * time.Millisecond
	longestPause = 2 * time.Second
)

// errGone is what every call answers while the other computer cannot be reached.
const errGone = syscall.ENOTCONN

// remote is the computer that has the folder, over one link after the other.
type remote struct {
	dial func(context.Context) (*conn.Link, error)
	id   string // of this mount: the other end knows by it what it has asked for earlier
	news func(n *wire.News, changed []wire.ID)

	mu   sync.Mutex
	talk *talk // nil: there is no link
}

// talk is what is said over one link.
type talk struct {
	link    *conn.Link
	view    *view
	news    func(n *wire.News, changed []wire.ID) // it returns at once
	mu      sync.Mutex
	last    uint64
	waiting map[uint64]chan *wire.Reply // nil: the talk has ended
}

// events are told of what becomes of the link.
type events struct {
	met       func(*wire.Reply) // of the first answer over each, before anybody asks for more
	connected func() error      // then; an error ends it
	ending    func()            // it is to end, and can be used still
	lost      func()            // every call that was under way has failed, and there is no other link yet
}

// keep has a link for as long as ctx lasts. It returns when the bridge has ended, or the relay
// lets nobody in.
func (r *remote) keep(ctx context.Context, tell events) error {
	pause := firstPause
	for ctx.Err() == nil {
		t, hello, err := r.connect(ctx)
		var refused *conn.Refused
		if errors.As(err, &refused) {
			return err
		}
		if err != nil {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
			pause = min(2*pause, longestPause)
			continue
		}
		pause = firstPause
		tell.met(hello)
		r.set(t)
		if err := tell.connected(); err != nil {
			t.link.Close()
			return err
		}
		select {
		case <-t.link.Ended():
		case <-ctx.Done():
			tell.ending()
		}
		r.set(nil)
		t.end()
		tell.lost()
		t.link.Close() // whoever has ended the bridge waits for this
		if err := t.link.Err(); errors.Is(err, conn.ErrEnded) {
			return err
		}
	}
	return context.Cause(ctx)
}

func (r *remote) set(t *talk) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.talk = t
}

// now is the present talk.
func (r *remote) now() *talk {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.talk
}

func (r *remote) connect(ctx context.Context) (*talk, *wire.Reply, error) {
	l, err := r.dial(ctx)
	if err != nil {
		return nil, nil, err
	}
	t := &talk{link: l, view: newView(), news: r.news, waiting: map[uint64]chan *wire.Reply{}}
	go t.listen()
	go func() { <-l.Ended(); t.end() }() // listen may hear of it later
	hello, err := t.call(&wire.Request{Operation: wire.Hello, Offset: wire.Version, Text: r.id})
	if err != nil {
		l.Close()
	}
	return t, hello, err
}

func newID() string { return rand.Text() }

// listen hands out the replies until the link ends.
func (t *talk) listen() {
	for {
		m, err := t.link.Receive()
		if err != nil {
			return
		}
		if m.Sort == wire.Told {
			var n wire.News
			if err = n.Decode(m.Body); err == nil {
				t.news(&n, t.view.hear(&n))
			}
		} else {
			r := &wire.Reply{}
			if err = r.Decode(m.Body); err == nil {
				t.answered(m.Number, r)
			}
		}
		if err != nil {
			t.link.Close()
			return
		}
	}
}

func (t *talk) answered(number uint64, r *wire.Reply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if to := t.waiting[number]; to != nil {
		delete(t.waiting, number)
		to <- r // there is room
	}
}

// end fails what is under way. What was known may be of before a write that has failed.
func (t *talk) end() {
	t.view.forget(math.MaxUint64)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, to := range t.waiting {
		close(to)
	}
	t.waiting = nil
}

// call asks for something and waits for the answer. It may have been done where the error
// is errGone, but will not be later than the next talk begins.
func (t *talk) call(q *wire.Request) (*wire.Reply, error) {
	wait, err := t.begin(q)
	if err != nil {
		return nil, err
	}
	return wait()
}

// begin asks for something. The request may be altered then.
func (t *talk) begin(q *wire.Request) (wait func() (*wire.Reply, error), err error) {
	if t == nil {
		return nil, errGone
	}
	answer := make(chan *wire.Reply, 1)
	t.mu.Lock()
	if t.waiting == nil {
		t.mu.Unlock()
		return nil, errGone
	}
	t.last++
	number := t.last
	t.waiting[number] = answer
	t.mu.Unlock()
	patience := answerTime
	switch q.Operation {
	case wire.Open, wire.Read, wire.Contents, wire.Flush, wire.Sync, wire.Close:
		patience = storeTime
	}
	if t.link.Send(wire.Message{Sort: wire.Requests, Number: number, Body: q.Encode(nil)}) != nil {
		t.end()
		return nil, errGone
	}
	return func() (*wire.Reply, error) { return t.result(q, t.wait(answer, patience)) }, nil
}

// result checks the response to a request, nil if none came, and caches what it reports.
func (t *talk) result(q *wire.Request, r *wire.Reply) (*wire.Reply, error) {
	if r == nil {
		return nil, errGone
	}
	if r.Error == 0 && len(r.Listings) == 0 && (q.Operation == wire.List || q.Operation == wire.Contents) {
		return nil, syscall.EIO // the client is not trusted to follow the protocol
	}
	t.view.answered(q, r)
	if errno := r.Error.Errno(); errno != 0 {
		return nil, errno
	}
	return r, nil
}

// wait returns an answer, nil where the talk ends first. Whoever gives up a request gives up the talk.
func (t *talk) wait(answer <-chan *wire.Reply, patience time.Duration) *wire.Reply {
	for left := patience; left > 0; left = patience - t.link.Still() {
		select {
		case r := <-answer:
			return r
		case <-time.After(left):
		}
	}
	t.link.Close()
	return nil
}
