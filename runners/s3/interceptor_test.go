package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// interceptor is a proxy between a runner and the server.
type interceptor struct {
	to string

	mu    sync.Mutex
	pages map[string]bool  // the methods that get the maintenance page
	holds map[string]*held // by method
}

// held are requests that the server gets later, even if their clients have timed out.
type held struct {
	came  chan struct{} // signals the first request
	until chan struct{}
	all   sync.WaitGroup
}

const maintenance = "<!DOCTYPE html>\n<html><head><title>Maintenance</title></head><body><p>We are back soon.</p></body></html>\n"

func page(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html")
	w.Header().Set("Content-Length", fmt.Sprint(len(maintenance)))
	_, _ = io.WriteString(w, maintenance)
}

func newInterceptor(s *server) *interceptor {
	return &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
}

// intercept starts a proxy that passes each request to handle, which may forward it with p.
func intercept(t *testing.T, s *server, handle func(p *interceptor, w http.ResponseWriter, r *http.Request)) (url string) {
	t.Helper()
	p := newInterceptor(s)
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) { handle(p, w, r) }))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func startInterceptor(t *testing.T, s *server) (p *interceptor, url string) {
	t.Helper()
	p = newInterceptor(s)
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	return p, server.URL
}

func (p *interceptor) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	p.mu.Lock()
	isPage, hold := p.pages[r.Method], p.holds[r.Method]
	if hold != nil {
		hold.all.Add(1)
		defer hold.all.Done()
	}
	p.mu.Unlock()
	if isPage {
		page(w)
		return
	}
	if hold != nil {
		select {
		case hold.came <- struct{}{}:
		default:
		}
		<-hold.until
	}
	forward := r.Clone(context.WithoutCancel(r.Context()))
	forward.RequestURI, forward.URL.Scheme, forward.URL.Host = "", "http", p.to // the Host of the request is signed
	forward.Body, forward.ContentLength, forward.TransferEncoding = http.NoBody, int64(len(body)), nil
	if len(body) != 0 {
		forward.Body = io.NopCloser(bytes.NewReader(body))
	}
	forward.Header.Del("Expect")
	resp, err := (&http.Transport{DisableCompression: true, DisableKeepAlives: true}).RoundTrip(forward)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	defer resp.Body.Close()
	for name, values := range resp.Header {
		w.Header()[name] = values
	}
	w.WriteHeader(resp.StatusCode)
	_, _ = io.Copy(w, resp.Body)
}

// exceptProbes keeps the requests with which a mount starts away from a handler that injects faults.
func (p *interceptor) exceptProbes(handler http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, objectstore.ProbePrefix) {
			p.ServeHTTP(w, r)
		} else {
			handler(w, r)
		}
	}
}

func (p *interceptor) serveErrorPages(methods ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.pages)
	for _, method := range methods {
		p.pages[method] = true
	}
}

// hold delays all further requests with these methods, until pass is called.
func (p *interceptor) hold(t *testing.T, methods ...string) *held {
	h := &held{came: make(chan struct{}, 1), until: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, method := range methods {
		p.holds[method] = h
	}
	t.Cleanup(h.wake)
	return h
}

// pass forwards new requests again. Those that are already held stay held.
func (p *interceptor) pass() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.holds)
}

// wake forwards the held requests, and returns when the server has responded to all of them.
func (h *held) wake() {
	select {
	case <-h.until:
	default:
		close(h.until)
	}
	h.all.Wait()
}
