package credentials_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/test/await"
)

func TestATokenGetsItsOwnSessionInTheSDKFormat(t *testing.T) {
	w := start(t)
	ends := w.clock.Now().Add(time.Hour)
	w.api.put("ada", keys("ADA", ends))
	w.api.put("eve", keys("EVE", time.Time{}))
	ada, eve := credentials.NewToken(), credentials.NewToken()
	if ada == eve || len(ada) < 40 {
		t.Fatalf("tokens %q and %q", ada, eve)
	}
	reported, _ := w.open(ada, "ada")
	w.open(eve, "eve")
	got := w.wantServed("ada", ada, "ADA")
	if got.header.Get("Content-Type") != "application/json" || got.header.Get("Cache-Control") != "no-store" {
		t.Errorf("headers %v", got.header)
	}
	if !strings.Contains(got.body, `"Expiration":"2026-03-01T10:06:00Z"`) {
		t.Errorf("a session of an hour is served as one for another time than 6 minutes: %s", got.body)
	}
	w.wantServed("eve, whose session does not expire", eve, "EVE")
	w.open("", "eve")
	if err := w.next("ada", reported); err != nil {
		t.Errorf("a usable session is reported as %v", err)
	}
	for what, tokens := range map[string][]string{
		"none": nil, "an empty one": {""}, "another": {credentials.NewToken()}, "half of one": {ada[:20]}, "one and more": {ada + "x"},
		"in other case": {strings.ToLower(ada)}, "with a scheme": {"Bearer " + ada}, "two": {ada, eve},
	} {
		if got := w.request(http.MethodGet, w.url, tokens...); got.status != http.StatusForbidden || got.body != "" {
			t.Errorf("%s: %d %q", what, got.status, got.body)
		}
	}
	base := strings.TrimSuffix(w.url, credentials.Path)
	for _, path := range []string{"/", "/credentials/", "/Credentials", "//credentials", "/x/../credentials", "/metrics", "/debug/pprof/"} {
		if got := w.request(http.MethodGet, base+path, ada); got.status != http.StatusNotFound || got.body != "" {
			t.Errorf("%s: %d %q", path, got.status, got.body)
		}
	}
	for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodHead, http.MethodOptions} {
		if got := w.request(method, w.url, ada); got.status != http.StatusMethodNotAllowed || got.body != "" {
			t.Errorf("%s: %d %q", method, got.status, got.body)
		}
	}
}

func TestASessionNearExpiryWithoutASessionTokenIsServedUnchanged(t *testing.T) {
	w := start(t)
	static := keys("ADA", w.clock.Now().Add(90*time.Second))
	delete(static, "session-token")
	w.api.put("s", static)
	w.open("t", "s")
	got := w.get("t")
	if got.status != http.StatusOK || strings.Contains(got.body, "Token") || !got.Expiration.Equal(w.clock.Now().Add(90*time.Second)) {
		t.Errorf("%d %s", got.status, got.body)
	}
}

func TestTheConfiguredLifetimeIsServed(t *testing.T) {
	w := start(t)
	w.server.Lifetime = time.Minute
	w.api.put("s", keys("ADA", time.Time{}))
	w.open("t", "s")
	if got := w.get("t"); !got.Expiration.Equal(w.clock.Now().Add(time.Minute)) {
		t.Errorf("%s", got.body)
	}
}

func TestARotatedSecretIsServedWithinSeconds(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	reported, _ := w.open("t", "s")
	w.wantServed("at first", "t", "ONE")
	w.wantUsable("at first", reported)
	w.api.put("s", keys("TWO", time.Time{}))
	w.step(4 * time.Second)
	w.wantServed("after 4 seconds a copy is good enough", "t", "ONE")
	w.step(time.Second)
	w.wantServed("after 5 seconds", "t", "TWO")
	w.wantNoReport("a usable session took the place of another", reported)
}

