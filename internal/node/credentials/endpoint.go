package credentials

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
)

// Endpoint serves credentials at an address that only the supervisor's children reach.
type Endpoint struct {
	*Server
	// Listener is the supervisor's, in its own network namespace.
	Listener func(ctx context.Context) (net.Listener, error)
	Log      *slog.Logger
	// Context is the agent's.
	Context context.Context //nolint:containedctx // see above

	mu       sync.Mutex
	instance string // of the supervisor whose listener is served
	url      string
	stop     context.CancelFunc
}

// URL serves on the listener of a supervisor, and says where that is. Another supervisor has another.
func (e *Endpoint) URL(ctx context.Context, instance string) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if instance == e.instance && e.url != "" {
		return e.url, nil
	}
	listener, err := e.Listener(ctx)
	if err != nil {
		return "", fmt.Errorf("ask the supervisor for its listener: %w", err)
	}
	if e.stop != nil {
		e.stop()
	}
	serveCtx, stop := context.WithCancel(e.Context)
	e.instance, e.stop = instance, stop
	e.url = "http://" + listener.Addr().String() + Path
	go func() {
		if err := e.Serve(serveCtx, listener); serveCtx.Err() == nil {
			e.Log.Error("serving credentials", "error", err)
			e.mu.Lock()
			defer e.mu.Unlock()
			if e.instance == instance {
				e.url = "" // the next process finds it served again
			}
		}
	}()
	return e.url, nil
}
