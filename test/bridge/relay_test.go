package bridge

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

func adminOf(at addresses) admin.Client {
	_, value, _ := strings.Cut(token, "=")
	return admin.Client{URL: "http://" + at.Address, Token: value}
}

// connect authenticates as the client of a bridge.
func connect(ctx context.Context, t *testing.T, b admin.CreateResponse) *websocket.Conn {
	t.Helper()
	socket, _, err := websocket.Dial(ctx, b.RelayURL, nil) //nolint:bodyclose // it has none
	must(t, err)
	t.Cleanup(func() { _ = socket.CloseNow() })
	signed, _, _ := strings.Cut(b.ClientToken, "#")
	first, err := json.Marshal(conn.AuthMessage{Role: conn.RoleClient, Token: signed})
	must(t, errors.Join(err, socket.Write(ctx, websocket.MessageText, first)))
	_, _, err = socket.Read(ctx)
	must(t, err)
	return socket
}

func TestUnauthenticatedConnectionsDoNotLockUsersOut(t *testing.T) {
	const upgrade = "GET /bridges/b HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	_, at := startRelay(t, "--max-connections 2")
	b, err := adminOf(at).Create(ctx, admin.CreateRequest{})
	must(t, err)
	connected := connect(ctx, t, b)
	dial := func(from, text string) net.Conn {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, "tcp", at.Address)
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, err = io.WriteString(c, text)
		must(t, err)
		return c
	}
	slow := dial("127.0.0.2", upgrade)
	for range 300 {
		for _, text := range []string{
			"",
			"GET / HTTP/1.1\r\nHost:",
			"POST " + admin.Path + " HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n{",
			upgrade,
			upgrade + "\x81\x81\x00\x00\x00\x00x" + "\x82\xfe\xff\xff\x00\x00\x00\x00", // is refused, and stalls the close handshake
		} {
			dial("127.0.0.1", text)
		}
	}

	b, err = adminOf(at).Create(ctx, admin.CreateRequest{})
	must(t, err)
	connect(ctx, t, b)
	if err := connected.Ping(connected.CloseRead(ctx)); err != nil {
		t.Errorf("an authenticated connection was closed: %v", err)
	}
	_, err = io.WriteString(slow, "\x81\x82\x00\x00\x00\x00{}"+"\x88\x80\x00\x00\x00\x00") // an empty token, and a close frame
	must(t, err)
	if text, err := io.ReadAll(slow); !strings.Contains(string(text), "the token is not valid") {
		t.Errorf("a slow user at another address received %q: %v", text, err)
	}
}

func TestARelayIsNotReadyWhileItCannotAcceptShares(t *testing.T) {
	state := filepath.Join(t.TempDir(), "bridges.json")
	_, at := startRelay(t, "--max-connections 1 --state "+state)
	expect := func(want string) {
		t.Helper()
		resp, err := http.Get("http://" + at.Metrics + "/readyz")
		must(t, err)
		text, err := io.ReadAll(resp.Body)
		must(t, errors.Join(err, resp.Body.Close()))
		if !strings.Contains(string(text), want) || (resp.StatusCode == http.StatusOK) != (want == "ok") {
			t.Errorf("/readyz: %s %q, want %q", resp.Status, text, want)
		}
	}
	must(t, os.Mkdir(state+".new", 0o700))
	if _, err := adminOf(at).Create(t.Context(), admin.CreateRequest{}); err == nil {
		t.Fatal("a bridge was created without being saved")
	}
	expect("state file")
	must(t, os.Remove(state+".new"))
	expect("ok")
	b, err := adminOf(at).Create(t.Context(), admin.CreateRequest{})
	must(t, err)
	connect(t.Context(), t, b)
	expect("limit of 1 connections")
	must(t, adminOf(at).Revoke(t.Context(), b.UID))
}

func TestAFolderCanBeSharedThroughATLSIngress(t *testing.T) {
	for name, c := range map[string]struct {
		flag      string // followed by the ingress's address
		forwarded bool   // the ingress passes on Host and sets X-Forwarded-Proto
	}{
		"as in the chart":        {"--url=wss://", true},
		"with an https URL":      {"--url=https://", true},
		"with forwarded headers": {"", true},
		"without them":           {"", false},
	} {
		t.Run(name, func(t *testing.T) {
			must(t, unix.Mount("mnt", "/mnt", "tmpfs", 0, ""))
			t.Cleanup(func() { _ = unix.Unmount("/mnt", unix.MNT_DETACH) })
			thesis, ca := filepath.Join(t.TempDir(), "thesis"), filepath.Join(t.TempDir(), "ca.crt")
			must(t, errors.Join(os.Mkdir(thesis, 0o755), os.Mkdir("/mnt/thesis", 0o755)))
			ingress := httptest.NewUnstartedServer(nil)
			defer ingress.Close()
			host := ingress.Listener.Addr().String()
			if c.flag != "" {
				c.flag += host
			}
			_, at := startRelay(t, c.flag)
			ingress.Config.Handler = &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(&url.URL{Scheme: "http", Host: at.Address})
				if c.forwarded {
					r.SetXForwarded()
					r.Out.Host = r.In.Host
				}
			}}
			ingress.StartTLS()
			must(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ingress.Certificate().Raw}), 0o644))

			share := run(t, "node-mounts share --writable "+thesis, "NODE_MOUNTS_RELAY="+ingress.URL, token, "NODE_MOUNTS_RELAY_CA_FILE="+ca)
			command := share.mountCommand()
			if !strings.Contains(command, "wss://"+host+"/bridges/") {
				t.Fatal(command)
			}
			run(t, command).until("connected")
		})
	}
}
