package relay_test

import (
	"context"
	"testing"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

func TestAnInvalidMessageClosesTheConnectionAndIsNotForwarded(t *testing.T) {
	c := start(t, settings())
	type sender func(context.Context, *websocket.Conn)
	whole := func(typ websocket.MessageType, message []byte) sender {
		return func(ctx context.Context, socket *websocket.Conn) { _ = socket.Write(ctx, typ, message) }
	}
	for name, send := range map[string]sender{
		"one byte too long": whole(websocket.MessageBinary, make([]byte, 65536)),
		"much too long":     whole(websocket.MessageBinary, make([]byte, 200_000)),
		"a forged event":    whole(websocket.MessageText, []byte(`{"event":"ended"}`)),
		"cut off": func(ctx context.Context, socket *websocket.Conn) {
			if w, err := socket.Writer(ctx, websocket.MessageBinary); err == nil {
				_, _ = w.Write(make([]byte, 10_000)) // the end stays in the write buffer
			}
			_ = socket.CloseNow()
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, b := testContext(t), bridge(t, c)
			client, mount := enter(t, b, b.ClientToken, conn.RoleClient), enter(t, b, b.MountToken, conn.RoleMount)
			client.SetReadLimit(-1)
			for _, socket := range []*websocket.Conn{client, mount} {
				if err := readEvent(ctx, socket, conn.EventPaired); err != nil {
					t.Fatal(err)
				}
			}
			send(ctx, mount)
			if _, text, err := client.Read(ctx); string(text) != `{"event":"peer-left"}` {
				t.Fatalf("the peer received %d bytes, %.20q: %v", len(text), text, err)
			}
			if err := readEvent(ctx, mount, "none"); ctx.Err() != nil {
				t.Errorf("the sender is still connected: %v", err)
			}
		})
	}
}
