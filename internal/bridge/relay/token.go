package relay

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

// Claims are the signed content of a token: it admits one role to one bridge until it expires.
type Claims struct {
	Bridge  string    `json:"bridge"`
	Role    conn.Role `json:"role"`
	Expires int64     `json:"expires"` // in Unix seconds
	// Sandbox is the sandbox that the bridge is bound to, if any. Nodes read it with
	// [conn.Sandbox].
	Sandbox string `json:"sandbox_uid,omitempty"`
}

var errInvalidToken = errors.New("the token is not valid")

// Sign returns a token that relays with the same key accept: the claims as JSON, a dot, and their
// HMAC-SHA256, both in base64url.
func Sign(key []byte, claims Claims) string {
	text, err := json.Marshal(claims)
	if err != nil {
		panic(err) // Claims always marshal
	}
	return encoding.EncodeToString(text) + "." + encoding.EncodeToString(mac(key, text))
}

func verify(key []byte, token string, now time.Time) (Claims, error) {
	first, second, _ := strings.Cut(token, ".")
	text, err1 := encoding.DecodeString(first)
	signature, err2 := encoding.DecodeString(second)
	var claims Claims
	if err1 != nil || err2 != nil || !hmac.Equal(signature, mac(key, text)) || json.Unmarshal(text, &claims) != nil {
		return Claims{}, errInvalidToken
	}
	if now.Unix() >= claims.Expires {
		return Claims{}, errors.New("the token has expired")
	}
	return claims, nil
}

var encoding = base64.RawURLEncoding.Strict()

func mac(key, text []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(text)
	return h.Sum(nil)
}
