package share

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// redialInterval is the delay after a failed connection attempt.
const redialInterval = time.Second

// Run serves mounts until ctx is canceled or the relay returns a [*conn.RefusedError].
//
// It always keeps one connection waiting at the relay for the next mount. When an active connection
// times out, Run redials the waiting one too: this computer's address may have changed, which
// breaks connections silently.
func (f *Folder) Run(ctx context.Context, dial func(context.Context) (*conn.Conn, error)) error {
	timedOut := make(chan struct{})
	for ctx.Err() == nil {
		dialCtx, cancel := context.WithCancel(ctx)
		go func() {
			select {
			case <-timedOut:
				cancel()
			case <-dialCtx.Done():
			}
		}()
		c, err := dial(dialCtx)
		cancel()
		var refused *conn.RefusedError
		if errors.As(err, &refused) {
			return err
		}
		if err != nil {
			select {
			case <-time.After(redialInterval):
			case <-ctx.Done():
			}
			continue
		}
		go func() { _ = f.Serve(c) }()
		go func() {
			<-c.Done()
			c.Close() // unblocks Serve
			if errors.Is(c.Err(), conn.ErrPeerTimeout) {
				select {
				case timedOut <- struct{}{}:
				case <-ctx.Done():
				}
			}
		}()
	}
	return ctx.Err()
}
