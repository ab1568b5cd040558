package relay

import (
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
	// defaultLife is how long a bridge counts where nobody says it, and longestLife the
	// most that can be asked for.
	defaultLife = 24 * time.Hour
	longestLife = 30 * 24 * time.Hour
	// longestRequest is in bytes.
	longestRequest = 4 << 10
)

func (r *Relay) handleAPI() {
	for pattern, handle := range map[string]http.HandlerFunc{
		"POST " + admin.Path: r.make, "GET " + admin.Path + "/{bridge}": r.show, "DELETE " + admin.Path + "/{bridge}": r.revoke,
	} {
		r.mux.HandleFunc(pattern, func(w http.ResponseWriter, q *http.Request) {
			token, ok := strings.CutPrefix(q.Header.Get("Authorization"), "Bearer ")
			if r.settings.AdminToken == "" || !ok || subtle.ConstantTimeCompare([]byte(token), []byte(r.settings.AdminToken)) != 1 {
				r.metrics.Refused(telemetry.RefusedToken)
				answer(w, http.StatusUnauthorized, errors.New("the relay's admin token is missing or wrong (Authorization: Bearer TOKEN)"))
				return
			}
			handle(w, q)
		})
	}
}

func (r *Relay) make(w http.ResponseWriter, q *http.Request) {
	var want admin.Wanted
	if err := json.NewDecoder(http.MaxBytesReader(w, q.Body, longestRequest)).Decode(&want); err != nil {
		answer(w, http.StatusBadRequest, errors.New("the request is no JSON object with folder, owner, sandbox_uid, mode and expires_in, of 4 KiB at most"))
		return
	}
	life := time.Duration(want.Life) * time.Second
	if want.Life == 0 {
		life = defaultLife
	}
	if want.Mode == "" {
		want.Mode = "rw"
	}
	if want.Mode != "ro" && want.Mode != "rw" || life <= 0 || life > longestLife {
		answer(w, http.StatusBadRequest, errors.New("mode is ro or rw, and expires_in from 1 to 2592000 seconds"))
		return
	}
	b := admin.Bridge{UID: strings.ToLower(rand.Text()), Folder: want.Folder, Owner: want.Owner, Sandbox: want.Sandbox, Mode: want.Mode, Expires: time.Now().Add(life).UTC()}
	err := r.bridges.add(b, r.settings.Limits)
	if refused, ok := errors.AsType[*conn.Refused](err); ok {
		r.count(refused)
		answer(w, http.StatusTooManyRequests, errors.New(refused.Reason))
		return
	}
	if err != nil {
		r.settings.Log.Error("a bridge was not made", "error", err)
		answer(w, http.StatusInternalServerError, errors.New("the relay cannot remember it: see its log"))
		return
	}
	token := func(role conn.Role) string {
		return Sign(r.settings.Key, Grant{Bridge: b.UID, Role: role, Expires: b.Expires.Unix(), Sandbox: b.Sandbox})
	}
	r.settings.Log.Info("a bridge was made", "bridge", b.UID, "mode", b.Mode, "expires", b.Expires)
	answer(w, http.StatusCreated, admin.Made{
		Bridge: b, ClientToken: token(conn.Client), MountToken: token(conn.Mount), RelayURL: r.url(q) + "/bridges/" + b.UID,
	})
}

// url is where the ends find this relay.
func (r *Relay) url(q *http.Request) string {
	switch {
	case r.settings.URL != "":
		return strings.TrimRight(r.settings.URL, "/")
	case q.TLS != nil:
		return "wss://" + q.Host
	}
	return "ws://" + q.Host
}

func (r *Relay) show(w http.ResponseWriter, q *http.Request) {
	b, ok := r.bridges.find(q.PathValue("bridge"))
	if !ok {
		answer(w, http.StatusNotFound, errNoBridge)
		return
	}
	s := admin.State{Bridge: b}
	r.mu.Lock()
	defer r.mu.Unlock()
	for e := range r.ends[b.UID] {
		if e.role == conn.Client {
			s.Clients++
		} else {
			s.Mounts++
		}
	}
	answer(w, http.StatusOK, s)
}

var errNoBridge = errors.New("there is no such bridge: it was revoked, or has expired")

func (r *Relay) revoke(w http.ResponseWriter, q *http.Request) {
	uid := q.PathValue("bridge")
	if _, ok := r.bridges.find(uid); !ok {
		answer(w, http.StatusNotFound, errNoBridge)
		return
	}
	if err := r.Revoke(uid); err != nil {
		r.settings.Log.Error("a bridge was not revoked", "bridge", uid, "error", err)
		answer(w, http.StatusInternalServerError, errors.New("the relay cannot remember that it was revoked: see its log"))
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// answer writes a document, or an error as one.
func answer(w http.ResponseWriter, status int, what any) {
	if err, ok := what.(error); ok {
		what = map[string]string{"error": err.Error()}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(what) // whoever asked has gone
}
