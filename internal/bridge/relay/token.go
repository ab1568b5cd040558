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

// userClaims are the signed content of a user token, which authorizes API requests for the bridges
// of one owner.
type userClaims struct {
	User    string `json:"user"`
	ID      string `json:"id"`      // see user.ID
	Expires int64  `json:"expires"` // in Unix seconds
}

// userKey derives the key that signs user tokens. With separate keys, neither kind of token
// verifies as the other.
func userKey(key []byte) []byte { return mac(key, []byte("user tokens")) }

var (
	errInvalidToken = errors.New("the token is not valid")
	errExpiredToken = errors.New("the token has expired")
)

// Sign returns a token that relays with the same key accept: the claims as JSON, a dot, and their
// HMAC-SHA256, both in base64url.
func Sign(key []byte, claims Claims) string { return sign(key, claims) }

func sign(key []byte, claims any) string {
	text, err := json.Marshal(claims)
	if err != nil {
		panic(err) // claims always marshal
	}
	return encoding.EncodeToString(text) + "." + encoding.EncodeToString(mac(key, text))
}

// decode reports whether key signed the token, and if so stores its content in claims.
func decode(key []byte, token string, claims any) bool {
	encodedText, encodedSignature, _ := strings.Cut(token, ".")
	text, err := encoding.DecodeString(encodedText)
	if err != nil {
		return false
	}
	signature, err := encoding.DecodeString(encodedSignature)
	if err != nil || !hmac.Equal(signature, mac(key, text)) {
		return false
	}
	err = json.Unmarshal(text, claims)
	return err == nil
}

func verify(key []byte, token string, now time.Time) (Claims, error) {
	var claims Claims
	if !decode(key, token, &claims) {
		return Claims{}, errInvalidToken
	}
	if now.Unix() >= claims.Expires {
		return Claims{}, errExpiredToken
	}
	return claims, nil
}

var encoding = base64.RawURLEncoding.Strict()

func mac(key, text []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(text)
	return h.Sum(nil)
}
