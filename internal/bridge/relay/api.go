package relay

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/connlimit"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

const (
	// defaultTTL is the lifetime of a bridge whose request sets none. maxTTL is the longest
	// allowed.
	defaultTTL = 24 * time.Hour
	maxTTL     = 30 * 24 * time.Hour
	// maxRequestSize is in bytes.
	maxRequestSize = 4 << 10
)

// apiHandler handles an authenticated request.
type apiHandler func(http.ResponseWriter, *http.Request, caller)

// registerAPI registers the routes of the admin API, all of which require a token.
func (r *Relay) registerAPI() {
	const bridge, tokens = admin.Path + "/{bridge}", admin.UsersPath + "/{user}/tokens"
	for pattern, handle := range map[string]apiHandler{
		"POST " + admin.Path: r.handleCreate,
		"GET " + admin.Path:  r.handleList,
		"GET " + bridge:      r.handleGet,
		"DELETE " + bridge:   r.handleRevoke,
		"POST " + tokens:     adminOnly(r.handleIssueToken),
		"DELETE " + tokens:   adminOnly(r.handleRevokeTokens),
	} {
		r.mux.HandleFunc(pattern, r.authenticated(handle))
	}
}

// authenticated returns a handler that identifies the caller, and then calls handle.
func (r *Relay) authenticated(handle apiHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		c, err := r.identify(req)
		if err != nil {
			r.metrics.Refused(telemetry.RefusedToken)
			writeJSON(w, http.StatusUnauthorized, err)
			return
		}
		// Each change rewrites the state file while all others wait. So that one user cannot fill that queue,
		// each makes one change at a time.
		if !c.admin && req.Method != http.MethodGet {
			value, _ := r.turns.LoadOrStore(c.User, &sync.Mutex{})
			turn := value.(*sync.Mutex)
			turn.Lock()
			defer turn.Unlock()
		}
		handle(w, req, c)
	}
}

// lifetime converts a request's expires_in, and reports whether it is valid.
func lifetime(seconds int64, byDefault, longest time.Duration) (time.Duration, bool) {
	isValid := seconds >= 0 && seconds <= int64(longest/time.Second)
	if seconds == 0 {
		return byDefault, isValid
	}
	return time.Duration(seconds) * time.Second, isValid
}

func (r *Relay) handleCreate(w http.ResponseWriter, req *http.Request, c caller) {
	var request admin.CreateRequest
	if err := readJSON(w, req, &request); err != nil {
		writeJSON(w, http.StatusBadRequest, errors.New("the request must be a JSON object of at most 4 KiB with folder, owner, sandbox_uid, mode and expires_in"))
		return
	}
	ttl, isValidTTL := lifetime(request.TTLSeconds, defaultTTL, maxTTL)
	request.Mode = cmp.Or(request.Mode, "rw")
	isValidMode := request.Mode == "ro" || request.Mode == "rw"
	if !isValidMode || !isValidTTL {
		writeJSON(w, http.StatusBadRequest, errors.New("mode must be ro or rw, and expires_in between 1 and 2592000 seconds"))
		return
	}
	now := time.Now()
	if !c.admin {
		request.Owner = c.User
		ttl = min(ttl, time.Unix(c.Expires, 0).Sub(now)) // a bridge does not outlive its creator's token
	}
	b := admin.Bridge{
		UID:     strings.ToLower(rand.Text()),
		Folder:  request.Folder,
		Owner:   request.Owner,
		Sandbox: request.Sandbox,
		Mode:    request.Mode,
		Expires: now.Add(ttl).UTC(),
	}
	err := r.addBridge(b, c)
	refused, overLimit := errors.AsType[*conn.RefusedError](err)
	switch {
	case overLimit:
		r.countRefusal(refused)
		writeJSON(w, http.StatusTooManyRequests, errors.New(refused.Reason))
		return
	case errors.Is(err, errTokenRevoked):
		writeJSON(w, http.StatusUnauthorized, err)
		return
	case err != nil:
		r.writeStateFileError(w, "bridge", err)
		return
	}
	token := func(role conn.Role) string {
		return Sign(r.settings.Key, Claims{Bridge: b.UID, Role: role, Expires: b.Expires.Unix(), Sandbox: b.Sandbox})
	}
	r.settings.Log.Info("created bridge", "bridge", b.UID, "owner", b.Owner, "mode", b.Mode, "expires", b.Expires)
	writeJSON(w, http.StatusCreated, admin.CreateResponse{
		Bridge: b, TTLSeconds: int64(ttl / time.Second), ClientToken: token(conn.RoleClient), MountToken: token(conn.RoleMount),
		RelayURL: r.baseURL(req, request.BaseURL) + "/bridges/" + b.UID,
	})
}

