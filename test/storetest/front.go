package storetest

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// Fault is what happens to a request.
type Fault int

// The faults. A fault executes the request only if its comment mentions that.
const (
	// None executes the request and responds.
	None Fault = iota
	// Drop closes the connection.
	Drop
	// Unavailable responds with 503 SlowDown.
	Unavailable
	// Throttle responds with 429.
	Throttle
	// Hang sends nothing until the client gives up or SetFaults is called, and then closes the connection.
	Hang
	// Delay closes the connection, and keeps the request for Deliver.
	Delay
	// LoseResponse executes the request, and closes the connection.
	LoseResponse
	// Duplicate executes the request twice, and sends the second response.
	Duplicate
	// Cut executes the request, and closes the connection halfway through the response's body.
	Cut
	// Stall is like Cut, but first hangs.
	Stall
)

// Request is a request to a Front.
type Request struct {
	*http.Request
	// Operation is its name in the S3 API, such as PutObject. For other APIs it is only a guess.
	Operation string
	// Key is the object's, or the prefix of a listing.
	Key string
}

// Counts is what a Front has seen, whatever became of the requests.
type Counts struct {
	Operations           map[string]int
	Uploaded, Downloaded int64 // bytes of bodies
}

// Requests returns the number of all requests.
func (c Counts) Requests() (total int) {
	for _, n := range c.Operations {
		total += n
	}
	return total
}

// Served is the time of a request, from the end of its headers to the end of its response.
type Served struct {
	Operation  string
	Start, End time.Time
}

// Front is an HTTP proxy before a Server. It receives each request completely before the server sees it.
type Front struct {
	// Endpoint replaces the server's.
	Endpoint string

	server    *Server
	transport *http.Transport

	mu        sync.Mutex // guards the fields below
	latency   time.Duration
	bandwidth int64
	choose    func(Request) Fault
	changed   chan struct{} // is closed when choose is replaced
	delayed   []received
	counts    Counts
	served    []Served
}

// received is a request that can be sent to the server at any time.
type received struct {
	*http.Request
	body []byte
}

// Front starts a front on an address such as "127.0.0.1:0". It has no latency and no faults at first.
func (s *Server) Front(t testing.TB, address string) *Front {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	must(t, err)
	f := &Front{
		Endpoint:  "http://" + listener.Addr().String(),
		server:    s,
		transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 256},
	}
	f.SetFaults(NoFaults)
	f.ResetCounts()
	server := &http.Server{Handler: f}
	go func() { _ = server.Serve(listener) }() // it returns when it is closed
	t.Cleanup(func() {
		_ = server.Close()
		f.transport.CloseIdleConnections()
	})
	return f
}

// URL returns the URL of a store behind the front. prefix may be empty.
func (f *Front) URL(prefix string) string { return f.server.url(f.Endpoint, prefix) }

// SetLatency adds a time to each request.
func (f *Front) SetLatency(latency time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.latency = latency
}

// SetBandwidth limits each request and its response, in bytes per second. 0 means no limit.
func (f *Front) SetBandwidth(bandwidth int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bandwidth = bandwidth
}

// NoFaults lets every request pass. Pass it to SetFaults to end all faults.
func NoFaults(Request) Fault { return None }

// Always returns an argument of SetFaults for an outage.
func Always(fault Fault) func(Request) Fault { return func(Request) Fault { return fault } }

// SetFaults lets choose decide about each request from now on, and ends those that hang. choose is called
// concurrently, and may block to hold a request.
func (f *Front) SetFaults(choose func(Request) Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.changed != nil {
		close(f.changed)
	}
	f.choose = choose
	f.changed = make(chan struct{})
}

// Counts returns the counts since the start or the last ResetCounts.
func (f *Front) Counts() Counts {
	f.mu.Lock()
	defer f.mu.Unlock()
	counts := f.counts
	counts.Operations = maps.Clone(counts.Operations)
	return counts
}

// ResetCounts sets the counts to zero.
func (f *Front) ResetCounts() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts, f.served = Counts{Operations: map[string]int{}}, nil
}

// Served returns the requests that have ended since the start or the last ResetCounts.
func (f *Front) Served() []Served {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.served)
}

func (f *Front) noteServed(operation string, start time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.served = append(f.served, Served{operation, start, time.Now()})
}

// Deliver executes the delayed requests, the newest first, and returns their number. S3 refuses a signature after 15
// minutes.
func (f *Front) Deliver() int {
	f.mu.Lock()
	delayed := f.delayed
	f.delayed = nil
	f.mu.Unlock()
	for _, r := range slices.Backward(delayed) {
		f.execute(r)
	}
	return len(delayed)
}

