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
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// retried is more than it takes until what failed is stored by itself.
const retried = 2*writebackInterval + 2*time.Second

// startIngress starts an ingress before the server. While its backend is away it answers 404
// with a line of text, as Traefik and the default backend of ingress-nginx do.
func startIngress(t *testing.T, s *server) (url string, away *atomic.Bool) {
	t.Helper()
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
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
		"save anew": {func(m *mount) error { return m.add("f", "new\n", os.O_WRONLY|os.O_TRUNC, 0) }, "new\n"},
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
				t.Error("it returned 0, and nobody has asked the store")
			}
			away.Store(false)
			<-time.After(retried)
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
	<-time.After(retried)
	s.wantObject("part", "ABC3456789")
	s.wantObject("new", "a new file")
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

// badGateway answers the first request of a method with 502, as a proxy does whose connection
// to the server ends before the answer: the server has done what it was asked.
func badGateway(t *testing.T, s *server, method string, then func()) (url string) {
	t.Helper()
	return replacesResponse(t, s, isMethod(method), func(w http.ResponseWriter) {
		then()
		http.Error(w, "Bad Gateway", http.StatusBadGateway)
	})
}

// One node lets go of a lock, and another takes it at once.
func TestLoseNoLockToABadGateway(t *testing.T) {
	for what, take := range locks {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			e := startEndpoint(t, s.Credentials)
			b := start(t, s, e)
			a := start(t, s, e, "--endpoint-url", badGateway(t, s, "DELETE", func() { must(t, take(b.path("lock"))) }))
			must(t, take(a.path("lock")))
			t.Logf("rm: %v", os.Remove(a.path("lock")))
			if !s.has("lock") {
				t.Error("the other node's lock is gone")
			}
		})
	}
}

// One node makes a log, and another one appends to it at once.
func TestLoseNoLineToABadGateway(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	b := start(t, s, e)
	a := start(t, s, e, "--endpoint-url", badGateway(t, s, "PUT", func() {
		eventually(t, "the line is appended", func() error { return b.add("log", "line of b\n", os.O_WRONLY|os.O_APPEND, 0) }, nil)
	}))
	t.Logf("close: %v", os.WriteFile(a.path("log"), []byte("line of a\n"), 0o644))
	s.wantObject("log", "line of a\nline of b\n")
}

// One node renames a file, and another one appends to it under its new name at once.
func TestLoseNoLineToARenameWithoutAResponse(t *testing.T) {
	for what, loses := range map[string]func(t *testing.T, s *server, then func()) string{
		"502": func(t *testing.T, s *server, then func()) string { return badGateway(t, s, "PUT", then) },
		"the connection ends": func(t *testing.T, s *server, then func()) string {
			return dropsResponse(t, s, isMethod("PUT"), then)
		},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			s.put("tmp", []byte("line of a\n"))
			e := startEndpoint(t, s.Credentials)
			b := start(t, s, e)
			a := start(t, s, e, "--endpoint-url", loses(t, s, func() {
				eventually(t, "the line is appended", func() error { return b.add("log", "line of b\n", os.O_WRONLY|os.O_APPEND, 0) }, nil)
			}))
			t.Logf("mv: %v", os.Rename(a.path("tmp"), a.path("log")))
			s.wantObject("log", "line of a\nline of b\n")
		})
	}
}

// A proxy has no patience (504), and the server does later what it was asked. The user has put
// the backup back by then.
func TestLoseNoBackupToAGatewayTimeout(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("chapter one\n"))
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	var isSlow atomic.Bool
	var late []*http.Request
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPut || !isSlow.Load() {
			p.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		must(t, err)
		kept := r.Clone(context.Background())
		kept.Body = io.NopCloser(bytes.NewReader(body))
		late = append(late, kept)
		http.Error(w, "Gateway Timeout", http.StatusGatewayTimeout)
	}))
	t.Cleanup(proxy.Close)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	must(t, m.shell("cp f f~"))
	isSlow.Store(true)
	if err := m.add("f", "chapter two\n", os.O_TRUNC|os.O_WRONLY, 0); err == nil {
		t.Fatal("it was stored")
	}
	isSlow.Store(false)
	must(t, m.shell("cp f~ f; sync f"))
	s.wantObject("f", "chapter one\n")
	for _, r := range late {
		answer := httptest.NewRecorder()
		p.ServeHTTP(answer, r)
		t.Logf("a late request is answered with %d", answer.Code)
	}
	s.wantObject("f", "chapter one\n")
}

// One node could not store a file, another one has made it since, and then somebody on the
// first asks whether it is in the bucket, or cuts it.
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
					t.Fatal("it was stored")
				}
				<-time.After(time.Second) // it is tried again at once
				good.write("f", "the whole result")
				p.serveErrorPages()
				err := broken.shell(script)
				t.Logf("%s: %v", script, err)
				if err != nil {
					s.wantObject("f", "the whole result")
				} else {
					t.Logf("there is %q", s.keys())
					for _, key := range s.keys() {
						s.wantObject(key, "the whole result")
					}
				}
			})
		}
	}
}

// Something between here and the store answers everything with 200 and nothing else.
func TestLoseNoRemovalToAnEmptyResponse(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("secret"))
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	var away atomic.Bool
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		if !away.Load() {
			p.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(proxy.Close)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	m.wantContent("f", "secret")
	away.Store(true)
	if err := os.Remove(m.path("f")); err == nil && s.has("f") {
		t.Error("rm returned 0, and the object is there")
	}
}
