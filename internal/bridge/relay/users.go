package relay

import (
	"crypto/subtle"
	"errors"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/connlimit"
)

const (
	// defaultTokenTTL is the lifetime of a user token whose request sets none. maxTokenTTL is the
	// longest allowed.
	defaultTokenTTL = 90 * 24 * time.Hour
	maxTokenTTL     = 365 * 24 * time.Hour
)

// userName matches a DNS label: share puts the name into that of a Secret.
var userName = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

var (
	errUnauthorized = errors.New("a user token or the relay's admin token is required, and is missing or wrong")
	errTokenRevoked = errors.New("the token was revoked, or the relay has lost its state")
	errNoUser       = errors.New("no such user: they have no valid token and no bridge")
)

// caller is the authenticated sender of an API request: the admin, or the user of a token.
type caller struct {
	admin bool
	userClaims
}

// manages reports whether the caller may see and revoke a bridge.
func (c caller) manages(b admin.Bridge) bool { return c.admin || b.Owner == c.User }

// identify authenticates an API request.
func (r *Relay) identify(req *http.Request) (caller, error) {
	token, ok := strings.CutPrefix(req.Header.Get("Authorization"), "Bearer ")
	if r.settings.AdminToken == "" || !ok {
		return caller{}, errUnauthorized
	}
	if subtle.ConstantTimeCompare([]byte(token), []byte(r.settings.AdminToken)) == 1 {
		return caller{admin: true}, nil
	}
	var c caller
	if isSigned := decode(userKey(r.settings.Key), token, &c.userClaims); !isSigned {
		return caller{}, errUnauthorized
	}
	switch {
	case time.Now().Unix() >= c.Expires:
		return caller{}, errExpiredToken
	case !r.bridges.accepts(c):
		return caller{}, errTokenRevoked
	}
	return c, nil
}

// adminOnly refuses requests that have a user token.
func adminOnly(handle apiHandler) apiHandler {
	return func(w http.ResponseWriter, req *http.Request, c caller) {
		if !c.admin {
			writeJSON(w, http.StatusForbidden, errors.New("this requires the relay's admin token"))
			return
		}
		handle(w, req, c)
	}
}

func (r *Relay) handleIssueToken(w http.ResponseWriter, req *http.Request, _ caller) {
	name := req.PathValue("user")
	if !userName.MatchString(name) {
		writeJSON(w, http.StatusBadRequest, errors.New("a user's name has at most 63 lower-case letters, digits and inner dashes"))
		return
	}
	var request admin.TokenRequest
	err := readJSON(w, req, &request)
	ttl, ok := lifetime(request.TTLSeconds, defaultTokenTTL, maxTokenTTL)
	if err != nil || !ok {
		writeJSON(w, http.StatusBadRequest, errors.New("the request must be a JSON object, with expires_in between 1 second and 365 days"))
		return
	}
	expires := time.Now().Add(ttl).Truncate(time.Second).UTC()
	id, err := r.bridges.addUser(name, expires)
	if err != nil {
		r.writeStateFileError(w, "user", err)
		return
	}
	r.settings.Log.Info("issued user token", "user", name, "expires", expires)
	token := sign(userKey(r.settings.Key), userClaims{User: name, ID: id, Expires: expires.Unix()})
	writeJSON(w, http.StatusCreated, admin.UserToken{User: name, Token: token, Expires: expires})
}

func (r *Relay) handleRevokeTokens(w http.ResponseWriter, req *http.Request, _ caller) {
	name := req.PathValue("user")
	bridges, err := r.bridges.removeUser(name)
	switch {
	case errors.Is(err, errNoUser):
		writeJSON(w, http.StatusNotFound, err)
	case err != nil:
		r.writeStateFileError(w, "revocation", err)
	default:
		unprotect := connlimit.Protect(req)
		defer unprotect()
		r.settings.Log.Info("revoked user tokens", "user", name)
		r.disconnect(bridges...)
		w.WriteHeader(http.StatusNoContent)
	}
}
