package client

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// watchTimeout is how long one watch lasts. A connection can die silently, and some waits end after a time.
const watchTimeout = 10 * time.Second

// waitFor watches an object until check is done, and returns its last version with the error of check. It survives
// API server outages until ctx is done, and polls without the permission to watch. An object that was recreated is
// not found.
func waitFor[T any, P object[T]](ctx context.Context, api rest.Interface, resource string, o P, check func(P) (done bool, err error)) (P, error) {
	w := &objectWaiter[T, P]{api: api, resource: resource, check: check}
	w.observe(o)
	// A bind takes milliseconds. The cap matches client-go's default limit of five requests per second.
	backoff := wait.Backoff{Duration: 5 * time.Millisecond, Factor: 1.4, Steps: 20, Cap: 200 * time.Millisecond}
	var apiErr error // of the last request
	for !w.done {
		if err := sleep(ctx, backoff.Step()); err != nil {
			return w.last, errors.Join(err, w.state, apiErr)
		}
		err := w.getAndWatch(ctx)
		switch {
		case err == nil:
			apiErr = nil
		case ctx.Err() != nil, notfound.IsThrottled(err): // reveals nothing about the server
		case isRetriable(err):
			apiErr = err
		default:
			return w.last, err
		}
	}
	return w.last, w.state
}

// objectWaiter holds the state of one call of waitFor.
type objectWaiter[T any, P object[T]] struct {
	api      rest.Interface
	resource string
	check    func(P) (done bool, err error)

	last        P
	done        bool  // from check(last)
	state       error // from check(last)
	mayNotWatch bool
}

func (w *objectWaiter[T, P]) observe(o P) {
	w.last = o
	w.done, w.state = w.check(o)
}

// getAndWatch reads the object, and then follows its changes until the wait is done or the watch ends.
func (w *objectWaiter[T, P]) getAndWatch(ctx context.Context) error {
	current, err := send[T, P](ctx, w.api.Get().Name(w.last.GetName()), w.resource, w.last.GetNamespace(), nil)
	if err != nil {
		return err
	}
	if P(current).GetUID() != w.last.GetUID() {
		return notFoundError(w.resource, w.last.GetName())
	}
	w.observe(current)
	if !w.done && !w.mayNotWatch {
		w.watch(ctx)
	}
	return nil
}

// watch returns at the first event that is no update. It has no error, because the next read finds the cause.
func (w *objectWaiter[T, P]) watch(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	stream, err := ofResource(w.api.Get(), w.resource, w.last.GetNamespace()).
		Param("watch", "true").
		Param("fieldSelector", fields.OneTermEqualSelector(metav1.ObjectNameField, w.last.GetName()).String()).
		Param("resourceVersion", w.last.GetResourceVersion()).
		Stream(ctx)
	if err != nil {
		w.mayNotWatch = apierrors.IsForbidden(err)
		return
	}
	defer stream.Close()
	for events := json.NewDecoder(stream); !w.done; {
		var event struct {
			Type   watch.EventType `json:"type"`
			Object json.RawMessage `json:"object"`
		}
		if err := events.Decode(&event); err != nil || event.Type != watch.Modified {
			return
		}
		updated := P(new(T))
		if err := decode.Object(event.Object, updated); err != nil {
			return
		}
		w.observe(updated)
	}
}
