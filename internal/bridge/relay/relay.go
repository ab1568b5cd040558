// Package relay connects the two ends of bridges, which both dial out to it. It passes on
// what they say and can read none of it.
package relay

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const (
	// authTimeout is how long somebody may take to say who they are.
	authTimeout = 10 * time.Second
	// revokeTimeout is how long a mount has to forget what it has read, once its bridge was
	// revoked. One that does not answer has forgotten it by then.
	revokeTimeout = 3500 * time.Millisecond
)

// Settings are those of a relay.
type Settings struct {
	Key        []byte // signs the tokens; relays with the same key accept each other's
	AdminToken string // lets its owner make and revoke bridges; "": nobody can
	URL        string // where the ends find it: wss://HOST; "": as whoever makes a bridge does
	StateFile  string // the file that the bridges are in; "": none
	Limits     Limits
	Log        *slog.Logger
}

// Relay is an [http.Handler] for /bridges/UID and the API that makes bridges.
type Relay struct {
	settings Settings
	bridges  *store
	metrics  *telemetry.Relay
	mux      *http.ServeMux

	mu        sync.Mutex
	endpoints map[string]map[*endpoint]bool // of each bridge
	waiting   map[waitKey][]*endpoint       // in the order in which they came
}

// waitKey is where an end waits for the other one.
type waitKey struct {
	bridge string
	role   conn.Role
}

// New makes a relay.
func New(s Settings) (*Relay, error) {
	b, err := openStore(s.StateFile)
	if err != nil {
		return nil, err
	}
	r := &Relay{settings: s, bridges: b, metrics: telemetry.NewRelay(b.count), mux: http.NewServeMux(), endpoints: map[string]map[*endpoint]bool{}, waiting: map[waitKey][]*endpoint{}}
	r.mux.HandleFunc("GET /bridges/{bridge}", r.handleConnect)
	r.registerAPI()
	return r, nil
}

// Metrics are the relay's.
func (r *Relay) Metrics() prometheus.Gatherer { return r.metrics.Gatherer() }

// ServeHTTP implements [http.Handler].
func (r *Relay) ServeHTTP(w http.ResponseWriter, req *http.Request) { r.mux.ServeHTTP(w, req) }

func (r *Relay) handleConnect(w http.ResponseWriter, req *http.Request) {
	// Browsers have no tokens: it does not matter which page asks.
	socket, err := websocket.Accept(w, req, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return // it was answered
	}
	defer func() { _ = socket.CloseNow() }()
	socket.SetReadLimit(maxMessageSize)
	claims, err := r.authenticate(req.Context(), socket, req.PathValue("bridge"))
	if err != nil {
		r.refuse(socket, &conn.RefusedError{Status: conn.StatusInvalidToken, Reason: err.Error()})
		return
	}
	e := &endpoint{socket: socket, role: claims.Role, countBytes: r.metrics.Forwarded, peer: make(chan *endpoint, 1), done: make(chan struct{})}
	if refused := r.register(claims.Bridge, e); refused != nil {
		r.refuse(socket, refused)
		return
	}
	defer r.unregister(claims.Bridge, e)
	if sendEvent(req.Context(), socket, conn.Event{Event: conn.EventAccepted, Role: claims.Role, Bridge: claims.Bridge}) != nil {
		return
	}
	r.pair(claims.Bridge, e)
	ctx, cancel := context.WithDeadline(req.Context(), e.expires)
	defer cancel()
	e.forward(ctx)
}

func (r *Relay) refuse(socket *websocket.Conn, refusal *conn.RefusedError) {
	r.countRefusal(refusal)
	_ = socket.Close(refusal.Status, refusal.Reason)
}

// countRefusal counts a refusal.
func (r *Relay) countRefusal(refusal *conn.RefusedError) {
	reason := telemetry.RefusedToken
	switch refusal.Status {
	case conn.StatusRevoked:
		reason = telemetry.RefusedEnded
	case conn.StatusRefused:
		reason = telemetry.RefusedPerson
	case websocket.StatusTryAgainLater:
		reason = telemetry.RefusedFull
	}
	r.metrics.Refused(reason)
}

