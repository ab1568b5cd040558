package relay_test

import (
	"errors"
	"testing"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

func TestRevocationDoesNotDependOnMountsDisconnecting(t *testing.T) {
	t.Parallel()
	ctx, c := testContext(t), start(t, settings())
	b := bridge(t, c)
	peers := map[string]*websocket.Conn{"the client": enter(t, b, b.ClientToken, conn.RoleClient)}
	for _, name := range []string{"the paired mount", "a waiting mount", "another waiting mount"} {
		peers[name] = enter(t, b, b.MountToken, conn.RoleMount)
	}
	if err := c.Revoke(ctx, b.UID); err != nil {
		t.Fatal(err)
	}
	for name, socket := range peers {
		if err := readEvent(ctx, socket, conn.EventRevoked); err != nil {
			t.Errorf("%s was not notified: %v", name, err)
		}
		// Pairing is concurrent with the revocation, so its event may still follow.
		if err := readEvent(ctx, socket, "none"); ctx.Err() != nil {
			t.Errorf("%s is still connected: %v", name, err)
		}
	}
}

func TestRevocationReachesPeersThatWaitToBePaired(t *testing.T) {
	ctx, c := testContext(t), start(t, settings())
	for _, role := range []conn.Role{conn.RoleClient, conn.RoleMount} {
		b := bridge(t, c)
		token := map[conn.Role]string{conn.RoleClient: b.ClientToken, conn.RoleMount: b.MountToken}[role]
		dialed := make(chan error, 1)
		go func() {
			_, err := conn.Dial(ctx, nil, b.RelayURL, token, role)
			dialed <- err
		}()
		for state := (admin.State{}); state.Clients+state.Mounts == 0; {
			var err error
			if state, err = c.State(ctx, b.UID); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Revoke(ctx, b.UID); err != nil {
			t.Fatal(err)
		}
		err := <-dialed
		if refused, ok := errors.AsType[*conn.RefusedError](err); !ok || refused.Status != conn.StatusRevoked {
			t.Errorf("a waiting %s got %v", role, err)
		}
	}
}
