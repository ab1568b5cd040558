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
	// firstTime is how long somebody may take to say who they are.
	firstTime = 10 * time.Second
	// dropTime is how long a mount has to forget what it has read, once its bridge was
	// revoked. One that does not answer has forgotten it by then.
	dropTime = 3500 * time.Millisecond
)

// Settings are those of a relay.
type Settings struct {
	Key        []byte // signs the tokens; relays with the same key accept each other's
	AdminToken string // lets its owner make and revoke bridges; "": nobody can
	URL        string // where the ends find it: wss://HOST; "": as whoever makes a bridge does
	State      string // the file that the bridges are in; "": none
	Limits     Limits
	Log        *slog.Logger
}

// Relay is an [http.Handler] for /bridges/UID and the API that makes bridges.
type Relay struct {
	settings Settings
	bridges  *bridges
	metrics  *telemetry.Relay
	mux      *http.ServeMux

	mu      sync.Mutex
	ends    map[string]map[*end]bool // of each bridge
	waiting map[meeting][]*end       // in the order in which they came
}

// meeting is where an end waits for the other one.
type meeting struct {
	bridge string
	role   conn.Role
}

// New makes a relay.
func New(s Settings) (*Relay, error) {
	b, err := openBridges(s.State)
	if err != nil {
		return nil, err
	}
	r := &Relay{settings: s, bridges: b, metrics: telemetry.NewRelay(b.count), mux: http.NewServeMux(), ends: map[string]map[*end]bool{}, waiting: map[meeting][]*end{}}
	r.mux.HandleFunc("GET /bridges/{bridge}", r.serve)
	r.handleAPI()
	return r, nil
}

// Metrics are the relay's.
func (r *Relay) Metrics() prometheus.Gatherer { return r.metrics.Gatherer() }

// ServeHTTP implements [http.Handler].
func (r *Relay) ServeHTTP(w http.ResponseWriter, q *http.Request) { r.mux.ServeHTTP(w, q) }

func (r *Relay) serve(w http.ResponseWriter, q *http.Request) {
	// Browsers have no tokens: it does not matter which page asks.
	socket, err := websocket.Accept(w, q, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		return // it was answered
	}
	defer func() { _ = socket.CloseNow() }()
	socket.SetReadLimit(longest)
	g, err := r.admit(q.Context(), socket, q.PathValue("bridge"))
	if err != nil {
		r.refuse(socket, &conn.Refused{Status: conn.StatusToken, Reason: err.Error()})
		return
	}
	e := &end{socket: socket, role: g.Role, passed: r.metrics.Passed, peer: make(chan *end, 1), gone: make(chan struct{})}
	if refused := r.enter(g.Bridge, e); refused != nil {
		r.refuse(socket, refused)
		return
	}
	defer r.leave(g.Bridge, e)
	if say(q.Context(), socket, conn.Event{Event: conn.Accepted, Role: g.Role, Bridge: g.Bridge}) != nil {
		return
	}
	r.meet(g.Bridge, e)
	ctx, cancel := context.WithDeadline(q.Context(), e.until)
	defer cancel()
	e.pass(ctx)
}

func (r *Relay) refuse(socket *websocket.Conn, why *conn.Refused) {
	r.count(why)
	_ = socket.Close(why.Status, why.Reason)
}

// count counts a refusal.
func (r *Relay) count(why *conn.Refused) {
	reason := telemetry.RefusedToken
	switch why.Status {
	case conn.StatusEnded:
		reason = telemetry.RefusedEnded
	case conn.StatusRefused:
		reason = telemetry.RefusedPerson
	case websocket.StatusTryAgainLater:
		reason = telemetry.RefusedFull
	}
	r.metrics.Refused(reason)
}

