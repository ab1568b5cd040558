package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// idleTimeout bounds the wait for each next byte. Tests shorten it.
var idleTimeout = 10 * time.Second

// maxWriteTimeouts is how often a change waits that long, as long as the server answers others: it
// may put a large object together before it answers.
const maxWriteTimeouts = 6

// transport carries every request to the server.
type transport struct {
	base *http.Transport
	list func(context.Context) error // asks whether the server lists the bucket
	// unresponsive says that a request was not answered, and none since. Until one is, the others do not
	// wait as long as that one did: the kernel has some calls come one after the other.
	unresponsive atomic.Bool
}

func newTransport(o options) (*transport, error) {
	over := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
		TLSHandshakeTimeout: 5 * time.Second,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 16,
		Proxy:               http.ProxyURL(o.proxy),
		OnProxyConnectResponse: func(_ context.Context, _ *url.URL, _ *http.Request, answer *http.Response) error {
			if answer.StatusCode != http.StatusOK {
				return &net.OpError{Op: "proxyconnect", Err: safeError(fmt.Sprintf("the proxy answered with status %d", answer.StatusCode))}
			}
			return nil
		},
	}
	if o.caFile != "" {
		pem, err := os.ReadFile(o.caFile)
		if err != nil {
			return nil, fmt.Errorf("the file of --ca-file cannot be read: %w", err)
		}
		roots, err := x509.SystemCertPool()
		if err != nil {
			return nil, fmt.Errorf("the system's certificates cannot be read: %w", err)
		}
		if !roots.AppendCertsFromPEM(pem) {
			return nil, errors.New("the file of --ca-file has no certificate in it")
		}
		over.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	return &transport{base: over}, nil
}

// Do implements [s3.HTTPClient]. It follows no redirect: the request has the session's token
// in it, and where it leads nobody has looked at. S3's own, to the region that has the
// bucket, is told to the user.
func (t *transport) Do(request *http.Request) (*http.Response, error) {
	// A request with an end of its own is one of ask itself.
	if _, ends := request.Context().Deadline(); !ends && t.unresponsive.Load() && errors.Is(t.probe(reprobeTimeout), errTimeout) {
		return nil, errTimeout
	}
	changes := request.Method != http.MethodGet && request.Method != http.MethodHead
	ctx, progress, end := t.withIdleTimeout(request.Context(), changes)
	sent := request.WithContext(ctx)
	if request.Body != nil && request.Body != http.NoBody {
		sent.Body = progressBody{request.Body, progress, func() {}}
	}
	response, err := t.base.RoundTrip(sent)
	if err != nil {
		end()
		if network, ok := errors.AsType[net.Error](err); ok && network.Timeout() {
			t.unresponsive.Store(true)
			err = errTimeout
		}
		if connecting, ok := errors.AsType[*net.OpError](err); changes && (!ok || connecting.Op != "dial") { // it was sent
			err = inDoubtError{err}
		}
		return nil, err
	}
	response.Body = progressBody{response.Body, progress, end}
	if err = checkResponse(request, changes, response); err != nil {
		_ = response.Body.Close()
		return nil, err
	}
	return response, nil
}

// maxErrorBody is in bytes: more than S3 says of an error.
const maxErrorBody = 64 << 10

// checkResponse is an error for an answer that is not S3's: it may be the page of somebody between
// here and the server, who has changed nothing, or says that nothing is there. What such a
// one could not pass on in time, or the server did not end well, may be done all the same.
func checkResponse(request *http.Request, changes bool, answer *http.Response) error {
	failed, removes := answer.StatusCode >= http.StatusBadRequest, request.Method == http.MethodDelete
	stores := request.Method == http.MethodPut && request.Header.Get("X-Amz-Copy-Source") == ""
	if !failed && !removes && !stores {
		return nil
	}
	text, err := io.ReadAll(io.LimitReader(answer.Body, maxErrorBody))
	_ = answer.Body.Close()
	answer.Body = io.NopCloser(bytes.NewReader(text))
	isRefused := slices.ContainsFunc([]string{"SlowDown", "ServiceUnavailable", "NotImplemented"}, func(code string) bool {
		return bytes.Contains(text, []byte("<Code>"+code+"<"))
	})
	isFromS3 := answer.Header.Get("X-Amz-Request-Id") != "" || bytes.Contains(text, []byte("<Code>"))
	switch {
	case err != nil && changes:
		return inDoubtError{err}
	case err != nil:
		return err
	case !failed && (len(text) > 0 || removes && answer.StatusCode != http.StatusNoContent), answer.StatusCode == http.StatusNotFound && !isFromS3:
		return errNotS3
	case changes && answer.StatusCode >= http.StatusInternalServerError && !isRefused:
		return inDoubtError{safeError(fmt.Sprintf("the server answered with status %d", answer.StatusCode))}
	}
	return nil
}

// withIdleTimeout ends a request where no byte of it or of its answer moves in time.
func (t *transport) withIdleTimeout(request context.Context, changes bool) (ctx context.Context, progress, end func()) {
	ctx, cancel := context.WithCancelCause(request)
	var waits atomic.Int32
	var timer *time.Timer
	timer = time.AfterFunc(idleTimeout, func() {
		switch {
		case ctx.Err() != nil: // it has ended
		case changes && waits.Add(1) < maxWriteTimeouts && !errors.Is(t.probe(healthTimeout), errTimeout):
			timer.Reset(idleTimeout)
		default:
			t.unresponsive.Store(true)
			cancel(errTimeout)
		}
	})
	progress = func() {
		waits.Store(0)
		timer.Reset(idleTimeout)
	}
	end = func() {
		timer.Stop()
		cancel(nil)
	}
	return ctx, progress, end
}

// progressBody is the body of a request or of an answer.
type progressBody struct {
	io.ReadCloser
	progress, done func()
}

func (w progressBody) Read(p []byte) (int, error) {
	w.progress() // what was read before has been taken
	defer w.progress()
	return w.ReadCloser.Read(p)
}

func (w progressBody) Close() error {
	defer w.done()
	return w.ReadCloser.Close()
}

// An inDoubtError is that of a request that changes something: nobody knows whether the
// server has executed it, or will. So it is not simply made again.
type inDoubtError struct{ error }

func (e inDoubtError) Unwrap() error     { return e.error }
func (inDoubtError) CanceledError() bool { return true } // what the SDK does not try again

func isInDoubt(err error) bool {
	_, ok := errors.AsType[inDoubtError](err)
	return ok
}

const (
	// healthTimeout bounds statfs(2): whoever watches the mount asks it.
	healthTimeout = 4 * time.Second
	// reprobeTimeout bounds the wait for a server that did not answer when it was last asked.
	reprobeTimeout = time.Second
)

// probe returns why the server does not list the bucket now. One that is slower than somebody's
// patience is there for the next.
func (t *transport) probe(timeout time.Duration) error {
	answer := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), healthTimeout)
		defer cancel()
		err := t.list(ctx)
		if ctx.Err() != nil {
			err = errTimeout
		}
		if !errors.Is(err, errTimeout) {
			t.unresponsive.Store(false)
		}
		answer <- err
	}()
	select {
	case err := <-answer:
		return err
	case <-time.After(timeout):
		return errTimeout
	}
}
