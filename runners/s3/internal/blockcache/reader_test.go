package blockcache

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// link is a network connection that all downloads share. It leaves the content of their buffers as it is.
type link struct {
	bytesPerSecond time.Duration
	busy           chan struct{}
}

func (l link) Read(p []byte) (int, error) {
	l.busy <- struct{}{}
	await.SimulatedLatency(time.Duration(len(p)) * time.Second / l.bytesPerSecond)
	<-l.busy
	return len(p), nil
}

func TestReadersShareTheReadAheadOnASlowLink(t *testing.T) {
	const readers, size = 16, 24 << 20
	for _, bytesPerSecond := range []time.Duration{100e6, 5e6, 1e6} {
		synctest.Test(t, func(t *testing.T) {
			file, err := os.Create(filepath.Join(t.TempDir(), "blocks"))
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			cache, err := New(file, func(int64) int64 { return 0 })
			if err != nil {
				t.Fatal(err)
			}
			var downloaded atomic.Int64
			shared := link{bytesPerSecond, make(chan struct{}, 1)}
			open := func(_, length int64) io.ReadCloser {
				downloaded.Add(length)
				return io.NopCloser(shared)
			}
			var all sync.WaitGroup
			for i := range readers {
				all.Go(func() {
					reader, buffer := &Reader{}, make([]byte, 1<<20)
					for off := int64(0); off < size; off += int64(len(buffer)) {
						if _, err := cache.ReadAt(reader, Object{Key: fmt.Sprint(i), Size: size, Open: open}, buffer, off); err != nil {
							t.Error(err)
						}
					}
				})
			}
			all.Wait()
			if ratio := float64(downloaded.Load()) / (readers * size); ratio > 1.1 {
				t.Errorf("at %d MB/s, the objects were downloaded %.2f times", bytesPerSecond/1e6, ratio)
			}
		})
	}
}
