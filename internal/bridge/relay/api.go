package relay

import (
	"cmp"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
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

// registerAPI registers the routes of the admin API, all of which require the admin token.
func (r *Relay) registerAPI() {
	for pattern, handle := range map[string]http.HandlerFunc{
		"POST " + admin.Path: r.handleCreate, "GET " + admin.Path + "/{bridge}": r.handleGet, "DELETE " + admin.Path + "/{bridge}": r.handleRevoke,
	} {
		r.mux.HandleFunc(pattern, func(w http.ResponseWriter, req *http.Request) {
			token, ok := strings.CutPrefix(req.Header.Get("Authorization"), "Bearer ")
			if r.settings.AdminToken == "" || !ok || subtle.ConstantTimeCompare([]byte(token), []byte(r.settings.AdminToken)) != 1 {
				r.metrics.Refused(telemetry.RefusedToken)
				writeJSON(w, http.StatusUnauthorized, errors.New("the relay's admin token is missing or wrong (Authorization: Bearer TOKEN)"))
				return
			}
			handle(w, req)
		})
	}
}

func (r *Relay) handleCreate(w http.ResponseWriter, req *http.Request) {
	var want admin.CreateRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, req.Body, maxRequestSize)).Decode(&want); err != nil {
		writeJSON(w, http.StatusBadRequest, errors.New("the request must be a JSON object of at most 4 KiB with folder, owner, sandbox_uid, mode and expires_in"))
		return
	}
	ttl := time.Duration(want.TTLSeconds) * time.Second
	if want.TTLSeconds == 0 {
		ttl = defaultTTL
	}
	if want.Mode == "" {
		want.Mode = "rw"
	}
	if want.Mode != "ro" && want.Mode != "rw" || ttl <= 0 || ttl > maxTTL {
		writeJSON(w, http.StatusBadRequest, errors.New("mode must be ro or rw, and expires_in between 1 and 2592000 seconds"))
		return
	}
	b := admin.Bridge{UID: strings.ToLower(rand.Text()), Folder: want.Folder, Owner: want.Owner, Sandbox: want.Sandbox, Mode: want.Mode, Expires: time.Now().Add(ttl).UTC()}
	err := r.bridges.add(b, r.settings.Limits)
	if refused, ok := errors.AsType[*conn.RefusedError](err); ok {
		r.countRefusal(refused)
		writeJSON(w, http.StatusTooManyRequests, errors.New(refused.Reason))
		return
	}
	if err != nil {
		r.settings.Log.Error("failed to create bridge", "error", err)
		writeJSON(w, http.StatusInternalServerError, errors.New("the relay failed to save the bridge: see its log"))
		return
	}
	token := func(role conn.Role) string {
		return Sign(r.settings.Key, Claims{Bridge: b.UID, Role: role, Expires: b.Expires.Unix(), Sandbox: b.Sandbox})
	}
	r.settings.Log.Info("created bridge", "bridge", b.UID, "mode", b.Mode, "expires", b.Expires)
	writeJSON(w, http.StatusCreated, admin.CreateResponse{
		Bridge: b, ClientToken: token(conn.RoleClient), MountToken: token(conn.RoleMount), RelayURL: r.baseURL(req, want.BaseURL) + "/bridges/" + b.UID,
	})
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

func (r *Relay) handleGet(w http.ResponseWriter, req *http.Request) {
	b, ok := r.bridges.get(req.PathValue("bridge"))
	if !ok {
		writeJSON(w, http.StatusNotFound, errNoBridge)
		return
	}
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
	writeJSON(w, http.StatusOK, s)
}

var errNoBridge = errors.New("no such bridge: it was revoked or has expired")

func (r *Relay) handleRevoke(w http.ResponseWriter, req *http.Request) {
	uid := req.PathValue("bridge")
	if _, ok := r.bridges.get(uid); !ok {
		writeJSON(w, http.StatusNotFound, errNoBridge)
		return
	}
	defer protect(req)()
	if err := r.Revoke(uid); err != nil {
		r.settings.Log.Error("failed to revoke bridge", "bridge", uid, "error", err)
		writeJSON(w, http.StatusInternalServerError, errors.New("the relay failed to save the revocation: see its log"))
		return
	}
	w.WriteHeader(http.StatusNoContent)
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
