package relay_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
)

func settings() relay.Settings {
	return relay.Settings{Key: []byte("the key"), AdminToken: "admin", Log: slog.New(slog.DiscardHandler)}
}

func start(t *testing.T, s relay.Settings) admin.Client {
	t.Helper()
	c, _ := startRelay(t, s)
	return c
}

func startRelay(t *testing.T, s relay.Settings) (admin.Client, *relay.Relay) {
	t.Helper()
	r, err := relay.New(s)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	t.Cleanup(r.Close)
	return admin.Client{URL: server.URL, Token: s.AdminToken}, r
}

func bridge(t *testing.T, c admin.Client) admin.CreateResponse {
	t.Helper()
	m, err := c.Create(t.Context(), admin.CreateRequest{Folder: "thesis", Mode: "rw"})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// testContext returns a context that turns a hang into a failure.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// readEvent reads until the relay sends the given event.
func readEvent(ctx context.Context, socket *websocket.Conn, event string) error {
	for {
		typ, text, err := socket.Read(ctx)
		if err != nil || typ == websocket.MessageText && strings.Contains(string(text), `"`+event+`"`) {
			return err
		}
	}
}

// connectBoth connects both ends of a bridge.
func connectBoth(t *testing.T, b admin.CreateResponse) (client, mount *conn.Conn) {
	t.Helper()
	return connectBothVia(t, b.RelayURL, b)
}

// connectBothVia connects both peers of a bridge. The client reaches the relay at url.
func connectBothVia(t *testing.T, url string, b admin.CreateResponse) (client, mount *conn.Conn) {
	t.Helper()
	type end struct {
		l   *conn.Conn
		err error
	}
	clients := make(chan end, 1)
	go func() {
		l, err := conn.Dial(t.Context(), nil, url, b.ClientToken, conn.RoleClient)
		clients <- end{l, err}
	}()
	mount, err := conn.Dial(t.Context(), nil, b.RelayURL, b.MountToken, conn.RoleMount)
	other := <-clients
	if err := errors.Join(err, other.err); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(mount.Close)
	t.Cleanup(other.l.Close)
	return other.l, mount
}

func TestOnlyTheRightTokenIsAccepted(t *testing.T) {
	c := start(t, settings())
	b, other := bridge(t, c), bridge(t, c)
	key := b.MountToken[strings.Index(b.MountToken, "#"):]
	sign := func(claims relay.Claims, with string) string { return relay.Sign([]byte(with), claims) + key }
	later := time.Now().Add(time.Hour).Unix()
	right := relay.Claims{Bridge: b.UID, Role: conn.RoleMount, Expires: later}
	gone := bridge(t, c)
	if err := c.Revoke(t.Context(), gone.UID); err != nil {
		t.Fatal(err)
	}
	bound, err := c.Create(t.Context(), admin.CreateRequest{Sandbox: "ada"})
	if err != nil || conn.Sandbox(bound.MountToken) != "ada" {
		t.Fatalf("a bound bridge has a token for %q: %v", conn.Sandbox(bound.MountToken), err)
	}
	for what, try := range map[string]struct {
		url, token string
		status     websocket.StatusCode
	}{
		"without a sandbox":  {bound.RelayURL, sign(relay.Claims{Bridge: bound.UID, Role: conn.RoleMount, Expires: later}, "the key"), conn.StatusInvalidToken},
		"expired":            {b.RelayURL, sign(relay.Claims{Bridge: b.UID, Role: conn.RoleMount, Expires: time.Now().Unix() - 1}, "the key"), conn.StatusInvalidToken},
		"forged":             {b.RelayURL, sign(right, "another key"), conn.StatusInvalidToken},
		"of another bridge":  {b.RelayURL, other.MountToken, conn.StatusInvalidToken},
		"at another bridge":  {other.RelayURL, b.MountToken, conn.StatusInvalidToken},
		"of the other role":  {b.RelayURL, b.ClientToken, conn.StatusInvalidToken},
		"of nothing":         {b.RelayURL, "x.y" + key, conn.StatusInvalidToken},
		"of a revoked one":   {gone.RelayURL, gone.MountToken, conn.StatusRevoked},
		"of one never made":  {strings.Replace(b.RelayURL, b.UID, "none", 1), sign(relay.Claims{Bridge: "none", Role: conn.RoleMount, Expires: later}, "the key"), conn.StatusRevoked},
		"with a longer life": {b.RelayURL, strings.Replace(b.MountToken, ".", "A.", 1), conn.StatusInvalidToken},
	} {
		_, err := conn.Dial(t.Context(), nil, try.url, try.token, conn.RoleMount)
		if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != try.status {
			t.Errorf("a token %s: %v", what, err)
		}
	}
	if _, err := conn.Dial(t.Context(), nil, b.RelayURL, strings.TrimSuffix(b.MountToken, key), conn.RoleMount); err == nil {
		t.Error("a token without a key is taken")
	}
}

func TestAPeerWithAnotherKeyFailsTheHandshake(t *testing.T) {
	b := bridge(t, start(t, settings()))
	wrong := b
	wrong.ClientToken = b.ClientToken[:len(b.ClientToken)-8] + "AAAAAAAA"
	failed := make(chan error, 1)
	go func() {
		_, err := conn.Dial(t.Context(), nil, wrong.RelayURL, wrong.ClientToken, conn.RoleClient)
		failed <- err
	}()
	if _, err := conn.Dial(t.Context(), nil, b.RelayURL, b.MountToken, conn.RoleMount); err == nil {
		t.Error("the mount accepted a client with another key")
	}
	if err := <-failed; err == nil {
		t.Error("a client with another key completed the handshake")
	}
}

func TestBridgesSurviveARestart(t *testing.T) {
	s := settings()
	s.StateFile = filepath.Join(t.TempDir(), "bridges.json")
	first := start(t, s)
	b, gone := bridge(t, first), bridge(t, first)
	if err := first.Revoke(t.Context(), gone.UID); err != nil {
		t.Fatal(err)
	}
	second := start(t, s)
	if state, err := second.State(t.Context(), b.UID); err != nil || state.Folder != "thesis" {
		t.Errorf("%+v, %v", state, err)
	}
	if _, err := second.State(t.Context(), gone.UID); err == nil {
		t.Error("a revoked bridge is back")
	}
}

func TestTheAPIExplainsInvalidRequests(t *testing.T) {
	c := start(t, settings())
	if _, err := c.Create(t.Context(), admin.CreateRequest{Mode: "rx"}); err == nil || !strings.Contains(err.Error(), "mode must be ro or rw") {
		t.Errorf("a wrong mode: %v", err)
	}
	if err := c.Revoke(t.Context(), "none"); err == nil || !strings.Contains(err.Error(), "no such bridge") {
		t.Errorf("a bridge that is not there: %v", err)
	}
	c.Token = "other"
	if _, err := c.Create(t.Context(), admin.CreateRequest{}); err == nil || !strings.Contains(err.Error(), "admin token") {
		t.Errorf("a wrong token: %v", err)
	}
	none := settings()
	none.AdminToken = ""
	if _, err := start(t, none).Create(t.Context(), admin.CreateRequest{}); err == nil {
		t.Error("a relay without an admin token created a bridge")
	}
}

func TestMemoryStaysBounded(t *testing.T) {
	c := start(t, settings())
	before := memory()
	for range 1000 {
		b := bridge(t, c)
		enter(t, b, b.ClientToken, conn.RoleClient)
	}
	if used := memory() - before; used > 100<<20 { // both sides of each connection are in this process
		t.Errorf("1,000 bridges that wait take %d MiB", used>>20)
	}
}

func memory() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

// The writer has to wait: the relay keeps nothing for the reader.
func TestAReaderThatStallsFillsNoMemory(t *testing.T) {
	b := bridge(t, start(t, settings()))
	enter(t, b, b.ClientToken, conn.RoleClient)
	writer := enter(t, b, b.MountToken, conn.RoleMount)
	message := make([]byte, 65535)
	before := memory()
	for sent := 0; ; sent += len(message) {
		if sent > 256<<20 {
			t.Fatal("the relay keeps buffering for a stalled reader")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		err := writer.Write(ctx, websocket.MessageBinary, message)
		cancel()
		if err != nil {
			break
		}
	}
	if used := memory() - before; used > 4<<20 {
		t.Errorf("a reader that stalls takes %d MiB", used>>20)
	}
}

// enter is one end that waits for the other.
func enter(t *testing.T, b admin.CreateResponse, token string, role conn.Role) *websocket.Conn {
	t.Helper()
	socket, _, err := websocket.Dial(t.Context(), b.RelayURL, nil) //nolint:bodyclose // it has none
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = socket.CloseNow() })
	signed, _, _ := strings.Cut(token, "#")
	first, err := json.Marshal(conn.AuthMessage{Role: role, Token: signed})
	if err != nil {
		t.Fatal(err)
	}
	if err := socket.Write(t.Context(), websocket.MessageText, first); err != nil {
		t.Fatal(err)
	}
	if _, text, err := socket.Read(t.Context()); err != nil || !strings.Contains(string(text), conn.EventAccepted) {
		t.Fatalf("%s, %v", text, err)
	}
	return socket
}

