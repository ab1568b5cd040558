package relay_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

func TestMessagesArriveWhole(t *testing.T) {
	client, mount := connectBoth(t, bridge(t, start(t, settings())))
	for _, size := range []int{0, 1, 1000, wire.MaxFrameSize, 3 << 20} {
		body := bytes.Repeat([]byte("x"), size)
		if err := mount.Send(wire.Message{Type: wire.MsgRequest, ID: 7, Body: body}); err != nil {
			t.Fatal(err)
		}
		m, err := client.Receive()
		if err != nil || m.Type != wire.MsgRequest || m.ID != 7 || !bytes.Equal(m.Body, body) {
			t.Errorf("%d bytes: %d arrive, %v", size, len(m.Body), err)
		}
	}
}

// A relay that does not do what it should ends the link, and nothing else.
func TestARelayCanChangeNothing(t *testing.T) {
	c := start(t, settings())
	for name, tamper := range map[string]func(n int, frame []byte, before []byte) [][]byte{
		"alters":  func(_ int, frame, _ []byte) [][]byte { frame[len(frame)/2] ^= 1; return [][]byte{frame} },
		"repeats": func(_ int, frame, _ []byte) [][]byte { return [][]byte{frame, frame} },
		"replays": func(_ int, _, before []byte) [][]byte { return [][]byte{before} },
		"drops":   func(_ int, _, _ []byte) [][]byte { return nil },
		"swaps": func(n int, frame, before []byte) [][]byte {
			if n%2 != 0 {
				return nil
			}
			return [][]byte{frame, before}
		},
		"cuts": func(_ int, frame, _ []byte) [][]byte { return [][]byte{frame[:len(frame)-1]} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := bridge(t, c)
			real := b.RelayURL
			between := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) { forward(w, req, real, tamper) }))
			t.Cleanup(between.Close)
			b.RelayURL = strings.Replace(between.URL, "http", "ws", 1) + "/bridges/" + b.UID
			client, mount := connectBoth(t, b)
			received := make(chan string, 100)
			go func() {
				defer close(received)
				for {
					m, err := client.Receive()
					if err != nil {
						return
					}
					received <- string(m.Body)
				}
			}()
			for _, word := range []string{"one", "two", "three", "four"} {
				_ = mount.Send(wire.Message{Type: wire.MsgRequest, ID: 1, Body: []byte(word)})
			}
			want := []string{"one", "two", "three", "four"}
			for got := range received {
				if len(want) == 0 || got != want[0] {
					t.Fatalf("%q arrives", got)
				}
				want = want[1:]
			}
			if len(want) == 0 {
				t.Error("all arrives: nothing was tampered with")
			}
		})
	}
}

// forward proxies the connection between a peer and the relay. From the fourth sealed message on, the handshake being
// the first, it tampers with what the mount sends.
func forward(w http.ResponseWriter, req *http.Request, to string, tamper func(int, []byte, []byte) [][]byte) {
	near, err := websocket.Accept(w, req, nil)
	if err != nil {
		return
	}
	defer func() { _ = near.CloseNow() }()
	far, _, err := websocket.Dial(req.Context(), to, nil) //nolint:bodyclose // it has none
	if err != nil {
		return
	}
	defer func() { _ = far.CloseNow() }()
	near.SetReadLimit(1 << 20)
	far.SetReadLimit(1 << 20)
	ctx, cancel := context.WithTimeout(req.Context(), time.Minute)
	defer cancel()
	go func() {
		defer cancel()
		_ = each(ctx, far, near, func(frame []byte) [][]byte { return [][]byte{frame} })
	}()
	isMount, n := false, 0
	var before []byte
	_ = each(ctx, near, far, func(frame []byte) [][]byte {
		if n == 0 {
			isMount = strings.Contains(string(frame), string(conn.RoleMount)+`"`)
		}
		n++
		out := [][]byte{frame}
		if isMount && n > 4 {
			out = tamper(n, bytes.Clone(frame), before)
		}
		before = bytes.Clone(frame)
		return out
	})
}

func each(ctx context.Context, from, to *websocket.Conn, change func([]byte) [][]byte) error {
	for {
		typ, r, err := from.Reader(ctx)
		if err != nil {
			return err
		}
		frame, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		for _, out := range change(frame) {
			if err := to.Write(ctx, typ, out); err != nil {
				return err
			}
		}
	}
}
