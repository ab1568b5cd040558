package buckets

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/thread"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/source/bucket"
	"github.com/datalayer/node-mounts/test/textlog"
)

// makePublic lets unsigned requests read and write the bucket.
func (w *world) makePublic() {
	w.t.Helper()
	policy := `{"Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":["arn:aws:s3:::B","arn:aws:s3:::B/*"]}]}`
	must(w.t, unix.Setxattr(filepath.Join(w.s3.Dir, bucketName), "user.policy", []byte(strings.ReplaceAll(policy, ":B", ":"+bucketName)), 0))
}

// intercept restarts the agent with an endpoint that passes each request to edit before the server gets it.
func (w *world) intercept(edit func(*http.Request)) {
	w.t.Helper()
	server, err := url.Parse(w.s3.Endpoint)
	must(w.t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme, r.Out.URL.Host = server.Scheme, server.Host // the Host header is signed, and stays
		edit(r.Out)
	}})
	w.t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	w.set = func(s *bucket.Settings) { s.EndpointURL = proxy.URL }
	w.restart()
}

func anonymous() map[string][]byte { return map[string][]byte{"anonymous": []byte("true")} }

func TestAPublicBucketIsMountedReadOnlyWithoutASecret(t *testing.T) {
	w := newWorld(t)
	w.s3.Put(bucketName, "a.txt", []byte("a"))
	p, c := w.pod("pod")
	grantWithoutSecret := func(mode grant.Mode, holds func(*grant.Status) bool) string {
		m := bucketGrant(bucketName, mode)
		m.Secret = ""
		p.Grant(m)
		return p.AwaitStatus(holds).Messages["data"]
	}
	if got := grantWithoutSecret(grant.ReadOnly, failedWith("SECRET_REFUSED")); !strings.Contains(got, "name a Secret") {
		t.Errorf("a private bucket: %q", got)
	}
	w.makePublic()
	if got := grantWithoutSecret(grant.ReadWrite, failedWith("SECRET_REFUSED")); !strings.Contains(got, "a writable bucket needs a Secret") {
		t.Errorf("writable: %q", got)
	}
	grantWithoutSecret(grant.ReadOnly, isReady)
	w.restart()
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestTheKMSKeyAndRequesterPaysOfASecretReachTheServer(t *testing.T) {
	w := newWorld(t)
	var requests textlog.Log
	w.intercept(func(r *http.Request) {
		fmt.Fprintln(&requests, r.Method, r.URL.Path, r.Header.Get("X-Amz-Request-Payer"), r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"))
	})
	p, c := w.pod("pod")
	data := w.s3.Key().Data()
	data["sse-kms-key-id"], data["requester-pays"] = []byte("alias/team"), []byte("true")
	w.secrets.Put(p, "session", data)
	p.Grant(bucketGrant(bucketName, grant.ReadWrite))
	if st := p.AwaitStatus(isReady); len(st.Messages) != 0 {
		t.Errorf("a server that enforces all conditions: %v", st.Messages)
	}
	must(t, c.WriteFile(in+"data/a.txt", []byte("a"), 0o644))
	if !strings.Contains(requests.String(), "PUT /"+bucketName+"/a.txt requester alias/team\n") {
		t.Errorf("the requests were:\n%s", requests.String())
	}
}

func TestAStoreThatIgnoresConditionsIsReportedOnAReadyPod(t *testing.T) {
	w := newWorld(t)
	w.makePublic() // an unsigned request can be edited
	events := &eventLog{}
	w.Events = events
	w.intercept(func(r *http.Request) {
		r.Header.Del("If-Match")
		r.Header.Del("If-None-Match")
	})
	p, c := w.pod("pod")
	w.secrets.Put(p, "session", anonymous())
	p.Grant(bucketGrant(bucketName, grant.ReadWrite))
	note := p.AwaitStatus(isReady).Messages["data"]
	text, ok := strings.CutPrefix(note, "warning: ")
	if !ok || !strings.Contains(events.String(), agent.ReasonWarning+" data: "+text+"\n") {
		t.Errorf("the status has %q, and the events are:\n%s", note, events.String())
	}
	must(t, c.WriteFile(in+"data/a.txt", []byte("a"), 0o644))
	w.restart()
	p.Reconcile()
	if got := p.AwaitStatus(isReady).Messages["data"]; got != note {
		t.Errorf("after a restart of the agent, the status has %q", got)
	}
}

func TestEveryDaemonCanLookUpAThreadsProcessAfterAnAgentRestart(t *testing.T) {
	w := newWorld(t)
	w.makePublic()
	signed, _ := w.granted("signed", bucketName, grant.ReadWrite, w.s3.Key())
	unsigned, _ := w.pod("unsigned")
	m := bucketGrant(bucketName, grant.ReadWrite)
	m.Secret = "public"
	w.secrets.Put(unsigned, m.Secret, anonymous())
	unsigned.Grant(m)
	unsigned.AwaitStatus(isReady)
	w.restart()
	signed.AwaitStatus(isReady)
	unsigned.AwaitStatus(isReady)
	started := make(chan int)
	go thread.RunOffMainThread(func() { started <- unix.Gettid(); <-t.Context().Done() })
	tid := itoa(<-started)
	for _, use := range []string{signed.UID + "/data", unsigned.UID + "/data"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, w.setting(use, "environ", "NODE_MOUNTS_PROCESS_URI")+"/"+tid, http.NoBody)
		must(t, err)
		req.Header.Set("Authorization", w.tokenOf(use))
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK || string(body) != itoa(os.Getpid()) {
			t.Errorf("%s: %s %q, %v", use, resp.Status, body, err)
		}
	}
}
