package share

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/semaphore"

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
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go f.limitUnlinkedLoop(ctx)
	timedOut := make(chan struct{})
	connections := semaphore.NewWeighted(maxMounts + 1) // one more, for a mount that reconnects
	for {
		if err := connections.Acquire(ctx, 1); err != nil {
			return err // that of ctx
		}
		dialCtx, cancel := context.WithCancel(ctx)
		go func() {
			select {
			case <-timedOut:
				cancel()
			case <-dialCtx.Done():
			}
		}()
		c, err := dial(dialCtx)
		wasCanceled := dialCtx.Err() != nil
		cancel()
		if _, refused := errors.AsType[*conn.RefusedError](err); refused {
			return err
		}
		if err != nil {
			connections.Release(1)
			if !wasCanceled {
				select {
				case <-time.After(redialInterval):
				case <-ctx.Done():
				}
			}
			continue
		}
		go func() {
			_ = f.Serve(c)
			connections.Release(1)
		}()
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
}
