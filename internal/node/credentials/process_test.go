package credentials_test

import (
	"io"
	"net/http"
	"os"
	"strconv"
	"testing"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/credentials"
)

// fetch returns the status and body of a response, and whether its connection is kept alive.
func (w *world) fetch(url, token string) (status int, body string, keptAlive bool) {
	w.Helper()
	req, err := http.NewRequestWithContext(w.Context(), http.MethodGet, url, nil)
	if err != nil {
		w.Fatal(err)
	}
	req.Header.Set("Authorization", token)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		w.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		w.Fatal(err)
	}
	return res.StatusCode, string(b), !res.Close
}

func TestAThreadsProcessIsServedWithoutASecret(t *testing.T) {
	w := start(t)
	w.api.fail(secret.ErrUnavailable)
	w.open("signed", "s")
	closeToken := w.server.OpenWithoutSecret("anonymous")
	url, pid := credentials.ProcessURL(w.url)+"/", strconv.Itoa(os.Getpid())
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil || len(threads) < 2 {
		t.Fatalf("%d threads, %v", len(threads), err)
	}
	for _, token := range []string{"signed", "anonymous"} {
		for _, thread := range threads {
			if status, body, keptAlive := w.fetch(url+thread.Name(), token); status != http.StatusOK || body != pid || !keptAlive {
				t.Errorf("%s, thread %s: %d %q, kept alive: %v", token, thread.Name(), status, body, keptAlive)
			}
		}
	}
	for _, thread := range []string{"", "0", "-1", "99999999", "self", pid + "/task/" + pid} {
		if status, body, _ := w.fetch(url+thread, "signed"); status != http.StatusNotFound || body != "" {
			t.Errorf("thread %q: %d %q", thread, status, body)
		}
	}
	if status, _, keptAlive := w.fetch(w.url, "anonymous"); status != http.StatusForbidden || keptAlive {
		t.Errorf("credentials for a token without a Secret: %d, kept alive: %v", status, keptAlive)
	}
	closeToken()
	for _, token := range []string{"", "unknown", "anonymous"} {
		if status, _, keptAlive := w.fetch(url+pid, token); status != http.StatusForbidden || keptAlive {
			t.Errorf("token %q: %d, kept alive: %v", token, status, keptAlive)
		}
	}
}
