package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// finishRetries stops the daemon, which retries all failed uploads and deletes before it exits. Whatever a retry
// would do to the bucket has then been done.
func (m *mount) finishRetries() {
	m.t.Helper()
	must(m.t, m.command.Process.Signal(syscall.SIGTERM))
	if status := m.wait(shutdownTimeout + testTimeout); status != 0 {
		m.t.Errorf("exit status %d", status)
	}
}

// startIngress starts an ingress in front of the server. While its backend is down, it responds 404
// with a line of text, as Traefik and the default backend of ingress-nginx do.
func startIngress(t *testing.T, s *server) (url string, away *atomic.Bool) {
	t.Helper()
	p := newInterceptor(s)
	away = &atomic.Bool{}
	ingress := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if away.Load() {
			http.Error(w, "404 page not found", http.StatusNotFound)
			return
		}
		p.ServeHTTP(w, r)
	}))
	t.Cleanup(ingress.Close)
	return ingress.URL, away
}

func TestLoseNothingToAnIngressWithoutABackend(t *testing.T) {
	const old = "the work of a year\n"
	for what, c := range map[string]struct {
		do    func(m *mount) error
		wants string // of the object, after the ingress has its backend again
	}{
		"rm":        {func(m *mount) error { return os.Remove(m.path("f")) }, old},
		"overwrite": {func(m *mount) error { return m.add("f", "new\n", os.O_WRONLY|os.O_TRUNC, 0) }, "new\n"},
		"append": {func(m *mount) error {
			f, err := os.OpenFile(m.path("f"), os.O_WRONLY|os.O_APPEND, 0)
			if err != nil {
				return err
			}
			_, err = f.WriteString("line\n")
			return errors.Join(err, f.Close())
		}, old},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			s.put("f", []byte(old))
			url, away := startIngress(t, s)
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
			m.wantContent("f", old)
			away.Store(true)
			err := c.do(m)
			t.Logf("%s: %v", what, err)
			if err == nil {
				t.Error("it returned 0, and no request reached the store")
			}
			away.Store(false)
			s.eventuallyHas(t, "f", c.wants)
			m.finishRetries()
			s.wantObject("f", c.wants)
		})
	}
}

