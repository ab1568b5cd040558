package main

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

const (
	// slowStoreLatency is added to every request.
	slowStoreLatency = 30 * time.Millisecond
	// slowStoreBandwidth is in bytes per second and connection. AWS advises one connection for every
	// 85 to 90 MB/s.
	slowStoreBandwidth = 80e6
)

// slowStore is a proxy that makes a local server as slow as a remote store, and counts its traffic.
//
// It serves downloads itself and discards the parts of writtenKey. versitygw needs 2 s of CPU to
// send 1 GiB and 5 s to receive it, which a remote store would not take from its clients.
type slowStore struct {
	origin  *server
	forward http.Handler

	mu     sync.Mutex         // guards counts and parts
	counts map[string]float64 // by the benchmark's units
	parts  map[string]int64   // the sizes of the current upload's parts, by number
}

// startSlowStore returns the proxy, and the server as seen through it.
func startSlowStore(t testing.TB, origin *server) (*slowStore, *server) {
	s := &slowStore{origin: origin, forward: origin.reverseProxy(), counts: map[string]float64{}, parts: map[string]int64{}}
	front := httptest.NewServer(s)
	t.Cleanup(front.Close)
	remote := *origin
	remote.Endpoint = front.URL
	return s, &remote
}

func (s *slowStore) count(unit string, n float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[unit] += n
}

// takeCounts returns the traffic since the last call.
func (s *slowStore) takeCounts() map[string]float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	counts := map[string]float64{"requests": 0, "GETs": 0, "MB-down": 0, "MB-up": 0}
	maps.Copy(counts, s.counts)
	clear(s.counts)
	return counts
}

func (s *slowStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+bucketName), "/")
	isDownload := r.Method == http.MethodGet && key != ""
	s.count("requests", 1)
	if isDownload {
		s.count("GETs", 1)
	}
	await.SimulatedLatency(slowStoreLatency)
	switch query := r.URL.Query(); {
	case isDownload && s.serveObject(w, r, key):
	case key == writtenKey && (query.Has("uploads") || query.Has("uploadId")):
		s.serveUpload(w, r)
	default:
		s.forward.ServeHTTP(w, r)
	}
}

// serveObject returns false if there is no such object; the server then sends the error.
func (s *slowStore) serveObject(w http.ResponseWriter, r *http.Request, key string) bool {
	f, err := os.Open(filepath.Join(s.origin.dir, key))
	if err != nil {
		return false
	}
	defer f.Close()
	info, err := f.Stat()
	etag := make([]byte, 64)
	n, etagErr := unix.Fgetxattr(int(f.Fd()), "user.etag", etag)
	if err != nil || etagErr != nil || info.IsDir() {
		return false
	}
	w.Header().Set("ETag", string(etag[:n]))
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("X-Amz-Request-Id", "slow")
	http.ServeContent(w, r, "", info.ModTime(), struct {
		io.Reader
		io.Seeker
	}{&throttledBody{from: f, store: s, unit: "MB-down"}, f})
	return true
}

// serveUpload handles one multipart upload at a time. Its result is a sparse object of the right size.
func (s *slowStore) serveUpload(w http.ResponseWriter, r *http.Request) {
	const etag = "written-1"
	body, buffer := &throttledBody{from: r.Body, store: s, unit: "MB-up"}, make([]byte, 256<<10)
	size, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, body, buffer) // io.Discard itself reads 8 KiB at a time
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	w.Header().Set("X-Amz-Request-Id", "slow")
	s.mu.Lock()
	defer s.mu.Unlock()
	switch query := r.URL.Query(); {
	case query.Has("uploads"):
		clear(s.parts)
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>upload</UploadId></InitiateMultipartUploadResult>")
	case r.Method == http.MethodPut:
		s.parts[query.Get("partNumber")] = size
		w.Header().Set("ETag", `"part"`)
	case r.Method == http.MethodPost:
		var total int64
		for _, size := range s.parts {
			total += size
		}
		s.origin.putTagged(writtenKey, etag, func(f *os.File) error { return f.Truncate(total) })
		fmt.Fprintf(w, `<CompleteMultipartUploadResult><ETag>"%s"</ETag></CompleteMultipartUploadResult>`, etag)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

// throttledBody limits a body to slowStoreBandwidth, and counts its megabytes.
type throttledBody struct {
	from  io.Reader
	store *slowStore
	unit  string
	due   time.Time // when the bytes so far would have arrived
}

func (b *throttledBody) Read(p []byte) (int, error) {
	// A body may catch up after a late timer, but not after a longer stall of its client.
	const maxCredit = 10 * time.Millisecond
	if now := time.Now(); b.due.IsZero() {
		b.due = now
	} else if now.Sub(b.due) > maxCredit {
		b.due = now.Add(-maxCredit)
	}
	n, err := b.from.Read(p)
	b.store.count(b.unit, float64(n)/1e6)
	b.due = b.due.Add(time.Duration(float64(n) / slowStoreBandwidth * float64(time.Second)))
	if wait := time.Until(b.due); wait > 2*time.Millisecond {
		await.SimulatedLatency(wait)
	}
	return n, err
}
