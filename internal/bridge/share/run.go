package share

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// redialInterval is between two attempts to connect.
const redialInterval = time.Second

// Run serves whoever mounts the folder, until ctx ends or the relay refuses. One connection
// always waits for the next mount. It is made anew where another one has gone silent: this computer
// may have another address now, and nobody tells.
func (f *Folder) Run(ctx context.Context, dial func(context.Context) (*conn.Conn, error)) error {
	timedOut := make(chan struct{})
	for ctx.Err() == nil {
		dialCtx, end := context.WithCancel(ctx)
		go func() {
			select {
			case <-timedOut:
				end()
			case <-dialCtx.Done():
			}
		}()
		l, err := dial(dialCtx)
		end()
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
		go func() { _ = f.Serve(l) }()
		go func() {
			<-l.Done()
			l.Close() // Serve waits for that
			if errors.Is(l.Err(), conn.ErrPeerTimeout) {
				select {
				case timedOut <- struct{}{}:
				case <-ctx.Done():
				}
			}
		}()
	}
	return ctx.Err()
}