func TestARefusedSecretIsReportedAndNotServed(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	reported, _ := w.open("t", "s")
	w.wantUsable("at first", reported)
	w.api.remove("s")
	w.step(5 * time.Second)
	refused := func(what, reason string) {
		t.Helper()
		got := w.get("t")
		if got.status != http.StatusBadRequest || got.Code != "SecretRefused" || !strings.Contains(got.Message, reason) || got.AccessKeyID != "" ||
			got.header.Get("Content-Type") != "application/json" {
			t.Fatalf("%s: %d %s", what, got.status, got.body)
		}
		err := w.next(what, reported)
		if refusal, ok := errors.AsType[*secret.RefusedError](err); !ok || !strings.Contains(refusal.Reason, reason) {
			t.Fatalf("%s: reported %v", what, err)
		}
	}
	refused("deleted", "does not exist")
	broken := keys("TWO", time.Time{})
	delete(broken, "secret-access-key")
	w.api.put("s", broken)
	w.step(time.Second) // what is refused is looked at again soon
	refused("half a key", `no "secret-access-key"`)
	broken = keys("TWO", time.Time{})
	broken["expiration"] = canary
	w.api.put("s", broken)
	w.step(time.Second)
	refused("no time", "RFC 3339")
	w.api.put("s", keys("TWO", time.Time{}))
	w.step(time.Second)
	w.wantServed("right again", "t", "TWO")
	if err := w.next("right again", reported); err != nil {
		t.Errorf("reported %v", err)
	}
}

func TestAnExpiredSessionIsReportedAndRefreshed(t *testing.T) {
	w := start(t)
	ends := w.clock.Now().Add(8 * time.Second)
	w.api.put("s", keys("ONE", ends))
	reported, _ := w.open("t", "s")
	w.wantUsable("at first", reported)
	w.step(8 * time.Second)
	err := w.next("at the end", reported) // without any request
	if expired, ok := errors.AsType[*credentials.ExpiredError](err); !ok || !expired.At.Equal(ends) {
		t.Fatalf("reported %v", err)
	}
	if got := w.get("t"); got.status != http.StatusBadRequest || got.Code != "SessionExpired" || got.AccessKeyID != "" {
		t.Fatalf("%d %s", got.status, got.body)
	}
	w.api.put("s", keys("TWO", w.clock.Now().Add(8*time.Second)))
	w.step(time.Second)
	w.wantServed("refreshed", "t", "TWO")
	if err := w.next("refreshed", reported); err != nil {
		t.Errorf("reported %v", err)
	}
	// A session that is refreshed before it expires causes no report.
	w.api.put("s", keys("THREE", w.clock.Now().Add(time.Hour)))
	w.step(time.Second)
	w.wantServed("in time", "t", "THREE")
	w.step(time.Minute)
	w.wantServed("beyond the end of the one before", "t", "THREE")
	w.wantNoReport("refreshed in time", reported)
}

func TestAChangeIsReportedWithoutRequests(t *testing.T) {
	w := start(t)
	reported, _ := w.open("t", "s")
	if err := w.next("at first", reported); err == nil {
		t.Fatal("a missing Secret is reported as usable")
	}
	w.api.put("s", keys("ONE", time.Time{}))
	w.step(secret.PollInterval)
	if err := w.next("made", reported); err != nil {
		t.Fatalf("reported %v", err)
	}
	w.api.remove("s")
	w.step(secret.PollInterval)
	if err := w.next("deleted", reported); err == nil {
		t.Fatal("a deleted Secret is reported as usable")
	}
}

func TestTheCachedSessionIsServedDuringAnAPIOutageUntilItExpires(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", w.clock.Now().Add(10*time.Minute)))
	reported, _ := w.open("t", "s")
	w.wantUsable("at first", reported)
	w.api.fail(errors.New("connection refused"))
	for range 9 {
		w.step(time.Minute)
		w.wantServed("while the API is away", "t", "ONE")
	}
	w.wantNoReport("while the API is away", reported)
	w.step(time.Minute)
	if err := w.next("at the end", reported); err == nil {
		t.Fatal("an expired session is reported as usable")
	}
	if got := w.get("t"); got.Code != "SessionExpired" {
		t.Fatalf("%d %s", got.status, got.body)
	}
}