// The same, between the first write to a file and its close.
func TestLoseNoWrittenFileToAnIngressWithoutABackend(t *testing.T) {
	s := startServer(t)
	s.put("part", []byte("0123456789"))
	url, away := startIngress(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	part := m.openToWrite("part")
	whole, err := os.Create(m.path("new"))
	must(t, err)
	writeAt(t, part, "ABC", 0)
	writeAt(t, whole, "a new file", 0)
	away.Store(true)
	for _, f := range []*os.File{part, whole} {
		err := f.Close()
		t.Logf("close: %v", err)
		if err == nil {
			t.Error("close returned 0")
		}
	}
	away.Store(false)
	s.eventuallyHas(t, "part", "ABC3456789")
	s.eventuallyHas(t, "new", "a new file")
}

var locks = map[string]func(name string) error{
	"a folder": func(name string) error { return os.Mkdir(name, 0o755) },
	"a file": func(name string) error {
		f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
		if err == nil {
			err = f.Close()
		}
		return err
	},
}

// lostResponses are proxies that lose the response to the first request of a method. The server has
// executed that request, and then has returned, before the client gets the failure.
var lostResponses = map[string]func(t *testing.T, s *server, method string, then func()) (url string){
	"502": func(t *testing.T, s *server, method string, then func()) string {
		return replacesResponse(t, s, isMethod(method), func(w http.ResponseWriter) {
			then()
			http.Error(w, "Bad Gateway", http.StatusBadGateway)
		})
	},
	"the connection ends": func(t *testing.T, s *server, method string, then func()) string {
		return dropsResponse(t, s, isMethod(method), then)
	},
}

// One node releases a lock, and another takes it at once.
func TestALockIsNotRemovedTwiceAfterALostResponse(t *testing.T) {
	for how, lose := range lostResponses {
		for what, lock := range locks {
			t.Run(how+", "+what, func(t *testing.T) {
				t.Parallel()
				s := startServer(t)
				e := startEndpoint(t, s.Credentials)
				b := start(t, s, e)
				a := start(t, s, e, "--endpoint-url", lose(t, s, "DELETE", func() { must(t, lock(b.path("lock"))) }))
				must(t, lock(a.path("lock")))
				t.Logf("rm: %v", os.Remove(a.path("lock")))
				if !s.has("lock") {
					t.Error("the other node's lock is gone")
				}
			})
		}
	}
}

// One node creates a log, by an upload or a rename, and another appends to it at once.
func TestAnotherNodesAppendSurvivesALostResponse(t *testing.T) {
	for how, lose := range lostResponses {
		for _, operation := range []string{"upload", "rename"} {
			t.Run(how+", "+operation, func(t *testing.T) {
				t.Parallel()
				s := startServer(t)
				s.put("tmp", []byte("line of a\n"))
				e := startEndpoint(t, s.Credentials)
				b := start(t, s, e)
				a := start(t, s, e, "--endpoint-url", lose(t, s, "PUT", func() {
					await.NoError(t, "the line is appended", func() error { return b.add("log", "line of b\n", os.O_WRONLY|os.O_APPEND, 0) })
				}))
				if operation == "rename" {
					t.Logf("mv: %v", os.Rename(a.path("tmp"), a.path("log")))
				} else if os.WriteFile(a.path("log"), []byte("line of a\n"), 0o644) == nil {
					t.Error("close returned 0, although the upload is in doubt")
				}
				s.wantObject("log", "line of a\nline of b\n")
			})
		}
	}
}

// A proxy times out (504), and the server executes the request later. The user has restored the backup
// by then.
func TestLoseNoBackupToAGatewayTimeout(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("chapter one\n"))
	p := newInterceptor(s)
	var isSlow atomic.Bool
	late := make(chan *http.Request, 1000) // a background retry may add one at any time
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPut || !isSlow.Load() {
			p.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		must(t, err)
		kept := r.Clone(context.Background())
		kept.Body = io.NopCloser(bytes.NewReader(body))
		late <- kept
		http.Error(w, "Gateway Timeout", http.StatusGatewayTimeout)
	}))
	t.Cleanup(proxy.Close)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	must(t, m.shell("cp f f~"))
	isSlow.Store(true)
	if err := m.add("f", "chapter two\n", os.O_TRUNC|os.O_WRONLY, 0); err == nil {
		t.Fatal("the upload succeeded")
	}
	isSlow.Store(false)
	must(t, m.shell("cp f~ f; sync f"))
	s.wantObject("f", "chapter one\n")
	for len(late) > 0 {
		resp := httptest.NewRecorder()
		p.ServeHTTP(resp, <-late)
		t.Logf("a late request gets status %d", resp.Code)
	}
	s.wantObject("f", "chapter one\n")
}

// One node could not upload a file, and another has created it since. Then a program on the first node
// syncs or changes it.
func TestLoseNoNewerFileToARetry(t *testing.T) {
	for _, script := range []string{"sync f", "truncate -s 4 f", "touch f", "mv f g", "rm f"} {
		for _, there := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, there before: %t", script, there), func(t *testing.T) {
				t.Parallel()
				s := startServer(t)
				if there {
					s.put("f", []byte("old"))
				}
				e := startEndpoint(t, s.Credentials)
				p, url := startInterceptor(t, s)
				broken, good := start(t, s, e, "--endpoint-url", url), start(t, s, e)
				p.serveErrorPages("PUT")
				if err := broken.add("f", "half a res", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0); err == nil {
					t.Fatal("the upload succeeded")
				}
				await.SimulatedLatency(time.Second) // of the other node; meanwhile the upload is retried, and fails
				good.write("f", "the whole result")
				p.serveErrorPages()
				err := broken.shell(script)
				t.Logf("%s: %v", script, err)
				if err != nil {
					s.wantObject("f", "the whole result")
				} else {
					t.Logf("there is %q", s.keys())
					want := "the whole result"
					if script == "truncate -s 4 f" { // a background retry has discarded the older file
						want = want[:4]
					}
					for _, key := range s.keys() {
						s.wantObject(key, want)
					}
				}
			})
		}
	}
}

// A proxy responds to everything with status 200 and an empty body.
func TestLoseNoRemovalToAnEmptyResponse(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("secret"))
	var away atomic.Bool
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		if !away.Load() {
			p.ServeHTTP(w, r)
		}
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	m.wantContent("f", "secret")
	away.Store(true)
	if err := os.Remove(m.path("f")); err == nil && s.has("f") {
		t.Error("rm returned 0, and the object is there")
	}
}
