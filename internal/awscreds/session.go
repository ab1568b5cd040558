// Package awscreds parses the Secret of a bucket grant and encodes its credentials for the AWS
// SDKs' container credentials provider.
package awscreds

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"
	"unicode"

	"github.com/datalayer/node-mounts/internal/secret"
)

// Keys of the Secret. The first two are required.
const (
	KeyAccessKeyID     = "access-key-id"
	KeySecretAccessKey = "secret-access-key"
	KeySessionToken    = "session-token"
	KeyExpiration      = "expiration"
	KeyRegion          = "region"
	KeyEndpointURL     = "endpoint-url"
)

// maxValue is the maximum size of one value in bytes. A session token with few policies is about 2
// KiB, and some issuers' tokens are several times larger.
const maxValue = 32 << 10

const redacted = "[redacted]"

// Session holds the AWS credentials and settings from a Secret. It is redacted when printed, logged
// or marshaled.
type Session struct {
	// Expiration is the zero time for keys that do not expire.
	Expiration time.Time
	// Region and EndpointURL are "" if the Secret omits them. Parse does not validate the URL.
	Region, EndpointURL string

	keys secret.Data
}

// Format implements fmt.Formatter and redacts the session for every verb.
func (Session) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// String returns "[redacted]".
func (Session) String() string { return redacted }

// GoString redacts the session for %#v.
func (Session) GoString() string { return redacted }

// LogValue redacts the session for slog.
func (Session) LogValue() slog.Value { return slog.StringValue(redacted) }

// MarshalText redacts the session for JSON, YAML and similar encoders.
func (Session) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// Expiry implements [credentials.Credential].
func (s Session) Expiry() time.Time { return s.Expiration }

// requiredKeys returns the keys that the Secret must have.
func requiredKeys() []string { return []string{KeyAccessKeyID, KeySecretAccessKey} }

// Parse parses the data of the Secret called name. It trims white space around values, because a
// value created from a file often ends in a newline. It accepts an expired session. The error is a
// *secret.RefusedError that names the invalid key and never includes its value.
func Parse(data secret.Data, name string) (Session, error) {
	values := map[string]string{}
	for _, key := range append(requiredKeys(), KeySessionToken, KeyExpiration, KeyRegion, KeyEndpointURL) {
		b, _ := data.Value(key)
		value := strings.TrimSpace(string(b))
		if problem := valueProblem(value); problem != "" {
			return Session{}, refuse("the %q of the Secret %q %s", key, name, problem)
		}
		values[key] = value
	}
	for _, key := range requiredKeys() {
		if values[key] == "" {
			return Session{}, refuse("the Secret %q has no %q: add that key", name, key)
		}
	}
	s := Session{Region: values[KeyRegion], EndpointURL: values[KeyEndpointURL]}
	if at := values[KeyExpiration]; at != "" {
		var err error
		if s.Expiration, err = time.Parse(time.RFC3339, at); err != nil || s.Expiration.IsZero() {
			return Session{}, refuse(`the %q of the Secret %q is not an RFC 3339 time: write it as 2026-01-31T09:30:00Z`, KeyExpiration, name)
		}
	}
	if !isRegion(s.Region) {
		return Session{}, refuse("the %q of the Secret %q is not a valid region name: use letters, digits, '.', '_' and '-'", KeyRegion, name)
	}
	keys := map[string][]byte{}
	for _, key := range append(requiredKeys(), KeySessionToken) {
		keys[key] = []byte(values[key])
	}
	s.keys = secret.NewData(keys)
	return s, nil
}

func refuse(format string, args ...any) error {
	return &secret.RefusedError{Reason: fmt.Sprintf(format, args...)}
}

// valueProblem describes why value is invalid, or returns "". Values are placed in HTTP headers,
// command lines and JSON, where a control character would allow injection.
func valueProblem(value string) string {
	switch {
	case len(value) > maxValue:
		return fmt.Sprintf("is longer than %d bytes, which no valid value is", maxValue)
	case strings.ContainsFunc(value, func(r rune) bool { return unicode.IsControl(r) || unicode.IsSpace(r) || r == unicode.ReplacementChar }):
		return "contains white space, a control character or invalid UTF-8: store only the value"
	}
	return ""
}

func isRegion(name string) bool {
	if len(name) > 64 || strings.HasPrefix(name, "-") {
		return false
	}
	return !strings.ContainsFunc(name, func(r rune) bool {
		return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._-", r)
	})
}

// Response implements [credentials.Credential]. It returns the JSON document that the SDKs expect,
// with an expiration no later than until.
func (s Session) Response(until time.Time) ([]byte, error) {
	if !s.Expiration.IsZero() && s.Expiration.Before(until) {
		until = s.Expiration
	}
	value := func(key string) string {
		b, _ := s.keys.Value(key)
		return string(b)
	}
	return json.Marshal(struct {
		AccessKeyID     string `json:"AccessKeyId"`
		SecretAccessKey string
		Token           string `json:",omitempty"`
		Expiration      string
	}{value(KeyAccessKeyID), value(KeySecretAccessKey), value(KeySessionToken), until.UTC().Format(time.RFC3339)})
}
