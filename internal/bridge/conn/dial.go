package conn

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"path"
	"strings"
	"time"

	"github.com/coder/websocket"
	"github.com/flynn/noise"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// Role is which end somebody is.
type Role string

// The two ends.
const (
	RoleClient Role = "client" // shares a folder
	RoleMount  Role = "mount"  // mounts it
)

// What a relay closes a connection with when there is no use in coming again.
const (
	StatusInvalidToken websocket.StatusCode = 4401 // the token is none, or not for this
	StatusRefused      websocket.StatusCode = 4403
	StatusRevoked      websocket.StatusCode = 4410 // the bridge has ended
)

// RefusedError is that the relay lets nobody in with this token.
type RefusedError struct {
	Status websocket.StatusCode
	Reason string
}

func (r *RefusedError) Error() string { return "the relay refuses: " + r.Reason }

// ErrRelayUnreachable is that nobody answers where the relay should be.
var ErrRelayUnreachable = errors.New("the relay cannot be reached")

// AuthMessage is the first thing that an end says to a relay, as JSON.
type AuthMessage struct {
	Role  Role   `json:"role"`
	Token string `json:"token"`
}

// Event is what a relay says, as JSON, before and between what the ends say.
type Event struct {
	Event  string `json:"event"`
	Role   Role   `json:"role,omitempty"`
	Bridge string `json:"bridge_uid,omitempty"`
}

// The events.
const (
	EventAccepted  = "accepted"
	EventPaired    = "paired"
	EventPeerLeft  = "peer-left"
	EventKeepAlive = "keepalive"
	EventRevoked   = "ended" // the bridge was revoked: the mount forgets what it has read, and then closes
)

// keySize is that of the key that both ends have, and the relay has not.
const keySize = 32

// handshakeTimeout bounds what is said before a connection is sealed.
const handshakeTimeout = 10 * time.Second

// relayTimeout is after how long without a word from the relay another one is tried. It says
// something every 10 seconds.
const relayTimeout = 25 * time.Second

// Dial connects to the relay at a URL that ends in /bridges/UID, and waits for the other
// end. The token is what the relay gave, a "#", and the key of both ends.
func Dial(ctx context.Context, client *http.Client, url, token string, role Role) (*Conn, error) {
	signed, key, err := SplitToken(token)
	if err != nil {
		return nil, err
	}
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: limitUnsent})
	socket, _, err := websocket.Dial(traced, url, &websocket.DialOptions{HTTPClient: client}) //nolint:bodyclose // it has none
	if err != nil {
		if opErr, ok := errors.AsType[*net.OpError](err); ok {
			err = opErr // what is around it says nothing to anybody
		}
		return nil, fmt.Errorf("%w: %w", ErrRelayUnreachable, err)
	}
	socket.SetReadLimit(wire.MaxFrameSize + 16)
	c, err := pair(ctx, socket, AuthMessage{role, signed}, path.Base(url), key)
	if err != nil {
		_ = socket.CloseNow()
		var closed websocket.CloseError
		if errors.As(err, &closed) && (closed.Code == StatusInvalidToken || closed.Code == StatusRefused || closed.Code == StatusRevoked) {
			return nil, &RefusedError{closed.Code, closed.Reason}
		}
		return nil, err
	}
	return c, nil
}

// SplitToken returns what the relay wants to see of a token, and the key that it must not.
func SplitToken(token string) (signed string, key []byte, err error) {
	signed, text, ok := strings.Cut(token, "#")
	key, err = base64.RawURLEncoding.DecodeString(text)
	if !ok || signed == "" || err != nil || len(key) != keySize {
		return "", nil, errors.New("the token is incomplete: it has two parts, with a # between them")
	}
	return signed, key, nil
}

// Sandbox returns the sandbox that a token is bound to, "" if it is bound to none or is malformed. Only
// the relay can verify the token.
func Sandbox(token string) string {
	encoded, _, _ := strings.Cut(strings.TrimSpace(token), ".")
	text, _ := base64.RawURLEncoding.DecodeString(encoded)
	var claims struct {
		Sandbox string `json:"sandbox_uid"`
	}
	_ = json.Unmarshal(text, &claims) // the relay refuses a malformed token
	return claims.Sandbox
}

func pair(ctx context.Context, socket *websocket.Conn, auth AuthMessage, bridge string, key []byte) (*Conn, error) {
	hello, err := json.Marshal(auth)
	if err != nil {
		return nil, err
	}
	if err := socket.Write(ctx, websocket.MessageText, hello); err != nil {
		return nil, err
	}
	for paired := false; !paired; {
		var e Event
		if err := readMessage(ctx, socket, relayTimeout, websocket.MessageText, func(text []byte) error { return json.Unmarshal(text, &e) }); err != nil {
			return nil, fmt.Errorf("wait for the other end: %w", err)
		}
		paired = e.Event == EventPaired
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	sendCipher, recvCipher, err := handshake(ctx, socket, auth.Role == RoleMount, bridge, key)
	if err != nil {
		return nil, fmt.Errorf("agree on a key with the other end: %w", err)
	}
	return newConn(socket, sendCipher, recvCipher), nil
}

// readMessage reads one message of a sort.
func readMessage(ctx context.Context, socket *websocket.Conn, timeout time.Duration, typ websocket.MessageType, do func([]byte) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	info, text, err := socket.Read(ctx)
	if err != nil {
		return err
	}
	if info != typ {
		return fmt.Errorf("a %v where a %v is expected", info, typ)
	}
	return do(text)
}

// handshake is the Noise handshake NNpsk0: who has the key of the bridge is the other end.
func handshake(ctx context.Context, socket *websocket.Conn, initiator bool, bridge string, key []byte) (sendCipher, recvCipher *noise.CipherState, err error) {
	state, err := noise.NewHandshakeState(noise.Config{
		CipherSuite: noise.NewCipherSuite(noise.DH25519, noise.CipherAESGCM, noise.HashSHA256),
		Pattern:     noise.HandshakeNN, Initiator: initiator, PresharedKey: key,
		Prologue: fmt.Appendf(nil, "node-mounts bridge %d %s", wire.Version, bridge),
	})
	if err != nil {
		return nil, nil, err
	}
	send := func() (a, b *noise.CipherState, err error) {
		text, a, b, err := state.WriteMessage(nil, nil)
		if err == nil {
			err = socket.Write(ctx, websocket.MessageBinary, text)
		}
		return a, b, err
	}
	receive := func() (a, b *noise.CipherState, err error) {
		err = readMessage(ctx, socket, handshakeTimeout, websocket.MessageBinary, func(text []byte) error {
			_, a, b, err = state.ReadMessage(nil, text)
			return err
		})
		return a, b, err
	}
	if initiator {
		if _, _, err = send(); err == nil {
			sendCipher, recvCipher, err = receive()
		}
		return sendCipher, recvCipher, err
	}
	if _, _, err = receive(); err == nil {
		recvCipher, sendCipher, err = send()
	}
	return sendCipher, recvCipher, err
}
