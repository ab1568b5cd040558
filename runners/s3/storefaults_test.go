package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"
)

// fakeStore returns a store that changes each request before it serves it, to imitate the defect of a real
// store in the tests that run without those.
func fakeStore(t *testing.T, change func(*fakeS3, *http.Request)) *realStore {
	s, f := startFakeS3(t)
	var serve http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		change(f, r)
		f.serve(w, r)
	}
	f.fault.Store(&serve)
	return &realStore{server: s, name: "fake", sdk: s.sdkClient()}
}

// ignoreConditions imitates Garage.
func ignoreConditions(_ *fakeS3, r *http.Request) {
	if r.Method != http.MethodGet {
		r.Header.Del("If-Match")
		r.Header.Del("If-None-Match")
	}
}

// ignoreIfMatchWithoutAnObject imitates MinIO.
func ignoreIfMatchWithoutAnObject(f *fakeS3, r *http.Request) {
	if _, err := f.object(strings.TrimPrefix(r.URL.Path, "/"+bucketName+"/")); err != nil {
		r.Header.Del("If-Match")
	}
}

// runCases runs subtests at the same time. They only wait, so -test.parallel need not limit them.
func runCases[C any](t *testing.T, cases map[string]C, run func(*testing.T, C)) {
	var running sync.WaitGroup
	for name, c := range cases {
		running.Go(func() { t.Run(name, func(t *testing.T) { run(t, c) }) })
	}
	running.Wait()
}

// Garage sends no request ID, so its 404 to a HEAD request could come from a proxy, and the mount asks again.
// Another Pod creates the directory between the two requests.
func TestStoresLetTheLoserOfAMkdirRaceFindTheDirectory(t *testing.T) {
	race := func(t *testing.T, s *realStore) {
		p := s.newPrefix(t)
		fast := p.mount()
		var raced atomic.Bool
		slow := p.mount("--endpoint-url", intercept(t, p.server, func(proxy *interceptor, w http.ResponseWriter, r *http.Request) {
			isForMarker := strings.HasSuffix(r.URL.Path, "/dir/") || strings.HasSuffix(r.URL.Query().Get("prefix"), "/dir/")
			if isForMarker && r.Method == http.MethodHead && !raced.Load() {
				w.WriteHeader(http.StatusNotFound)
				return
			}
			if isForMarker && !raced.Swap(true) {
				must(t, os.Mkdir(fast.path("dir"), 0o755))
			}
			proxy.ServeHTTP(w, r)
		}))
		if err := os.Mkdir(slow.path("dir"), 0o755); !errors.Is(err, syscall.EEXIST) {
			t.Errorf("got %v, want EEXIST", err)
		}
	}
	t.Run("fake", func(t *testing.T) { race(t, fakeStore(t, ignoreConditions)) })
	forEachStore(t, race)
}

//soak:also filesystems
func TestStoresLetRacingMkdirsSucceedOrFindTheDirectory(t *testing.T) {
	forEachStore(t, func(t *testing.T, s *realStore) {
		p := s.newPrefix(t)
		mounts := []*mount{p.mount(), p.mount(), p.mount(), p.mount()}
		for round := range sample(150) {
			name := fmt.Sprint("dir", round)
			var racers errgroup.Group
			for _, m := range mounts {
				racers.Go(func() error {
					if err := os.Mkdir(m.path(name), 0o755); !errors.Is(err, syscall.EEXIST) {
						return err
					}
					return nil
				})
			}
			if err := racers.Wait(); err != nil {
				t.Error(err)
			}
		}
	})
}
