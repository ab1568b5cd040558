package gitserver

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/cgi"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// HTTPS serves the repositories in a directory with git-http-backend.
type HTTPS struct {
	// Username and Password, if set, are required through Basic authentication.
	Username, Password string
	// ProtocolV0 forces protocol version 0, in which a client can request only the tips of refs.
	ProtocolV0 bool
	// RedirectTo, when set, is where every request is sent instead.
	RedirectTo string
	// RedirectToDotGit redirects a URL without ".git" to the one with it.
	RedirectToDotGit bool
	// BeforeUploadPack, if set, is called before each git-upload-pack request is served. It may
	// block to delay the response.
	BeforeUploadPack func(r *http.Request)
	// ListenAddr is the address to listen on. The zero value picks a free loopback port.
	ListenAddr netip.AddrPort
	// BeforeReject, if set, is called before the server rejects a request that fails authentication.
	BeforeReject func(r *http.Request)
	// LFS, if set, serves the paths of Git LFS.
	LFS *LFS

	server *httptest.Server
	mu     sync.Mutex
	counts map[string]int
	sent   atomic.Int64
	isDown atomic.Bool
}

// meter counts the bytes of response bodies.
type meter struct {
	http.ResponseWriter
	sent *atomic.Int64
}

func (m meter) Write(p []byte) (int, error) {
	n, err := m.ResponseWriter.Write(p)
	m.sent.Add(int64(n))
	return n, err
}

// Start serves until the test ends.
func (h *HTTPS) Start(t testing.TB, root string) {
	t.Helper()
	h.counts = map[string]int{}
	backend := &cgi.Handler{
		Path: "/usr/lib/git-core/git-http-backend",
		Env: append(environment(), "GIT_PROJECT_ROOT="+root, "GIT_HTTP_EXPORT_ALL=1",
			// The repositories may belong to another user than the server's.
			"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=safe.directory", "GIT_CONFIG_VALUE_0=*"),
	}
	h.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.serve(backend, meter{w, &h.sent}, r)
	}))
	if h.ListenAddr.IsValid() {
		h.listen(t)
	}
	h.server.StartTLS()
	t.Cleanup(h.server.Close)
}

// listen makes the server listen on h.ListenAddr, with a certificate for that address.
func (h *HTTPS) listen(t testing.TB) {
	t.Helper()
	l, err := net.Listen("tcp", h.ListenAddr.String())
	if err != nil {
		t.Fatal(err)
	}
	if err := h.server.Listener.Close(); err != nil {
		t.Fatal(err)
	}
	h.server.Listener = l
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), IPAddresses: []net.IP{h.ListenAddr.Addr().AsSlice()}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	h.server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
}

func (h *HTTPS) serve(backend http.Handler, w http.ResponseWriter, r *http.Request) {
	if h.isDown.Load() {
		h.count("unavailable")
		http.Error(w, "try again later", http.StatusServiceUnavailable)
		return
	}
	if h.LFS != nil && strings.Contains(r.URL.Path, "/info/lfs/") {
		h.LFS.ServeHTTP(w, r)
		return
	}
	if h.RedirectTo != "" {
		h.count("redirected")
		http.Redirect(w, r, h.RedirectTo+r.URL.RequestURI(), http.StatusFound)
		return
	}
	if before, after, found := strings.Cut(r.URL.Path, "/info/refs"); h.RedirectToDotGit && found && !strings.HasSuffix(before, ".git") {
		h.count("redirected")
		http.Redirect(w, r, before+".git/info/refs"+after+"?"+r.URL.RawQuery, http.StatusMovedPermanently)
		return
	}
	if h.Password != "" {
		username, password, _ := r.BasicAuth()
		if username != h.Username || password != h.Password {
			h.count("refused")
			if h.BeforeReject != nil {
				h.BeforeReject(r)
			}
			w.Header().Set("WWW-Authenticate", `Basic realm="repositories"`)
			http.Error(w, "no", http.StatusUnauthorized)
			return
		}
	}
	if h.ProtocolV0 {
		r.Header.Del("Git-Protocol")
	}
	if strings.HasSuffix(r.URL.Path, "/info/refs") {
		h.count("refs")
	}
	if strings.HasSuffix(r.URL.Path, "/git-upload-pack") {
		h.count("objects")
		if h.BeforeUploadPack != nil {
			// net/http detects a closed connection only after the request body has been read.
			body, err := io.ReadAll(r.Body)
			if err != nil {
				return
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
			h.BeforeUploadPack(r)
		}
	}
	backend.ServeHTTP(w, r)
}

func (h *HTTPS) count(what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counts[what]++
}

// BeginOutage makes the server respond to every request with the status 503.
func (h *HTTPS) BeginOutage() { h.isDown.Store(true) }

// EndOutage reverts BeginOutage.
func (h *HTTPS) EndOutage() { h.isDown.Store(false) }

// Count returns the number of requests of one type: "refs", "objects", "refused", "redirected" or "unavailable".
func (h *HTTPS) Count(what string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.counts[what]
}

// BytesSent returns the total size of the response bodies sent so far.
func (h *HTTPS) BytesSent() int64 { return h.sent.Load() }

// URL is the address of a repository.
func (h *HTTPS) URL(name string) string { return h.server.URL + "/" + name }

// Address is where the server listens.
func (h *HTTPS) Address() netip.AddrPort {
	return netip.MustParseAddrPort(h.server.Listener.Addr().String())
}

// CA returns the server's certificate in PEM. It is valid for 127.0.0.1 and example.com, or for
// ListenAddr if that is set.
func (h *HTTPS) CA() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: h.server.Certificate().Raw})
}
