// Package relay implements the server that connects the two peers of a bridge. Both dial out to it
// over WebSocket. It forwards their encrypted messages and cannot read them.
package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/connlimit"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const (
	// authTimeout is how long a new connection has to send its token.
	authTimeout = 10 * time.Second
	// revokeTimeout is how long Revoke waits for mounts to drop their caches and disconnect. It
	// exceeds the heartbeat timeout, after which an unreachable mount drops its caches by itself.
	revokeTimeout = 3500 * time.Millisecond
)

// Settings configure a [Relay].
type Settings struct {
	Key        []byte // signs the tokens; relays with the same key accept each other's
	AdminToken string // authorizes every API request; "" disables the admin API
	URL        string // where peers reach the relay, wss://HOST; "" uses the address that a bridge's creator used
	StateFile  string // persists the bridges and users; "" keeps them in memory only
	Limits     Limits
	Log        *slog.Logger
}

// Relay is an [http.Handler] that serves /bridges/UID and the admin API.
type Relay struct {
	settings Settings
	bridges  *registry
	metrics  *telemetry.Relay
	mux      *http.ServeMux
	turns    sync.Map // a *sync.Mutex by user, who makes one change at a time

	// mu guards the fields below. Lock order: mu, then registry.mu.
	mu        sync.Mutex
	endpoints map[string]map[*endpoint]bool // by bridge UID
	waiting   map[waitKey][]*endpoint       // unpaired endpoints, oldest first
	clients   map[string]clientHistory      // by bridge UID
}

// waitKey identifies a queue of endpoints that wait for a peer.
type waitKey struct {
	bridge string
	role   conn.Role
}

// New returns a relay. It fails if the state file cannot be read or created.
func New(s Settings) (*Relay, error) {
	bridges, err := openRegistry(s.StateFile)
	if err != nil {
		return nil, err
	}
	r := &Relay{
		settings:  s,
		bridges:   bridges,
		metrics:   telemetry.NewRelay(bridges.count),
		mux:       http.NewServeMux(),
		endpoints: map[string]map[*endpoint]bool{},
		waiting:   map[waitKey][]*endpoint{},
		clients:   map[string]clientHistory{},
	}
	for _, bridge := range bridges.list() {
		r.clients[bridge.UID] = clientHistory{knownSince: time.Now()}
	}
	r.mux.HandleFunc("GET /bridges/{bridge}", r.handleConnect)
	r.registerAPI()
	return r, nil
}

// Metrics returns the relay's Prometheus metrics.
func (r *Relay) Metrics() prometheus.Gatherer { return r.metrics.Gatherer() }

// Ready returns why the relay cannot serve a new share, or nil if it can.
func (r *Relay) Ready() error {
	if err := r.bridges.checkWritable(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	total := 0
	for _, endpoints := range r.endpoints {
		total += len(endpoints)
	}
	limits := r.settings.Limits
	switch {
	case reached(total, limits.Connections):
		return fmt.Errorf("the limit of %d connections is reached", limits.Connections)
	case reached(r.bridges.count(), limits.Bridges):
		return fmt.Errorf("the limit of %d bridges is reached", limits.Bridges)
	}
	return nil
}

// ServeHTTP implements [http.Handler].
func (r *Relay) ServeHTTP(w http.ResponseWriter, req *http.Request) { r.mux.ServeHTTP(w, req) }

func (r *Relay) handleConnect(w http.ResponseWriter, req *http.Request) {
	// Skip the Origin check: connections authenticate with a token, not with cookies.
	socket, err := websocket.Accept(w, req, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return // Accept has written the response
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
	unprotect := connlimit.Protect(req)
	defer unprotect()
	accepted := conn.Event{Event: conn.EventAccepted, Role: claims.Role, Bridge: claims.Bridge}
	if err := sendEvent(req.Context(), socket, accepted); err != nil {
		e.hungUp = true // a first write fails only if the other side has closed the connection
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

// authenticate reads the first message of a connection and verifies the token in it.
func (r *Relay) authenticate(ctx context.Context, socket *websocket.Conn, bridge string) (Claims, error) {
	ctx, cancel := context.WithTimeout(ctx, authTimeout)
	defer cancel()
	_, text, err := socket.Read(ctx)
	if err != nil {
		return Claims{}, err
	}
	var first conn.AuthMessage
	if err := json.Unmarshal(text, &first); err != nil {
		return Claims{}, errors.New("the first message must be a JSON object with role and token")
	}
	claims, err := verify(r.settings.Key, first.Token, time.Now())
	if err != nil {
		return Claims{}, err
	}
	if claims.Bridge != bridge || claims.Role != first.Role {
		return Claims{}, errors.New("the token is for another bridge or role")
	}
	// Nodes enforce the sandbox that they read in a mount token, so it must be the bridge's.
	b, exists := r.bridges.get(bridge) // register refuses a missing one
	if exists && claims.Role == conn.RoleMount && claims.Sandbox != b.Sandbox {
		return Claims{}, errors.New("the token is not for the sandbox that the bridge is bound to")
	}
	return claims, nil
}

// register adds an endpoint to its bridge. It returns a refusal if the bridge does not exist or a
// limit is reached.
func (r *Relay) register(bridge string, e *endpoint) *conn.RefusedError {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Check under mu: a concurrent Revoke has either removed the bridge already or will see this
	// endpoint.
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

// pair connects e with a waiting endpoint of the other role, or queues e if there is none.
func (r *Relay) pair(bridge string, e *endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := waitKey{bridge, e.role}
	other := waitKey{bridge, conn.RoleClient}
	if e.role == conn.RoleClient {
		other.role = conn.RoleMount
	}
	if waiting := r.waiting[other]; len(waiting) > 0 {
		last := len(waiting) - 1 // take the newest: an older connection may be dead without our knowing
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
	if e.role == conn.RoleClient {
		r.recordClientLeft(bridge, e)
	}
	r.metrics.Disconnected(string(e.role))
	if len(r.endpoints[bridge]) == 0 {
		delete(r.endpoints, bridge)
	}
	r.mu.Unlock()
	close(e.done)
	select {
	case peer := <-e.peer: // paired just before it disconnected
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

// Revoke deletes a bridge, which invalidates its tokens, and disconnects its mounts and clients.
// When it returns, the mounts have dropped their caches, so no file can be read through the bridge.
func (r *Relay) Revoke(bridge string) error {
	if err := r.bridges.remove(bridge); err != nil {
		return err
	}
	r.disconnect(bridge)
	return nil
}

// disconnect notifies all endpoints of deleted bridges concurrently, and waits for the mounts to
// disconnect, for at most revokeTimeout in total.
func (r *Relay) disconnect(bridges ...string) {
	var endpoints []*endpoint
	r.mu.Lock()
	for _, bridge := range bridges {
		for e := range r.endpoints[bridge] {
			e.revoked.Store(true) // before any is closed, or its peer would report a mere disconnect
			endpoints = append(endpoints, e)
		}
	}
	r.mu.Unlock()
	deadline := time.Now().Add(revokeTimeout)
	for _, e := range endpoints {
		go e.closeRevoked(deadline)
	}
	for _, e := range endpoints {
		if e.role == conn.RoleMount {
			e.waitDone(deadline)
		}
	}
	for _, bridge := range bridges {
		r.settings.Log.Info("revoked bridge", "bridge", bridge)
	}
}

// Close disconnects all endpoints. They will try to reconnect.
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