func TestSDKsGetARetryableErrorBeforeTheFirstRead(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	w.api.fail(errors.New("connection refused"))
	reported, _ := w.open("t", "s")
	if got := w.get("t"); got.status != http.StatusServiceUnavailable || got.Code != "SecretUnavailable" {
		t.Fatalf("%d %s", got.status, got.body)
	}
	w.wantNoReport("nothing is known", reported)
	w.api.fail(nil)
	w.step(5 * time.Second) // without any request
	if err := w.next("the API is back", reported); err != nil {
		t.Fatal(err)
	}
	w.wantServed("the API is back", "t", "ONE")
}

func TestASecretIsReadAtMostOncePerSecond(t *testing.T) {
	for what, prepare := range map[string]func(w *world){
		"near its end": func(w *world) { w.api.put("s", keys("ONE", w.clock.Now().Add(30*time.Second))) },
		"expired":      func(w *world) { w.api.put("s", keys("ONE", w.clock.Now())) },
		"refused":      func(*world) {},
	} {
		w := start(t)
		prepare(w)
		reported, _ := w.open("t", "s")
		_ = w.next(what, reported) // the first report differs by case
		for i := range 5 {
			before := w.api.readCount()
			w.step(time.Second)
			var all sync.WaitGroup
			for range 40 {
				all.Go(func() { w.get("t") })
			}
			all.Wait()
			if n := w.api.readCount() - before; n != 1 {
				t.Fatalf("%s, second %d: read %d times for 40 requests", what, i, n)
			}
		}
	}
}

func TestAnAPIOutageDoesNotIncreaseTheReadRate(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", w.clock.Now().Add(30*time.Second)))
	reported, _ := w.open("t", "s")
	w.wantUsable("at first", reported)
	w.api.fail(errors.New("connection refused"))
	before := w.api.readCount()
	for range 11 {
		w.step(time.Second)
		w.wantServed("while the API is away", "t", "ONE")
	}
	// After 1, 6 and 11 seconds.
	if n := w.api.readCount() - before; n != 3 {
		t.Errorf("asked %d times in 11 seconds", n)
	}
}

func TestAHungAPIDoesNotDelayAValidSession(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	reported, _ := w.open("t", "s")
	w.wantUsable("at first", reported)
	hang := make(chan struct{})
	w.api.mu.Lock()
	w.api.hang = hang
	w.api.mu.Unlock()
	before := w.api.readCount()
	w.step(5 * time.Second)
	first := make(chan reply, 1)
	go func() { first <- w.get("t") }()
	await.Until(w, "the Secret is read", func() bool { return w.api.readCount() > before })
	w.step(2 * time.Second)
	if got := <-first; got.AccessKeyID != "ONE" {
		t.Fatalf("%d %s", got.status, got.body)
	}
	w.wantServed("the next request, without advancing the clock", "t", "ONE")
	close(hang)
}

func TestAClosedSessionIsNeitherServedNorReported(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	w.api.put("other", keys("TWO", time.Time{}))
	reported, closeIt := w.open("t", "s")
	w.open("u", "other")
	w.wantUsable("at first", reported)
	w.wantServed("open", "t", "ONE")
	closeIt()
	closeIt()
	if got := w.get("t"); got.status != http.StatusForbidden || got.body != "" {
		t.Errorf("closed: %d %s", got.status, got.body)
	}
	w.wantServed("the other one", "u", "TWO")
	w.api.remove("s")
	before := w.api.readCount()
	w.step(secret.PollInterval)
	await.Until(w, "the other one is polled", func() bool { return w.api.readCount() > before })
	w.wantNoReport("closed", reported)
	// The same token may be opened again: an agent that comes back adopts it.
	w.open("t", "other")
	w.wantServed("opened again", "t", "TWO")
}