func TestOnePersonCannotExhaustTheRelaysLimits(t *testing.T) {
	s := settings()
	s.Limits = relay.Limits{Bridges: 3, BridgesPerOwner: 2, Connections: 3, ConnectionsPerOwner: 2}
	c := start(t, s)
	owned := func(owner string) (admin.CreateResponse, error) {
		return c.Create(t.Context(), admin.CreateRequest{Owner: owner})
	}
	_, err1 := owned("ada")
	adas, err2 := owned("ada")
	_, none := owned("ada")
	bobs, err3 := owned("bob")
	_, last := owned("carl")
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	if none == nil || !strings.Contains(none.Error(), "limit of 2 bridges per person") {
		t.Errorf("one more of the same person: %v", none)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, c.URL+admin.Path, strings.NewReader(`{"owner":"ada"}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	if a, err := http.DefaultClient.Do(req); err != nil || a.Body.Close() != nil || a.StatusCode != http.StatusTooManyRequests {
		t.Errorf("the response is %v, %v", a, err)
	}
	if last == nil || !strings.Contains(last.Error(), "the relay's limit of 3 bridges") {
		t.Errorf("one more in all: %v", last)
	}

	for _, b := range []admin.CreateResponse{adas, adas, bobs} {
		enter(t, b, b.ClientToken, conn.RoleClient)
	}
	_, err = conn.Dial(t.Context(), nil, adas.RelayURL, adas.MountToken, conn.RoleMount)
	if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != conn.StatusRefused || !strings.Contains(refused.Reason, "limit of 2 connections per person") {
		t.Errorf("one more connection of the same person: %v", err)
	}
	// No *conn.Refused: both ends try it again.
	_, err = conn.Dial(t.Context(), nil, bobs.RelayURL, bobs.MountToken, conn.RoleMount)
	if websocket.CloseStatus(err) != websocket.StatusTryAgainLater {
		t.Errorf("one more connection in all: %v", err)
	}
}

func TestRelayActivityIsCountedInMetrics(t *testing.T) {
	c, r := startRelay(t, settings())
	b := bridge(t, c)
	reader, writer := enter(t, b, b.ClientToken, conn.RoleClient), enter(t, b, b.MountToken, conn.RoleMount)
	if err := writer.Write(t.Context(), websocket.MessageBinary, []byte("five!")); err != nil {
		t.Fatal(err)
	}
	for typ := websocket.MessageText; typ == websocket.MessageText; { // the relay's own word
		var err error
		if typ, _, err = reader.Read(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := conn.Dial(t.Context(), nil, b.RelayURL, b.ClientToken, conn.RoleMount); err == nil {
		t.Fatal("a token of the other role is taken")
	}
	families, err := r.Metrics().Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			name := strings.TrimPrefix(f.GetName(), "datalayer_mount_relay_")
			for _, l := range m.GetLabel() {
				name += " " + l.GetValue()
			}
			got[name] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
	}
	for name, want := range map[string]float64{
		"bridges": 1, "connections client": 1, "connections mount": 1, "bytes_total": 5, "refused_total token": 1, "refused_total full": 0,
	} {
		if n, ok := got[name]; !ok || n != want {
			t.Errorf("%s: %v, want %v", name, n, want)
		}
	}
}

func TestBothPeersAreDisconnectedWhenTheRelayShutsDown(t *testing.T) {
	c, r := startRelay(t, settings())
	client, mount := connectBoth(t, bridge(t, c))
	r.Close()
	for _, l := range []*conn.Conn{client, mount} {
		if _, err := l.Receive(); !errors.Is(err, conn.ErrPeerLeft) {
			t.Errorf("an end hears %v", err)
		}
	}
}

func TestOneBridgeDoesNotTakeAllConnections(t *testing.T) {
	b := bridge(t, start(t, settings()))
	for range 64 {
		enter(t, b, b.ClientToken, conn.RoleClient)
	}
	_, err := conn.Dial(testContext(t), nil, b.RelayURL, b.ClientToken, conn.RoleClient)
	if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != conn.StatusRefused {
		t.Errorf("one more: %v", err)
	}
}

func TestABridgeDisconnectsWhenItExpires(t *testing.T) {
	c := start(t, settings())
	b, err := c.Create(t.Context(), admin.CreateRequest{Folder: "thesis", TTLSeconds: 2})
	if err != nil {
		t.Fatal(err)
	}
	client, mount := connectBoth(t, b)
	for _, l := range []*conn.Conn{client, mount} {
		select {
		case <-l.Done():
		case <-testContext(t).Done():
			t.Error("a connection outlives its bridge")
		}
	}
	var refused *conn.RefusedError
	if _, err := conn.Dial(t.Context(), nil, b.RelayURL, b.MountToken, conn.RoleMount); !errors.As(err, &refused) {
		t.Errorf("dialing an expired bridge: %v", err)
	}
}
