package bridgefs_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/fscheck"
	"github.com/datalayer/node-mounts/test/soak"
)

func (c *chain) options(t *testing.T) fscheck.Options {
	return fscheck.Options{
		Dir: c.mount, Seed: soak.Seed(t), Duration: soak.Size(10*time.Second, 10*time.Minute), InPlace: true, WriteBackend: c.edit,
		ReadBackend: func(name string) ([]byte, error) { return os.ReadFile(filepath.Join(c.laptop, name)) },
		IsTemporary: func(name string) bool { return strings.HasSuffix(name, saving) },
	}
}

// outageOptions adds network outages that may outlast the stall timeout.
func (c *chain) outageOptions(t *testing.T) fscheck.Options {
	o := c.options(t)
	// The laptop closes its files after the stall timeout, and one that was removed is gone then.
	o.MayRefuse = func(operation string, err syscall.Errno) bool {
		return strings.HasSuffix(operation, " removed") && err == syscall.ESTALE
	}
	// A failed handshake and the backoff can delay the reconnect by more than the checker's grace
	// period. Other tests limit that delay.
	o.InjectFault = func(r *rand.Rand) (end func()) {
		restore := c.interrupt(r)
		return func() {
			restore()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			// If the mount stays disconnected, the checker reports the calls that fail.
			_ = await.Poll(ctx, "the mount has reconnected", func() error { return syscall.Statfs(c.mount, &syscall.Statfs_t{}) })
		}
	}
	return o
}

// notifyDelay is how long the checker allows the mount to be stale after an edit, on a busy machine too. It cannot use
// awaitNotifications, because its edits go on during outages.
const notifyDelay = 200 * time.Millisecond

// pollDelay is the documented bound for a laptop without a watcher, and a little more.
const pollDelay = 3*time.Second + notifyDelay

// saving is the suffix of the temporary file that an editor renames over the old one.
const saving = ".new"

// edit is what an editor on the laptop does.
func (c *chain) edit(name string, content []byte, inPlace bool) error {
	path := filepath.Join(c.laptop, name)
	defer await.Expiry(notifyDelay)
	if inPlace {
		return os.WriteFile(path, content, 0o644)
	}
	return errors.Join(os.WriteFile(path+saving, content, 0o644), os.Rename(path+saving, path))
}

// Random operations of several processes on one side, and edits on the other, are compared with a model.
//
//soak:also filesystems
func TestNoByteIsLostAlteredOrInAnotherFile(t *testing.T) {
	t.Run("a link that works", func(t *testing.T) {
		t.Parallel()
		c := start(t, 2*time.Millisecond)
		fscheck.Check(t, c.options(t))
	})
	t.Run("outages that outlast the stall timeout", func(t *testing.T) {
		t.Parallel()
		c := start(t, 2*time.Millisecond, stallTimeout(time.Second))
		fscheck.Check(t, c.outageOptions(t))
	})
	t.Run("without a watcher", func(t *testing.T) {
		t.Parallel()
		c := start(t, 2*time.Millisecond, polling, manyCachedFiles)
		o := c.options(t)
		o.WriteBackend = func(name string, content []byte, inPlace bool) error {
			defer await.Expiry(pollDelay - notifyDelay)
			return c.edit(name, content, inPlace)
		}
		fscheck.Check(t, o)
	})
}

// The checker does not know of the stalls, so no operation may fail.
//
//soak:also filesystems
func TestManyProcessesWithLargeFilesNoticeNoStall(t *testing.T) {
	for name, watch := range map[string]option{"with a watcher": manyCachedFiles, "without": polling} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t, 40*time.Millisecond, watch, manyCachedFiles)
			c.far.Throttle(100_000_000 / 8)
			o := c.options(t)
			o.Workers, o.Processes, o.LargeFiles, o.WriteBackend = 32, 32, true, nil
			ctx, stop := context.WithTimeout(t.Context(), o.Duration)
			var stalls sync.WaitGroup
			stalls.Go(func() {
				for r := rand.New(rand.NewPCG(o.Seed, 0)); ctx.Err() == nil; {
					await.SimulatedLatency(4 * time.Second) // between two stalls
					end := c.interrupt(r)
					await.SimulatedLatency(time.Duration(r.Int64N(int64(5 * time.Second))))
					end()
				}
			})
			fscheck.Check(t, o)
			stop()
			stalls.Wait()
		})
	}
}

// interrupt cuts or freezes one side's network.
func (c *chain) interrupt(r *rand.Rand) (end func()) {
	proxy := []*bridgetest.Proxy{c.near, c.far}[r.IntN(2)]
	if r.IntN(2) == 0 {
		proxy.Cut()
	} else {
		proxy.Freeze()
	}
	return proxy.Restore
}

// The workers stop early in the outage, so they learn only after the reconnect which writes were lost.
//
//soak:also filesystems
func TestWritesThatAreQueuedThroughAnOutageAreStoredOrReportedLost(t *testing.T) {
	t.Parallel()
	c := start(t, 2*time.Millisecond, stallTimeout(time.Second))
	o := c.outageOptions(t)
	o.Workers, o.Processes, o.WriteBackend, o.Duration = 32, 32, nil, time.Second
	injectFault := o.InjectFault
	o.InjectFault = func(r *rand.Rand) (end func()) {
		await.SimulatedLatency(o.Duration / 2) // the workers open files
		restore := injectFault(r)
		return func() {
			await.Expiry(2 * c.folder.StallTimeout)
			restore()
		}
	}
	fscheck.Check(t, o)
}
