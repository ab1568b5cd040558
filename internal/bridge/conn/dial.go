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

// Role identifies one of the two peers of a bridge.
type Role string

// The roles.
const (
	RoleClient Role = "client" // shares a directory
	RoleMount  Role = "mount"  // mounts it
)

// WebSocket close codes with which the relay rejects a connection permanently. Retrying does not
// help.
const (
	StatusInvalidToken websocket.StatusCode = 4401 // the token is invalid, or for another bridge or role
	StatusRefused      websocket.StatusCode = 4403
	StatusRevoked      websocket.StatusCode = 4410 // the bridge was revoked or has expired
)

func isPermanent(code websocket.StatusCode) bool {
	return code == StatusInvalidToken || code == StatusRefused || code == StatusRevoked
}

// RefusedError means that the relay rejected a connection or a request.
type RefusedError struct {
	Status websocket.StatusCode
	Reason string
}

func (r *RefusedError) Error() string { return "the relay refused the connection: " + r.Reason }

// ErrRelayUnreachable means that the WebSocket connection to the relay could not be established.
var ErrRelayUnreachable = errors.New("the relay cannot be reached")

// AuthMessage is the first message that a peer sends to the relay, as JSON.
type AuthMessage struct {
	Role  Role   `json:"role"`
	Token string `json:"token"`
}

// Event is a control message from the relay, sent as JSON in a WebSocket text message.
type Event struct {
	Event  string `json:"event"`
	Role   Role   `json:"role,omitempty"`
	Bridge string `json:"bridge_uid,omitempty"`
}

// The values of Event.Event.
const (
	EventAccepted  = "accepted"
	EventPaired    = "paired"
	EventPeerLeft  = "peer-left"
	EventKeepAlive = "keepalive"
	EventRevoked   = "ended" // the mount must drop its caches and then close the connection
)

// keySize is the size in bytes of the pre-shared key. Both peers have the key; the relay does not.
const keySize = 32

// handshakeTimeout limits the Noise handshake. It is short, because the relay may pair a mount with a
// connection that died when the client's address changed, and calls wait meanwhile.
const handshakeTimeout = heartbeatTimeout

// connectTimeout limits the WebSocket handshake. While the relay restarts, a proxy may accept a connection
// and never respond. It leaves time for two DNS timeouts, and for a retry within the default stall timeout.
const connectTimeout = 15 * time.Second

// relayTimeout is how long Dial waits for the relay's next event. The relay sends a keepalive every
// 10 seconds.
const relayTimeout = 25 * time.Second

// Dial connects to the relay at url, which ends in /bridges/UID, and blocks until the peer has
// connected too. token is the relay's signed token, a "#", and the pre-shared key. A nil client
// means [http.DefaultClient].
//
// The error wraps [ErrRelayUnreachable] if the relay cannot be reached, and is a [*RefusedError] if
// the relay rejects the connection permanently.
func Dial(ctx context.Context, client *http.Client, url, token string, role Role) (*Conn, error) {
	signed, key, err := SplitToken(token)
	if err != nil {
		return nil, err
	}
	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	traced := httptrace.WithClientTrace(connecting, &httptrace.ClientTrace{GotConn: limitUnsent})
	socket, _, err := websocket.Dial(traced, url, &websocket.DialOptions{HTTPClient: client}) //nolint:bodyclose // it has none
	if err != nil {
		if opErr, ok := errors.AsType[*net.OpError](err); ok {
			err = opErr // the wrapping errors add only noise
		}
		return nil, fmt.Errorf("%w: %w", ErrRelayUnreachable, err)
	}
	socket.SetReadLimit(maxEncryptedFrameSize)
	c, err := pair(ctx, socket, AuthMessage{role, signed}, path.Base(url), key)
	if err != nil {
		_ = socket.CloseNow()
		if closed, ok := errors.AsType[websocket.CloseError](err); ok && isPermanent(closed.Code) {
			return nil, &RefusedError{closed.Code, closed.Reason}
		}
		return nil, err
	}
	return c, nil
}

