package proxycmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

const (
	// probeTimeout limits a probe, which makes about 15 requests in a row. It must also pass on a slow bucket.
	probeTimeout = 2 * time.Minute
	// firstProbeWait is how long a call waits for the first probe. It is shorter than the timeouts of the clients.
	firstProbeWait = 8 * time.Second
	// The delay before a failed probe is repeated doubles from minProbeBackoff to maxProbeBackoff.
	minProbeBackoff, maxProbeBackoff = 500 * time.Millisecond, 15 * time.Second
)

// gate is the bucket, once a probe has shown that it fences. While the gate is closed, each call fails with the reason.
//
// Only a probe that finds that the bucket cannot fence closes it again. After any other failure, each call has an error
// of its own, and succeeds as soon as the bucket is back.
type gate struct {
	bucket Bucket
	log    *slog.Logger
	// probed is closed when the first probe ends.
	probed     chan struct{}
	markProbed func()
	// closedAgain wakes run.
	closedAgain chan struct{}

	mu     sync.Mutex // guards reason
	reason error      // why the gate is closed, or nil
}

var (
	_ storage.Storage  = (*gate)(nil)
	_ storage.Streamer = (*gate)(nil)
)

var errNotProbed = errors.New("the store's bucket has not passed its first probe yet: if this lasts, check it with `node-mounts verify`")

func newGate(bucket Bucket, log *slog.Logger) *gate {
	g := &gate{
		bucket: bucket, log: log, reason: errNotProbed,
		probed: make(chan struct{}), closedAgain: make(chan struct{}, 1),
	}
	g.markProbed = sync.OnceFunc(func() { close(g.probed) })
	return g
}

// run probes the bucket while the gate is closed, until ctx is canceled. An open gate costs no requests.
func (g *gate) run(ctx context.Context) {
	backoff := minProbeBackoff
	for {
		_ = g.probe(ctx) // it keeps the result
		var retry <-chan time.Time
		if !g.isOpen() {
			retry = time.After(backoff)
			backoff = min(2*backoff, maxProbeBackoff)
		}
		select {
		case <-ctx.Done():
			return
		case <-retry:
		case <-g.closedAgain:
		}
	}
}

// probe probes the bucket now, and opens or closes the gate.
func (g *gate) probe(ctx context.Context) error {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := g.bucket.Probe(probeCtx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("the store's bucket has not responded within %s: check the endpoint in store.url, and the network policies", probeTimeout)
	}
	g.record(err)
	if err == nil || errors.Is(err, storage.ErrCannotFence) {
		return err
	}
	return reasonOf(err)
}

// record applies the result of a probe.
func (g *gate) record(probeErr error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.markProbed()
	wasOpen := g.reason == nil
	if probeErr == nil {
		if !wasOpen {
			g.log.Info("the store's bucket is reachable, and fences")
		}
		g.reason = nil
		return
	}
	if wasOpen && !errors.Is(probeErr, storage.ErrCannotFence) {
		return
	}
	reason := reasonOf(probeErr)
	if wasOpen || g.reason.Error() != reason.Error() {
		g.log.Error("refusing all requests until a probe succeeds", "error", reason)
	}
	g.reason = reason
	if wasOpen {
		select {
		case g.closedAgain <- struct{}{}:
		default: // run has yet to see an earlier one
		}
	}
}

// reasonOf keeps only the text of a probe's error. Had the probe missed its own file, for example, every file would
// otherwise seem to be missing. It leaves out that file's random name, with which each probe would change every status.
func reasonOf(probeErr error) error {
	if refusal, ok := errors.AsType[*grant.Refusal](probeErr); ok {
		return errors.New(refusal.Message)
	}
	if onFile, ok := errors.AsType[*fs.PathError](probeErr); ok {
		return fmt.Errorf("probing the bucket: %s", onFile.Err.Error())
	}
	return errors.New(probeErr.Error())
}

func (g *gate) isOpen() bool { return g.whyClosed() == nil }

func (g *gate) whyClosed() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.reason
}

// pass returns why a call may not reach the bucket. It waits for the first probe, so that a restart fails no call.
func (g *gate) pass(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-g.probed:
	case <-time.After(firstProbeWait):
	}
	return g.whyClosed()
}

func (g *gate) Create(ctx context.Context, name string) (storage.Writer, error) {
	if err := g.pass(ctx); err != nil {
		return nil, err
	}
	return g.bucket.Create(ctx, name)
}

func (g *gate) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if err := g.pass(ctx); err != nil {
		return 0, err
	}
	return g.bucket.ReadAt(ctx, name, p, offset)
}

func (g *gate) Stream(ctx context.Context, r storage.Range, consume storage.Consumer) (int, error) {
	if err := g.pass(ctx); err != nil {
		return 0, err
	}
	return storage.Stream(ctx, g.bucket, r, consume)
}

func (g *gate) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	if err := g.pass(ctx); err != nil {
		return nil, err
	}
	return g.bucket.List(ctx, dir)
}

func (g *gate) ListPrefix(ctx context.Context, dir, prefix string) ([]storage.Entry, error) {
	if err := g.pass(ctx); err != nil {
		return nil, err
	}
	return g.bucket.ListPrefix(ctx, dir, prefix)
}

func (g *gate) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	if err := g.pass(ctx); err != nil {
		return nil, err
	}
	return g.bucket.ListAll(ctx, dir)
}

func (g *gate) Copy(ctx context.Context, from, to string) error {
	if err := g.pass(ctx); err != nil {
		return err
	}
	return g.bucket.Copy(ctx, from, to)
}

func (g *gate) Delete(ctx context.Context, name string) error {
	if err := g.pass(ctx); err != nil {
		return err
	}
	return g.bucket.Delete(ctx, name)
}
