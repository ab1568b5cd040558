package share

import (
	"context"
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// pause is between two attempts to connect.
const pause = time.Second

// Run serves whoever mounts the folder, until ctx ends or the relay refuses. One connection
// always waits for the next mount. It is made anew where another one has gone silent: this computer
// may have another address now, and nobody tells.
func (f *Folder) Run(ctx context.Context, dial func(context.Context) (*conn.Link, error)) error {
	silent := make(chan struct{})
	for ctx.Err() == nil {
		waits, end := context.WithCancel(ctx)
		go func() {
			select {
			case <-silent:
				end()
			case <-waits.Done():
			}
		}()
		l, err := dial(waits)
		end()
		var refused *conn.Refused
		if errors.As(err, &refused) {
			return err
		}
		if err != nil {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
			continue
		}
		go func() { _ = f.Serve(l) }()
		go func() {
			<-l.Ended()
			l.Close() // Serve waits for that
			if errors.Is(l.Err(), conn.ErrSilent) {
				select {
				case silent <- struct{}{}:
				case <-ctx.Done():
				}
			}
		}()
	}
	return ctx.Err()
}
