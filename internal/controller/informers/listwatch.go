package informers

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metainternalversion "k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	toolscache "k8s.io/client-go/tools/cache"
)

// PageSize is the number of objects that are read at once if tenants can create them.
const PageSize = 100

const (
	// pageTimeout is the API server's own limit for a request.
	pageTimeout = time.Minute
	// crdInterval is how often a watch is retried while the CRD of an optional resource is missing.
	crdInterval = 5 * time.Second
	// watchJitter spreads the renewals of watches that began together, as a fraction of their timeout.
	watchJitter = 0.25
)

var (
	errNotListed = errors.New("the first list has not finished")
	errWatchHung = errors.New("the watch has not ended at its timeout, so its connection is probably dead")
)

// health records whether an informer receives changes.
type health struct {
	mu    sync.Mutex // guards err and since
	err   error      // of the last attempt; nil while a watch is open
	since time.Time  // of the first in a series of failures
}

func (h *health) fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.err == nil {
		h.since = time.Now()
	}
	h.err = err
}

func (h *health) succeed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.err = nil
}

func (h *health) failure() (since time.Time, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.since, h.err
}

// listWatch is the source of one informer. It gives every request a deadline, so the informer is either at most two
// watch timeouts behind, or its health has an error.
type listWatch struct {
	resource Resource
	api      toolscache.ListerWatcherWithContext
	timeout  time.Duration // of a watch
	health   health
}

// IsWatchListSemanticsUnSupported makes the informer list in pages. A streamed list is part of a watch, whose timeout
// is too short for a large one.
func (*listWatch) IsWatchListSemanticsUnSupported() bool { return true }

// List implements toolscache.ListerWatcher. The informer calls ListWithContext instead.
func (lw *listWatch) List(o metav1.ListOptions) (runtime.Object, error) {
	return lw.ListWithContext(context.Background(), o)
}

// Watch implements toolscache.ListerWatcher. The informer calls WatchWithContext instead.
func (lw *listWatch) Watch(o metav1.ListOptions) (watch.Interface, error) {
	return lw.WatchWithContext(context.Background(), o)
}

// ListWithContext returns all objects, transformed. It reads the latest version, in pages, so that few objects are in
// memory whole. The options would allow a response from a cache of the API server, which may be behind.
func (lw *listWatch) ListWithContext(ctx context.Context, _ metav1.ListOptions) (runtime.Object, error) {
	list := &metainternalversion.List{}
	for {
		err := lw.appendPage(ctx, list)
		if lw.lacksCRD(err) {
			return &metainternalversion.List{}, nil
		}
		if err != nil {
			lw.health.fail(err)
			return nil, err
		}
		if list.Continue == "" {
			return list, nil
		}
	}
}

// appendPage adds the page at list.Continue to list, and advances that token.
func (lw *listWatch) appendPage(ctx context.Context, list *metainternalversion.List) error {
	ctx, cancel := context.WithTimeout(ctx, pageTimeout)
	defer cancel()
	page, err := lw.api.ListWithContext(ctx, metav1.ListOptions{
		LabelSelector: lw.resource.LabelSelector, FieldSelector: lw.resource.FieldSelector, Limit: PageSize, Continue: list.Continue,
	})
	if err != nil {
		return err
	}
	pageMeta, err := meta.ListAccessor(page)
	if err != nil {
		return err
	}
	list.ResourceVersion = pageMeta.GetResourceVersion()
	list.Continue = pageMeta.GetContinue()
	return meta.EachListItemWithAlloc(page, func(item runtime.Object) error {
		stored, err := lw.resource.Transform(item)
		if err != nil {
			return fmt.Errorf("transforming one of the %s: %w", lw.resource.Name.Resource, err)
		}
		list.Items = append(list.Items, stored.(runtime.Object))
		return nil
	})
}

func (lw *listWatch) lacksCRD(err error) bool {
	return lw.resource.Optional && apierrors.IsNotFound(err)
}

// WatchWithContext returns a watch that the API server ends after the timeout. If it does not, the watch fails, and the
// informer lists again.
func (lw *listWatch) WatchWithContext(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	seconds := int64(math.Ceil(wait.Jitter(lw.timeout, watchJitter).Seconds()))
	o.TimeoutSeconds = &seconds
	o.LabelSelector, o.FieldSelector = lw.resource.LabelSelector, lw.resource.FieldSelector
	hungAfter := time.Duration(seconds)*time.Second + lw.timeout/2
	ctx, cancel := context.WithTimeoutCause(ctx, hungAfter, errWatchHung)
	source, err := lw.api.WatchWithContext(ctx, o)
	if lw.lacksCRD(err) {
		cancel()
		lw.health.succeed()
		return emptyWatch(crdInterval), nil
	}
	if err != nil {
		cancel()
		lw.health.fail(err)
		return nil, err
	}
	if ctx.Err() == nil { // after a timeout, client-go returns an empty watch and no error
		lw.health.succeed()
	}
	events := make(chan watch.Event)
	result := watch.NewProxyWatcher(events)
	go func() {
		defer close(events)
		defer cancel()
		defer source.Stop()
		lw.forward(ctx, source, events, result.StopChan())
	}()
	return result, nil
}

// forward passes on the events of source until it ends or stop is closed, and records why it has failed.
func (lw *listWatch) forward(ctx context.Context, source watch.Interface, events chan<- watch.Event, stop <-chan struct{}) {
	for {
		var event watch.Event
		var open bool
		select {
		case event, open = <-source.ResultChan():
		case <-stop:
			return
		}
		if errors.Is(context.Cause(ctx), errWatchHung) {
			event = watch.Event{Type: watch.Error, Object: &apierrors.NewTimeoutError(errWatchHung.Error(), 0).ErrStatus}
		} else if !open {
			return
		}
		if event.Type == watch.Error {
			lw.health.fail(apierrors.FromObject(event.Object))
		}
		select {
		case events <- event:
		case <-stop:
			return
		}
		if event.Type == watch.Error {
			return
		}
	}
}

// emptyWatch returns a watch that ends after a while without an event. An error would make the informer log each
// attempt, and back off for up to a minute.
func emptyWatch(duration time.Duration) watch.Interface {
	events := make(chan watch.Event)
	time.AfterFunc(duration, func() { close(events) })
	return watch.NewProxyWatcher(events)
}