// ServeHTTP lets a test serve the front in its own way, for example with TLS.
func (f *Front) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	request := describe(r)
	defer f.noteServed(request.Operation, time.Now())
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	f.mu.Lock()
	f.counts.Operations[request.Operation]++
	f.counts.Uploaded += int64(len(body))
	choose, changed, latency, bandwidth := f.choose, f.changed, f.latency, f.bandwidth
	f.mu.Unlock()
	await.SimulatedLatency(latency + f.transferTime(len(body)))

	kept := received{Request: r.Clone(context.Background()), body: body}
	fault := choose(request)
	switch fault {
	case None:
		if bandwidth > 0 {
			f.stream(w, kept)
			return
		}
		f.respond(w, f.execute(kept))
		return
	case Duplicate:
		f.execute(kept)
		f.respond(w, f.execute(kept))
		return
	case Unavailable:
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, "<Error><Code>SlowDown</Code></Error>")
		return
	case Throttle:
		w.WriteHeader(http.StatusTooManyRequests)
		return
	case Delay:
		f.mu.Lock()
		f.delayed = append(f.delayed, kept)
		f.mu.Unlock()
	case LoseResponse:
		f.execute(kept)
	case Cut, Stall:
		response := f.execute(kept)
		response.Body.Truncate(response.Body.Len() / 2)
		f.respond(w, response)
		_ = http.NewResponseController(w).Flush()
	}
	if fault == Hang || fault == Stall {
		select {
		case <-r.Context().Done():
		case <-changed:
		}
	}
	panic(http.ErrAbortHandler) // closes the connection
}

func (f *Front) transferTime(size int) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.bandwidth == 0 {
		return 0
	}
	return time.Duration(int64(size) * int64(time.Second) / f.bandwidth)
}

// forward sends a request to the server. It keeps the Host header, which is signed.
func (f *Front) forward(r received) (*http.Response, error) {
	out := r.Clone(context.Background())
	out.RequestURI = ""
	out.URL.Scheme, out.URL.Host, _ = strings.Cut(f.server.Endpoint, "://")
	out.Header.Del("Expect")
	out.Body = http.NoBody
	if len(r.body) > 0 {
		out.Body = io.NopCloser(bytes.NewReader(r.body))
	}
	return f.transport.RoundTrip(out)
}

// stream passes the response on at the front's bandwidth, so that a client can work on its start meanwhile.
func (f *Front) stream(w http.ResponseWriter, r received) {
	const partSize = 256 << 10
	response, err := f.forward(r)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	defer response.Body.Close()
	maps.Copy(w.Header(), response.Header)
	w.WriteHeader(response.StatusCode)
	part := make([]byte, partSize)
	for due := time.Now(); err == nil; {
		var n int
		n, err = io.ReadFull(response.Body, part)
		f.countDownload(n)
		due = due.Add(f.transferTime(n))
		await.SimulatedLatency(time.Until(due))
		if _, err := w.Write(part[:n]); err != nil {
			return // the client has given up
		}
	}
}

func (f *Front) countDownload(size int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts.Downloaded += int64(size)
}

// execute returns the server's whole response.
func (f *Front) execute(r received) *httptest.ResponseRecorder {
	recorded := httptest.NewRecorder()
	response, err := f.forward(r)
	if err == nil {
		defer response.Body.Close()
		recorded.Body.Grow(int(max(response.ContentLength, 0)) + bytes.MinRead)
		_, err = recorded.Body.ReadFrom(response.Body)
	}
	if err != nil {
		recorded.Code = http.StatusBadGateway
		return recorded
	}
	recorded.Code = response.StatusCode
	maps.Copy(recorded.Header(), response.Header)
	return recorded
}

func (f *Front) respond(w http.ResponseWriter, response *httptest.ResponseRecorder) {
	f.countDownload(response.Body.Len())
	await.SimulatedLatency(f.transferTime(response.Body.Len()))
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = w.Write(response.Body.Bytes()) // the client may have given up
}

// describe takes a request with the bucket in its path.
func describe(r *http.Request) Request {
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	query := r.URL.Query()
	operation := operationOf(r, key)
	if key == "" {
		key = query.Get("prefix")
	}
	return Request{Request: r, Operation: operation, Key: key}
}

func operationOf(r *http.Request, key string) string {
	query := r.URL.Query()
	byMethod := map[string]string{"GET": "GetObject", "HEAD": "HeadObject", "PUT": "PutObject", "DELETE": "DeleteObject"}
	switch {
	case query.Has("uploads"):
		byMethod = map[string]string{"GET": "ListMultipartUploads", "POST": "CreateMultipartUpload"}
	case query.Has("uploadId"):
		byMethod = map[string]string{"GET": "ListParts", "PUT": "UploadPart", "POST": "CompleteMultipartUpload", "DELETE": "AbortMultipartUpload"}
	case query.Has("location"):
		return "GetBucketLocation"
	case key == "":
		byMethod = map[string]string{"GET": "ListObjectsV2", "HEAD": "HeadBucket", "PUT": "CreateBucket", "POST": "DeleteObjects"}
	case r.Header.Get("X-Amz-Copy-Source") != "":
		return "CopyObject"
	}
	return cmp.Or(byMethod[r.Method], r.Method)
}