// authenticate reads who somebody says to be.
func (r *Relay) authenticate(ctx context.Context, socket *websocket.Conn, bridge string) (Claims, error) {
	ctx, cancel := context.WithTimeout(ctx, authTimeout)
	defer cancel()
	_, text, err := socket.Read(ctx)
	if err != nil {
		return Claims{}, err
	}
	var first conn.AuthMessage
	if err := json.Unmarshal(text, &first); err != nil {
		return Claims{}, errors.New("the first message is no JSON object with role and token")
	}
	claims, err := verify(r.settings.Key, first.Token, time.Now())
	if err == nil && (claims.Bridge != bridge || claims.Role != first.Role) {
		err = errors.New("the token is for another bridge or role")
	}
	// Nodes enforce the binding that they read in a mount token.
	if b, ok := r.bridges.get(bridge); err == nil && ok && claims.Role == conn.RoleMount && claims.Sandbox != b.Sandbox {
		err = errors.New("the token is not for the sandbox that the bridge is bound to")
	}
	return claims, err
}

// register adds an end to those of its bridge, or says why it may not.
func (r *Relay) register(bridge string, e *endpoint) *conn.RefusedError {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Whoever revokes the bridge either sees this end or was faster.
	b, ok := r.bridges.get(bridge)
	if !ok {
		return &conn.RefusedError{Status: conn.StatusRevoked, Reason: errNoBridge.Error()}
	}
	if refused := r.settings.Limits.checkConnection(r.endpoints, b); refused != nil {
		return refused
	}
	e.owner, e.expires = b.Owner, b.Expires
	if r.endpoints[bridge] == nil {
		r.endpoints[bridge] = map[*endpoint]bool{}
	}
	r.endpoints[bridge][e] = true
	r.metrics.Connected(string(e.role))
	return nil
}

// pair brings an end together with the one that waits for it, or has it wait.
func (r *Relay) pair(bridge string, e *endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key, other := waitKey{bridge, e.role}, waitKey{bridge, conn.RoleClient}
	if e.role == conn.RoleClient {
		other.role = conn.RoleMount
	}
	if waiting := r.waiting[other]; len(waiting) > 0 {
		last := len(waiting) - 1 // an older one may have gone without a word
		r.setWaiting(other, waiting[:last])
		waiting[last].peer <- e
		e.peer <- waiting[last]
		return
	}
	r.waiting[key] = append(r.waiting[key], e)
}

func (r *Relay) unregister(bridge string, e *endpoint) {
	r.mu.Lock()
	key := waitKey{bridge, e.role}
	r.setWaiting(key, slices.DeleteFunc(r.waiting[key], func(other *endpoint) bool { return other == e }))
	delete(r.endpoints[bridge], e)
	r.metrics.Disconnected(string(e.role))
	if len(r.endpoints[bridge]) == 0 {
		delete(r.endpoints, bridge)
	}
	r.mu.Unlock()
	close(e.done)
	select {
	case peer := <-e.peer: // it came in the same moment
		peer.closePeerLeft()
	default:
	}
}

func (r *Relay) setWaiting(key waitKey, waiting []*endpoint) {
	if len(waiting) == 0 {
		delete(r.waiting, key)
	} else {
		r.waiting[key] = waiting
	}
}

// Revoke ends a bridge: first its tokens, then whoever shares the folder, then the mounts.
// When it returns, nothing can be read there any more.
func (r *Relay) Revoke(bridge string) error {
	if err := r.bridges.remove(bridge); err != nil {
		return err
	}
	r.mu.Lock()
	var mounts []*endpoint
	for e := range r.endpoints[bridge] {
		e.revoked.Store(true)
		if e.role == conn.RoleMount {
			mounts = append(mounts, e)
		} else {
			defer func() { _ = e.socket.CloseNow() }()
		}
	}
	r.mu.Unlock()
	deadline := time.After(revokeTimeout)
	for _, e := range mounts {
		e.trySend(conn.Event{Event: conn.EventRevoked})
	}
	for _, e := range mounts {
		select {
		case <-e.done:
		case <-deadline:
		}
		_ = e.socket.CloseNow()
	}
	r.settings.Log.Info("a bridge was revoked", "bridge", bridge)
	return nil
}

// Close tells all ends to go elsewhere.
func (r *Relay) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all sync.WaitGroup
	for _, endpoints := range r.endpoints {
		for e := range endpoints {
			all.Go(e.closePeerLeft)
		}
	}
	all.Wait()
}
