package objectstore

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

// maxAttempts limits how often a stalled or in-doubt write is sent. The SDK has the same limit for reads.
const maxAttempts = 3

// transport is the SDK's HTTP client. It adds idle timeouts, fails fast while the server is
// unresponsive, and detects responses that do not come from S3.
type transport struct {
	base         *http.Transport
	idleTimeout  time.Duration
	writeTimeout time.Duration
	list         func(context.Context) error // lists one key, for probe
	// unresponsive is set when a request and its probe time out, and cleared when a probe gets a response.
	// Meanwhile requests fail after ReprobeTimeout. The kernel serializes some operations, so full
	// timeouts would add up.
	unresponsive atomic.Bool
}

func newTransport(c Config) (*transport, error) {
	base := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
		TLSHandshakeTimeout: 5 * time.Second,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 64,
		Proxy:               http.ProxyURL(c.Proxy),
		OnProxyConnectResponse: func(_ context.Context, _ *url.URL, _ *http.Request, response *http.Response) error {
			if response.StatusCode != http.StatusOK {
				return &net.OpError{Op: "proxyconnect", Err: SafeError(fmt.Sprintf("the proxy responded with status %d", response.StatusCode))}
			}
			return nil
		},
	}
	if c.CAFile != "" {
		roots, err := loadRoots(c.CAFile)
		if err != nil {
			return nil, err
		}
		base.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	return &transport{base: base, idleTimeout: c.IdleTimeout, writeTimeout: c.WriteTimeout}, nil
}

// loadRoots returns the system's certificates and those in a file.
func loadRoots(caFile string) (*x509.CertPool, error) {
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("read --ca-file: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		return nil, fmt.Errorf("read the system's certificates: %w", err)
	}
	if !roots.AppendCertsFromPEM(pem) {
		return nil, errors.New("--ca-file contains no certificate")
	}
	return roots, nil
}

// Do implements [s3.HTTPClient]. It never follows redirects, which would send the session token to
// an unchecked host. S3's redirect to another region is reported to the user.
func (t *transport) Do(request *http.Request) (*http.Response, error) {
	// Only probes have a deadline, and they must not trigger another probe.
	_, isProbe := request.Context().Deadline()
	if !isProbe && t.unresponsive.Load() {
		if err := t.probe(ReprobeTimeout); errors.Is(err, errTimeout) {
			return nil, errTimeout
		}
	}
	ctx, progress, done := t.withIdleTimeout(request)
	sent := request.WithContext(ctx)
	if request.Body != nil && request.Body != http.NoBody {
		sent.Body = progressBody{ReadCloser: request.Body, progress: progress, done: func() {}}
	}
	response, err := t.base.RoundTrip(sent)
	if err != nil {
		done()
		return nil, t.classifyFailure(request, err)
	}
	response.Body = progressBody{ReadCloser: response.Body, progress: progress, done: done}
	if err := checkResponse(request, response); err != nil {
		_ = response.Body.Close()
		return nil, err
	}
	return response, nil
}

func isWrite(request *http.Request) bool {
	return request.Method != http.MethodGet && request.Method != http.MethodHead
}

// classifyFailure converts the error of a request that got no response. A write is in doubt, unless it cannot have
// reached the server.
func (t *transport) classifyFailure(request *http.Request, err error) error {
	if network, ok := errors.AsType[net.Error](err); ok && network.Timeout() {
		err = t.classifyTimeout(request.Context())
	}
	network, ok := errors.AsType[*net.OpError](err)
	failedToConnect := ok && network.Op == "dial"
	if isWrite(request) && !failedToConnect {
		return inDoubtError{err}
	}
	return err
}

// maxErrorBody is in bytes, and larger than any S3 error document.
const maxErrorBody = 64 << 10

// checkResponse returns errNotS3 for a response that seems to come from a proxy or gateway: its 200
// does not mean that a write happened, nor its 404 that a key is absent. It returns an inDoubtError
// if a write may have been executed despite a 5xx status or a truncated response.
func checkResponse(request *http.Request, response *http.Response) error {
	status := response.StatusCode
	succeeded := status < http.StatusBadRequest
	if succeeded && !isWrite(request) {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxErrorBody))
	_ = response.Body.Close()
	response.Body = io.NopCloser(bytes.NewReader(body))
	isFromS3 := response.Header.Get("X-Amz-Request-Id") != "" || bytes.Contains(body, []byte("<Code>"))
	isForeignNotFound := status == http.StatusNotFound && !isFromS3
	switch {
	case err != nil && isWrite(request):
		return inDoubtError{err}
	case err != nil:
		return err
	case isForeignNotFound && request.Method == http.MethodHead:
		return errUnconfirmedAbsence
	case isForeignNotFound:
		return errNotS3
	case succeeded && !isSuccessOfS3(request, status, body):
		return errNotS3
	case isWrite(request) && status >= http.StatusInternalServerError && !deniesExecution(body):
		return inDoubtError{SafeError(fmt.Sprintf("the server responded with status %d", status))}
	}
	return nil
}