// SplitToken splits a token into the signed part, which is sent to the relay, and the pre-shared
// key, which must never be.
func SplitToken(token string) (signed string, key []byte, err error) {
	signed, text, ok := strings.Cut(token, "#")
	key, err = base64.RawURLEncoding.DecodeString(text)
	isValidKey := err == nil && len(key) == keySize
	if !ok || signed == "" || !isValidKey {
		return "", nil, errors.New("the token is incomplete: expected two parts separated by #")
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

// pair authenticates to the relay, waits for the peer, and performs the handshake with it.
func pair(ctx context.Context, socket *websocket.Conn, auth AuthMessage, bridge string, key []byte) (*Conn, error) {
	hello, err := json.Marshal(auth)
	if err != nil {
		return nil, err
	}
	if err := socket.Write(ctx, websocket.MessageText, hello); err != nil {
		return nil, err
	}
	if err := waitForPeer(ctx, socket); err != nil {
		return nil, fmt.Errorf("wait for the peer: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	sendCipher, recvCipher, err := handshake(ctx, socket, auth.Role, bridge, key)
	if err != nil {
		return nil, fmt.Errorf("handshake with the peer: %w", err)
	}
	return newConn(socket, sendCipher, recvCipher), nil
}

// waitForPeer reads the relay's events until it has paired this connection with the peer's.
func waitForPeer(ctx context.Context, socket *websocket.Conn) error {
	for {
		text, err := readMessage(ctx, socket, relayTimeout, websocket.MessageText)
		if err != nil {
			return err
		}
		var e Event
		if err := json.Unmarshal(text, &e); err != nil {
			return err
		}
		if e.Event == EventPaired {
			return nil
		}
	}
}

// readMessage reads one WebSocket message, which must be of the expected type. It returns a revocation as the
// error that a new connection would get.
func readMessage(ctx context.Context, socket *websocket.Conn, timeout time.Duration, expected websocket.MessageType) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	typ, text, err := socket.Read(ctx)
	if err != nil {
		return nil, err
	}
	if typ == websocket.MessageText && isRevocation(text) {
		return nil, websocket.CloseError{Code: StatusRevoked, Reason: "the bridge was revoked"}
	}
	if typ != expected {
		return nil, fmt.Errorf("got a %v, expected a %v", typ, expected)
	}
	return text, nil
}

func isRevocation(text []byte) bool {
	var e Event
	err := json.Unmarshal(text, &e)
	return err == nil && e.Event == EventRevoked
}

// handshake runs the Noise handshake NNpsk0, which the mount initiates. Knowing the pre-shared key
// authenticates the peer.
func handshake(ctx context.Context, socket *websocket.Conn, role Role, bridge string, key []byte) (sendCipher, recvCipher *noise.CipherState, err error) {
	state, err := noise.NewHandshakeState(noise.Config{
		CipherSuite:  noise.NewCipherSuite(noise.DH25519, noise.CipherAESGCM, noise.HashSHA256),
		Pattern:      noise.HandshakeNN,
		Initiator:    role == RoleMount,
		PresharedKey: key,
		Prologue:     fmt.Appendf(nil, "node-mounts bridge %d %s", wire.Version, bridge),
	})
	if err != nil {
		return nil, nil, err
	}
	// Each peer sends one message. The second message of the two yields the ciphers.
	send := func() (fromMount, fromClient *noise.CipherState, err error) {
		text, fromMount, fromClient, err := state.WriteMessage(nil, nil)
		if err != nil {
			return nil, nil, err
		}
		err = socket.Write(ctx, websocket.MessageBinary, text)
		return fromMount, fromClient, err
	}
	receive := func() (fromMount, fromClient *noise.CipherState, err error) {
		text, err := readMessage(ctx, socket, handshakeTimeout, websocket.MessageBinary)
		if err != nil {
			return nil, nil, err
		}
		_, fromMount, fromClient, err = state.ReadMessage(nil, text)
		return fromMount, fromClient, err
	}
	if role == RoleMount {
		if _, _, err := send(); err != nil {
			return nil, nil, err
		}
		return receive()
	}
	if _, _, err := receive(); err != nil {
		return nil, nil, err
	}
	fromMount, fromClient, err := send()
	return fromClient, fromMount, err
}