// admit reads who somebody says to be.
func (r *Relay) admit(ctx context.Context, socket *websocket.Conn, bridge string) (Grant, error) {
	ctx, cancel := context.WithTimeout(ctx, firstTime)
	defer cancel()
	_, text, err := socket.Read(ctx)
	if err != nil {
		return Grant{}, err
	}
	var first conn.First
	if err := json.Unmarshal(text, &first); err != nil {
		return Grant{}, errors.New("the first message is no JSON object with role and token")
	}
	g, err := check(r.settings.Key, first.Token, time.Now())
	if err == nil && (g.Bridge != bridge || g.Role != first.Role) {
		err = errors.New("the token is for another bridge or role")
	}
	// Nodes enforce the binding that they read in a mount token.
	if b, ok := r.bridges.find(bridge); err == nil && ok && g.Role == conn.Mount && g.Sandbox != b.Sandbox {
		err = errors.New("the token is not for the sandbox that the bridge is bound to")
	}
	return g, err
}

// enter adds an end to those of its bridge, or says why it may not.
func (r *Relay) enter(bridge string, e *end) *conn.Refused {
	r.mu.Lock()
	defer r.mu.Unlock()
	// Whoever revokes the bridge either sees this end or was faster.
	b, ok := r.bridges.find(bridge)
	if !ok {
		return &conn.Refused{Status: conn.StatusEnded, Reason: errNoBridge.Error()}
	}
	if refused := r.settings.Limits.refuseEnd(r.ends, b); refused != nil {
		return refused
	}
	e.owner, e.until = b.Owner, b.Expires
	if r.ends[bridge] == nil {
		r.ends[bridge] = map[*end]bool{}
	}
	r.ends[bridge][e] = true
	r.metrics.Entered(string(e.role))
	return nil
}

// meet brings an end together with the one that waits for it, or has it wait.
func (r *Relay) meet(bridge string, e *end) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, other := meeting{bridge, e.role}, meeting{bridge, conn.Client}
	if e.role == conn.Client {
		other.role = conn.Mount
	}
	if waiting := r.waiting[other]; len(waiting) > 0 {
		last := len(waiting) - 1 // an older one may have gone without a word
		r.set(other, waiting[:last])
		waiting[last].peer <- e
		e.peer <- waiting[last]
		return
	}
	r.waiting[at] = append(r.waiting[at], e)
}

func (r *Relay) leave(bridge string, e *end) {
	r.mu.Lock()
	at := meeting{bridge, e.role}
	r.set(at, slices.DeleteFunc(r.waiting[at], func(other *end) bool { return other == e }))
	delete(r.ends[bridge], e)
	r.metrics.Left(string(e.role))
	if len(r.ends[bridge]) == 0 {
		delete(r.ends, bridge)
	}
	r.mu.Unlock()
	close(e.gone)
	select {
	case peer := <-e.peer: // it came in the same moment
		peer.goodbye()
	default:
	}
}

func (r *Relay) set(at meeting, waiting []*end) {
	if len(waiting) == 0 {
		delete(r.waiting, at)
	} else {
		r.waiting[at] = waiting
	}
}

// Revoke ends a bridge: first its tokens, then whoever shares the folder, then the mounts.
// When it returns, nothing can be read there any more.
func (r *Relay) Revoke(bridge string) error {
	if err := r.bridges.remove(bridge); err != nil {
		return err
	}
	r.mu.Lock()
	var mounts []*end
	for e := range r.ends[bridge] {
		e.revoked.Store(true)
		if e.role == conn.Mount {
			mounts = append(mounts, e)
		} else {
			defer func() { _ = e.socket.CloseNow() }()
		}
	}
	r.mu.Unlock()
	late := time.After(dropTime)
	for _, e := range mounts {
		e.tell(conn.Event{Event: conn.Ended})
	}
	for _, e := range mounts {
		select {
		case <-e.gone:
		case <-late:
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
	for _, ends := range r.ends {
		for e := range ends {
			all.Go(e.goodbye)
		}
	}
	all.Wait()
}
