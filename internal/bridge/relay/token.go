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

// Grant is what a token allows: to be one end of one bridge for some time.
type Grant struct {
	Bridge  string    `json:"bridge"`
	Role    conn.Role `json:"role"`
	Expires int64     `json:"expires"` // in seconds since 1970
	// Sandbox is the one that the bridge is bound to. Nodes read it with [conn.Sandbox].
	Sandbox string `json:"sandbox_uid,omitempty"`
}

var errToken = errors.New("the token is not valid")

// Sign makes a token that relays with the same key accept.
func Sign(key []byte, g Grant) string {
	text, err := json.Marshal(g)
	if err != nil {
		panic(err) // there is nothing in a Grant that JSON has not
	}
	return encoding.EncodeToString(text) + "." + encoding.EncodeToString(sum(key, text))
}

func check(key []byte, token string, now time.Time) (Grant, error) {
	first, second, _ := strings.Cut(token, ".")
	text, err1 := encoding.DecodeString(first)
	signature, err2 := encoding.DecodeString(second)
	var g Grant
	if err1 != nil || err2 != nil || !hmac.Equal(signature, sum(key, text)) || json.Unmarshal(text, &g) != nil {
		return Grant{}, errToken
	}
	if now.Unix() >= g.Expires {
		return Grant{}, errors.New("the token has expired")
	}
	return g, nil
}

var encoding = base64.RawURLEncoding.Strict()

func sum(key, text []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write(text)
	return h.Sum(nil)
}
