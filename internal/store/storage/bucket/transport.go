package bucket

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// newTransport speaks HTTP/1.1: each request has a connection of its own, which is closed if the request stalls.
func newTransport(roots *x509.CertPool) *http.Transport {
	// A restore opens dozens of connections at once. A resumed session spares each the check of the certificates.
	sessions := tls.NewLRUClientSessionCache(0)
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: 30 * time.Second}).DialContext,
		TLSClientConfig:     &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12, ClientSessionCache: sessions},
		TLSHandshakeTimeout: 30 * time.Second,
		MaxIdleConnsPerHost: 128,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
}

const (
	// longWaitFactor multiplies the stall timeout of a request during which the server moves a whole object.
	longWaitFactor = 8
	// maxRequestTime ends even a request that makes progress, so that none outlives the tombstone of its directory.
	maxRequestTime = 10 * time.Minute
)

type longWaitKey struct{}

func withLongWait(ctx context.Context) context.Context {
	return context.WithValue(ctx, longWaitKey{}, true)
}

// guard ends requests that make no progress, and refuses responses that the SDKs would take for a success.
type guard struct {
	next         http.RoundTripper
	stallTimeout time.Duration
}

func (g guard) RoundTrip(request *http.Request) (*http.Response, error) {
	timeout := g.stallTimeout
	if request.Context().Value(longWaitKey{}) != nil {
		timeout *= longWaitFactor
	}
	ctx, cancelLimit := context.WithTimeout(request.Context(), maxRequestTime)
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(timeout, func() {
		cancel(transientf("the store's bucket has not responded for %s: check its server and the network", timeout))
	})
	progress := func() { timer.Reset(timeout) }
	end := func() {
		timer.Stop()
		cancel(nil)
		cancelLimit()
	}

	request = request.WithContext(ctx)
	if request.Body != nil && request.Body != http.NoBody {
		request.Body = watchedBody{ReadCloser: request.Body, progress: progress, closed: func() {}}
		request.GetBody = nil
	}
	response, err := g.next.RoundTrip(request)
	if err != nil {
		end()
		return nil, err
	}
	response.Body = watchedBody{ReadCloser: response.Body, progress: progress, closed: end}
	if problem := problemOf(request, response); problem != "" {
		response.Body.Close()
		return nil, transientf("the store's bucket responded with %s: check the endpoint in store.url, and any proxy before it", problem)
	}
	return response, nil
}

type watchedBody struct {
	io.ReadCloser
	progress, closed func()
}

func (b watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.progress()
	}
	return n, err
}

func (b watchedBody) Close() error {
	defer b.closed()
	return b.ReadCloser.Close()
}

// problemOf describes what is wrong with a successful response, if anything. The SDKs would take a proxy's page for an empty
// listing or a completed write, and the start of an object for the range that was requested.
func problemOf(request *http.Request, response *http.Response) string {
	// Azure's SDK does not capitalize the names of its headers.
	azureRange := strings.Join(request.Header["x-ms-range"], "") //nolint:staticcheck // see above
	requested := cmp.Or(request.Header.Get("Range"), request.Header.Get("X-Ms-Range"), azureRange)
	start, _, isRead := strings.Cut(strings.TrimPrefix(requested, "bytes="), "-")
	isListing := request.Method == http.MethodGet && !isRead
	isWholeObject := response.StatusCode == http.StatusOK && start == "0" && response.ContentLength >= 0
	isRange := strings.HasPrefix(response.Header.Get("Content-Range"), "bytes "+start+"-")
	isSizeKnown := !strings.HasSuffix(response.Header.Get("Content-Range"), "*")
	// Google labels its empty responses as HTML.
	isPage := strings.HasPrefix(response.Header.Get("Content-Type"), "text/html") && response.ContentLength != 0
	switch {
	case response.StatusCode/100 != 2:
		return ""
	case isPage:
		return "a web page"
	case isListing && response.ContentLength == 0:
		return "an empty body"
	case !isRead:
		return ""
	case response.Header.Get("Content-Encoding") == "gzip":
		return "a compressed object"
	case isWholeObject:
		return ""
	case !isRange || !isSizeKnown:
		return "another range than the requested one"
	}
	return ""
}