// isSuccessOfS3 reports whether the successful response to a write has the form that S3 gives it: an upload gets no
// body, and a delete gets the status 204.
func isSuccessOfS3(request *http.Request, status int, body []byte) bool {
	isUpload := request.Method == http.MethodPut && request.Header.Get("X-Amz-Copy-Source") == ""
	switch {
	case isUpload:
		return len(body) == 0
	case request.Method == http.MethodDelete:
		return status == http.StatusNoContent
	}
	return true
}

// deniesExecution reports whether an error document has a code with which S3 says that it has not executed the request.
func deniesExecution(body []byte) bool {
	return slices.ContainsFunc([]string{"SlowDown", "ServiceUnavailable", "NotImplemented"}, func(code string) bool {
		return bytes.Contains(body, []byte("<Code>"+code+"<"))
	})
}

// classifyTimeout returns errStalled if the server responds to a probe, and otherwise errTimeout.
func (t *transport) classifyTimeout(request context.Context) error {
	isHealthProbe := request.Value(healthProbeKey{}) != nil
	if !isHealthProbe {
		if err := t.probe(HealthTimeout); !errors.Is(err, errTimeout) {
			return errStalled
		}
	}
	t.unresponsive.Store(true)
	return errTimeout
}

// healthProbeKey marks the context of a probe's request.
type healthProbeKey struct{}

// withIdleTimeout returns a context that is canceled with the result of classifyTimeout unless progress is
// called at least every idleTimeout. The caller must call done when the request has finished.
func (t *transport) withIdleTimeout(request *http.Request) (ctx context.Context, progress, done func()) {
	ctx, cancel := context.WithCancelCause(request.Context())
	mayWaitLonger := isWrite(request) // see Config.WriteTimeout
	var timeouts atomic.Int32         // since the last progress
	var timer *time.Timer
	timer = time.AfterFunc(t.idleTimeout, func() {
		if ctx.Err() != nil { // the request has finished
			return
		}
		err := t.classifyTimeout(request.Context())
		if !IsStalled(err) || !mayWaitLonger {
			cancel(err)
			return
		}
		if idle := time.Duration(timeouts.Add(1)) * t.idleTimeout; idle >= t.writeTimeout {
			cancel(err)
			return
		}
		timer.Reset(t.idleTimeout)
	})
	progress = func() {
		timeouts.Store(0)
		timer.Reset(t.idleTimeout)
	}
	done = func() {
		timer.Stop()
		cancel(nil)
	}
	return ctx, progress, done
}

// progressBody wraps a request or response body, and reports each read as progress.
type progressBody struct {
	io.ReadCloser
	progress, done func()
}

func (w progressBody) Read(p []byte) (int, error) {
	w.progress() // the previous data has been consumed
	defer w.progress()
	return w.ReadCloser.Read(p)
}

func (w progressBody) Close() error {
	defer w.done()
	return w.ReadCloser.Close()
}

// inDoubtError wraps the error of a write that the server may have executed, or may still execute.
// Such a write must not be retried blindly.
type inDoubtError struct{ error }

func (e inDoubtError) Unwrap() error     { return e.error }
func (inDoubtError) CanceledError() bool { return true } // stops the SDK's retries

// IsInDoubt reports whether a failed write may have been executed, or may still be.
func IsInDoubt(err error) bool {
	_, ok := errors.AsType[inDoubtError](err)
	return ok
}

// RetryIdempotent repeats a write while it is in doubt, unless the server is unresponsive. It must be
// harmless if the server executes the write twice.
func RetryIdempotent(write func() error) (err error) {
	for range maxAttempts {
		err = write()
		if !isWorthRepeating(err) {
			break
		}
	}
	return err
}

// isWorthRepeating reports whether a write is in doubt although the server responds.
func isWorthRepeating(err error) bool { return IsInDoubt(err) && !errors.Is(err, errTimeout) }

const (
	// HealthTimeout limits a probe, and so statfs(2), which the agent uses as a health check.
	HealthTimeout = 4 * time.Second
	// ReprobeTimeout is how long a request waits for a probe while the server is marked
	// unresponsive.
	ReprobeTimeout = time.Second
)

// probe lists one key, and returns the error or errTimeout. After a timeout the request continues
// in the background, so that a slow response still clears unresponsive for later callers.
func (t *transport) probe(timeout time.Duration) error {
	result := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), HealthTimeout)
		defer cancel()
		err := t.list(context.WithValue(ctx, healthProbeKey{}, true))
		if ctx.Err() != nil {
			err = errTimeout
		}
		if !errors.Is(err, errTimeout) {
			t.unresponsive.Store(false)
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-time.After(timeout):
		return errTimeout
	}
}
