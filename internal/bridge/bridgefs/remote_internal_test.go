package bridgefs

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

func TestTheMountDialsEveryFewSecondsHoweverLongAnOutageLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		last, longest := time.Now(), time.Duration(0)
		r := &remote{dial: func(context.Context) (*conn.Conn, error) {
			last, longest = time.Now(), max(longest, time.Since(last))
			return nil, conn.ErrRelayUnreachable
		}}
		err := r.run(ctx, hooks{})
		if longest = max(longest, time.Since(last)); ctx.Err() == nil || longest > 2*time.Second {
			t.Errorf("it paused for up to %s, and ended with %v", longest, err)
		}
	})
}
