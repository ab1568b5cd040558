package credentials

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
)

// Endpoint serves credentials at an address that only the supervisor's children can reach.
type Endpoint struct {
	*Server
	// Listener returns the supervisor's listener, which is in the supervisor's network namespace.
	Listener func(ctx context.Context) (net.Listener, error)
	Log      *slog.Logger
	// Context is the agent's lifetime. Serving stops when it is canceled.
	Context context.Context //nolint:containedctx // see above

	mu       sync.Mutex // guards the fields below; held during the call to Listener
	instance string     // the supervisor instance whose listener is being served
	url      string
	stop     context.CancelFunc
}

// ProcessURL returns the URL of ProcessPath on the same server as a result of [Endpoint.URL].
func ProcessURL(credentialsURL string) string {
	return strings.TrimSuffix(credentialsURL, Path) + ProcessPath
}

// URL returns the credentials URL for the children of the given supervisor instance. When the
// instance changes, it starts serving on the new listener and stops serving on the old one.
func (e *Endpoint) URL(ctx context.Context, instance string) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if instance == e.instance && e.url != "" {
		return e.url, nil
	}
	listener, err := e.Listener(ctx)
	if err != nil {
		return "", fmt.Errorf("get the supervisor's listener: %w", err)
	}
	if e.stop != nil {
		e.stop()
	}
	serveCtx, stop := context.WithCancel(e.Context)
	e.instance, e.stop = instance, stop
	e.url = "http://" + listener.Addr().String() + Path
	go func() {
		err := e.Serve(serveCtx, listener)
		if serveCtx.Err() != nil {
			return // it was stopped on purpose
		}
		e.Log.Error("serving credentials", "error", err)
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.instance == instance {
			e.url = "" // the next call to URL restarts the server
		}
	}()
	return e.url, nil
}
