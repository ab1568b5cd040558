package telemetry

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Deps are the data sources of the endpoints. The functions are called concurrently, once per
// request. Alive and Ready must not block or access user storage. Gateway may probe the shared
// volume, with a timeout.
type Deps struct {
	// Alive returns an error if one of the agent's loops has stalled.
	Alive func() error
	// Ready returns an error if the agent cannot serve grants.
	Ready func() error
	// Gateway returns the agent's Pods and mounts, for encoding as JSON. If it is nil, /gateway is
	// not served.
	Gateway func() any
	// Volumes returns the CSI driver's volumes, for encoding as JSON. If it is nil, /mounts is not served.
	Volumes  func() any
	Registry prometheus.Gatherer
}

// Handler serves:
//
//	/healthz   200 "ok", or 503 and the reason: restart the agent
//	/readyz    200 "ok", or 503 and the reason: the node cannot serve grants
//	/metrics   the registry
//	/gateway   JSON, to loopback only
//	/mounts    JSON, to loopback only
//
// Methods other than GET and HEAD get 405.
func Handler(d Deps) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /healthz", probe(d.Alive))
	mux.Handle("GET /readyz", probe(d.Ready))
	mux.Handle("GET /metrics", metricsHandler(d.Registry))
	if d.Gateway != nil {
		mux.Handle("GET /gateway", loopbackOnly(serveJSON(d.Gateway)))
	}
	if d.Volumes != nil {
		mux.Handle("GET /mounts", loopbackOnly(serveJSON(d.Volumes)))
	}
	return mux
}

// metricsHandler serves the Prometheus text format only. In OpenMetrics, the counter leaked_total
// and the gauge leaked would be two families with the same name, which is invalid, and neither can
// be renamed.
func metricsHandler(g prometheus.Gatherer) http.Handler {
	return promhttp.HandlerFor(g, promhttp.HandlerOpts{
		EnableOpenMetrics: false,
		// A failing collector must not hide the leak counter.
		ErrorHandling: promhttp.ContinueOnError,
		// Each scrape reads /proc/self, so limit concurrent scrapes.
		MaxRequestsInFlight: 4,
	})
}

func probe(check func() error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if err := check(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprintln(w, "ok")
	})
}

func serveJSON(value func() any) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var body bytes.Buffer
		enc := json.NewEncoder(&body)
		enc.SetIndent("", "  ")
		if err := enc.Encode(value()); err != nil {
			http.Error(w, fmt.Sprintf("encoding the response: %v", err), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Cache-Control", "no-store")
		_, _ = w.Write(body.Bytes()) // the client may have disconnected
	})
}

// loopbackOnly protects endpoints that expose paths and Secret names. It also checks the Host
// header, because a web page opened on the node could reach loopback through DNS rebinding.
func loopbackOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !fromLoopback(r.RemoteAddr) || !isLoopbackHost(r.Host) {
			http.Error(w, "this endpoint exposes paths and Secret names, so it is served only at http://localhost, http://127.0.0.1 and http://[::1] inside the agent's Pod: use kubectl exec or kubectl port-forward", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func fromLoopback(remote string) bool {
	addr, err := netip.ParseAddrPort(remote)
	return err == nil && addr.Addr().Unmap().IsLoopback()
}

func isLoopbackHost(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name == "localhost" || name == "127.0.0.1" || name == "::1"
	}
	return host == "localhost" || host == "127.0.0.1" || host == "[::1]"
}

// NewServer returns an http.Server for h on addr, with timeouts against slow clients. The largest
// response is /metrics, at some tens of kB.
func NewServer(addr string, h http.Handler) *http.Server {
	return &http.Server{
		Addr:              addr,
		Handler:           h,
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      30 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
	}
}