func TestARequestThatWaitsWhenItsSessionIsClosedGetsNothing(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	hang := make(chan struct{})
	w.api.hang = hang
	_, closeIt := w.open("t", "s")
	got := make(chan reply, 1)
	go func() { got <- w.get("t") }()
	await.Until(w, "the request waits", func() bool { return w.clock.HasWaiters() })
	closeIt()
	if r := <-got; r.status != http.StatusForbidden || r.body != "" {
		t.Errorf("%d %s", r.status, r.body)
	}
	close(hang)
}

func TestSessionsAreOpenedServedAndClosedConcurrently(t *testing.T) {
	w := start(t)
	var all sync.WaitGroup
	for _, id := range strings.Fields("A B C D E F G H") {
		w.api.put(id, keys(id, time.Time{}))
		all.Go(func() {
			for range 10 {
				token := credentials.NewToken()
				_, closeIt := w.open(token, id)
				w.wantServed("mine", token, id)
				closeIt()
				if got := w.get(token); got.status != http.StatusForbidden {
					t.Errorf("%d %s", got.status, got.body)
				}
			}
		})
	}
	all.Wait()
}

// A listener is handed over as a descriptor. A connection that arrives between two servers waits for the
// second.
func TestAConnectionWaitsForTheNextServer(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	w.open("t", "s")
	kept, ok := listen(t).(*net.TCPListener)
	if !ok {
		t.Fatal("no TCP")
	}
	t.Cleanup(func() { _ = kept.Close() })
	copyOf := func() net.Listener {
		f, err := kept.File()
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		l, err := net.FileListener(f)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	w.url = "http://" + kept.Addr().String() + credentials.Path
	stop := w.serve(copyOf())
	w.wantServed("the first", "t", "ONE")
	stop()
	waiting, err := net.Dial("tcp", kept.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = waiting.Close() }()
	if _, err := waiting.Write([]byte("GET " + credentials.Path + " HTTP/1.1\r\nHost: h\r\nAuthorization: t\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	w.serve(copyOf())
	statusLine := make([]byte, len("HTTP/1.1 200 OK"))
	_ = waiting.SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := waiting.Read(statusLine); err != nil || string(statusLine) != "HTTP/1.1 200 OK" {
		t.Errorf("%q %v", statusLine, err)
	}
}

func TestServeReturnsTheListenersError(t *testing.T) {
	l := listen(t)
	_ = l.Close()
	if err := (&credentials.Server{}).Serve(context.Background(), l); !errors.Is(err, net.ErrClosed) {
		t.Errorf("%v", err)
	}
}

func TestIdleConnectionsDoNotStarveOtherClients(t *testing.T) {
	w := start(t)
	w.api.put("s", keys("ONE", time.Time{}))
	w.open("t", "s")
	address := strings.TrimSuffix(strings.TrimPrefix(w.url, "http://"), credentials.Path)
	held := make([]net.Conn, 600)
	for i := range held {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		if _, err := c.Write([]byte("GET /cre")); err != nil {
			t.Fatal(err)
		}
		held[i] = c
	}
	w.wantServed("among 600 idle connections", "t", "ONE")
	// The oldest went first. The last one is given up on in its turn: a request that
	// never ends is cut off.
	for what, c := range map[string]net.Conn{"the oldest": held[0], "the newest": held[len(held)-1]} {
		_ = c.SetReadDeadline(time.Now().Add(testTimeout))
		b := make([]byte, 1024)
		n, err := c.Read(b)
		for err == nil {
			n, err = c.Read(b)
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s is still held (%d bytes)", what, n)
		}
	}
	long, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = long.Close() }()
	// It may be cut off before all is written, with or without a word.
	_, _ = long.Write([]byte("GET " + credentials.Path + " HTTP/1.1\r\nHost: h\r\nAuthorization: " + strings.Repeat("x", 64<<10) + "\r\n\r\n"))
	_ = long.SetReadDeadline(time.Now().Add(testTimeout))
	got, err := io.ReadAll(long)
	if errors.Is(err, os.ErrDeadlineExceeded) || len(got) > 0 && !strings.HasPrefix(string(got), "HTTP/1.1 431 ") {
		t.Errorf("a header of 64 KiB: %q %v", got, err)
	}
	w.wantServed("after all of that", "t", "ONE")
}