// addBridge registers a bridge. If a limit is reached, it revokes abandoned bridges of the same owner to make room.
func (r *Relay) addBridge(b admin.Bridge, creator caller) error {
	for {
		err := r.bridges.add(b, creator, r.settings.Limits)
		if err == nil {
			r.expectClient(b.UID)
			return nil
		}
		if _, overLimit := errors.AsType[*conn.RefusedError](err); !overLimit {
			return err
		}
		revoked, revokeErr := r.revokeAbandoned(b.Owner)
		if revokeErr != nil {
			return fmt.Errorf("revoke an abandoned bridge: %w", revokeErr)
		}
		if !revoked {
			return err
		}
	}
}

// baseURL returns the WebSocket URL at which peers reach this relay: the configured one, or else the
// one that the caller used. Only the caller receives it, so its request can be trusted.
func (r *Relay) baseURL(req *http.Request, callers string) string {
	seen := "ws://" + req.Host
	if req.TLS != nil || strings.HasPrefix(req.Header.Get("X-Forwarded-Proto"), "https") {
		seen = "wss://" + req.Host
	}
	base := strings.TrimRight(cmp.Or(r.settings.URL, callers, seen), "/")
	if rest, ok := strings.CutPrefix(base, "http"); ok {
		return "ws" + rest
	}
	return base
}

func (r *Relay) handleList(w http.ResponseWriter, _ *http.Request, c caller) {
	list := admin.List{Bridges: []admin.State{}}
	for _, b := range r.bridges.list() {
		if c.manages(b) {
			list.Bridges = append(list.Bridges, r.stateOf(b))
		}
	}
	slices.SortFunc(list.Bridges, func(a, b admin.State) int {
		return cmp.Or(cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Folder, b.Folder), cmp.Compare(a.UID, b.UID))
	})
	writeJSON(w, http.StatusOK, list)
}

func (r *Relay) handleGet(w http.ResponseWriter, req *http.Request, c caller) {
	b, ok := r.bridges.get(req.PathValue("bridge"))
	if !ok || !c.manages(b) {
		writeJSON(w, http.StatusNotFound, errNoBridge)
		return
	}
	writeJSON(w, http.StatusOK, r.stateOf(b))
}

func (r *Relay) stateOf(b admin.Bridge) admin.State {
	s := admin.State{Bridge: b}
	r.mu.Lock()
	defer r.mu.Unlock()
	for e := range r.endpoints[b.UID] {
		if e.role == conn.RoleClient {
			s.Clients++
		} else {
			s.Mounts++
		}
	}
	if history, known := r.clients[b.UID]; known && s.Clients == 0 {
		s.Abandoned = history.abandonment(time.Now())
	}
	return s
}

var errNoBridge = errors.New("no such bridge: it was revoked or has expired")

func (r *Relay) handleRevoke(w http.ResponseWriter, req *http.Request, c caller) {
	b, ok := r.bridges.get(req.PathValue("bridge"))
	if !ok || !c.manages(b) {
		writeJSON(w, http.StatusNotFound, errNoBridge)
		return
	}
	unprotect := connlimit.Protect(req)
	defer unprotect()
	if err := r.Revoke(b.UID); err != nil {
		r.writeStateFileError(w, "revocation", err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// writeStateFileError logs a failure to write the state file, and responds without its details.
func (r *Relay) writeStateFileError(w http.ResponseWriter, what string, err error) {
	r.settings.Log.Error("failed to write the state file", "change", what, "error", err)
	writeJSON(w, http.StatusInternalServerError, errors.New("the relay failed to record the "+what+": see its log"))
}

// readJSON decodes a request's body.
func readJSON(w http.ResponseWriter, req *http.Request, body any) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, req.Body, maxRequestSize))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, body)
}

// writeJSON writes a JSON response. An error is written as {"error": "..."}.
func writeJSON(w http.ResponseWriter, status int, body any) {
	if err, ok := body.(error); ok {
		body = map[string]string{"error": err.Error()}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // fails only if the caller has disconnected
}
