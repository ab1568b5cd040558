// Package awscreds parses the Secret of a bucket grant and encodes its credentials for the AWS
// SDKs' container credentials provider.
package awscreds

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"

	"github.com/datalayer/node-mounts/internal/contract/secret"
)

// Keys of the Secret. The first two are required, unless KeyAnonymous is "true".
const (
	KeyAccessKeyID     = "access-key-id"
	KeySecretAccessKey = "secret-access-key"
	KeySessionToken    = "session-token"
	KeyExpiration      = "expiration"
	KeyRegion          = "region"
	KeyEndpointURL     = "endpoint-url"
	KeyAnonymous       = "anonymous"
	KeySSEKMSKeyID     = "sse-kms-key-id"
	KeyRequesterPays   = "requester-pays"
)

// maxValue is the maximum size of one value in bytes. A session token with few policies is about 2
// KiB, and some issuers' tokens are several times larger.
const maxValue = 32 << 10

// Maximum lengths in bytes. That of a key ID is from the KMS API.
const (
	maxRegion   = 64
	maxKMSKeyID = 2048
)

const redacted = "[redacted]"

// Session holds the AWS credentials and settings from a Secret. It is redacted when printed, logged
// or marshaled.
type Session struct {
	// Expiration is the zero time for keys that do not expire.
	Expiration time.Time
	// Region and EndpointURL are "" if the Secret omits them. Parse does not validate the URL.
	Region, EndpointURL string
	// Anonymous selects unsigned requests. The session then has no credentials.
	Anonymous bool
	// SSEKMSKeyID is the KMS key that encrypts new objects, or "" for the bucket's default encryption.
	SSEKMSKeyID string
	// RequesterPays accepts the charges of a Requester Pays bucket.
	RequesterPays bool

	keys secret.Data
}

// Format implements fmt.Formatter and redacts the session for every verb.
func (Session) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// MarshalText redacts the session for slog, JSON, YAML and similar encoders.
func (Session) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// Expiry implements [credentials.Credential].
func (s Session) Expiry() time.Time { return s.Expiration }

// requiredKeys returns the keys that the Secret must have.
func requiredKeys() []string { return []string{KeyAccessKeyID, KeySecretAccessKey} }

// Parse parses the data of the Secret called name. It accepts an expired session. The error is a
// *secret.RefusedError that names the invalid key and never includes its value.
func Parse(data secret.Data, name string) (Session, error) {
	values := map[string]string{}
	for _, key := range append(requiredKeys(), KeySessionToken, KeyExpiration, KeyRegion, KeyEndpointURL, KeyAnonymous, KeySSEKMSKeyID, KeyRequesterPays) {
		value := data.Text(key)
		if problem := valueProblem(value); problem != "" {
			return Session{}, refuse("the %q of the Secret %q %s", key, name, problem)
		}
		values[key] = value
	}
	if err := checkKeys(values, name); err != nil {
		return Session{}, err
	}
	s := Session{
		Region: values[KeyRegion], EndpointURL: values[KeyEndpointURL], SSEKMSKeyID: values[KeySSEKMSKeyID],
		Anonymous: values[KeyAnonymous] == "true", RequesterPays: values[KeyRequesterPays] == "true",
	}
	if at := values[KeyExpiration]; at != "" {
		var err error
		s.Expiration, err = time.Parse(time.RFC3339, at)
		if err != nil || s.Expiration.IsZero() {
			return Session{}, refuse(`the %q of the Secret %q is not an RFC 3339 time: write it as 2026-01-31T09:30:00Z`, KeyExpiration, name)
		}
	}
	if !isName(s.Region, maxRegion, "._-") {
		return Session{}, refuse("the %q of the Secret %q is not a valid region name: use letters, digits, '.', '_' and '-'", KeyRegion, name)
	}
	if !isName(s.SSEKMSKeyID, maxKMSKeyID, ":/._-") {
		return Session{}, refuse("the %q of the Secret %q is not the ID, alias or ARN of a KMS key: use letters, digits, ':', '/', '.', '_' and '-'", KeySSEKMSKeyID, name)
	}
	keys := map[string][]byte{}
	for _, key := range append(requiredKeys(), KeySessionToken) {
		keys[key] = []byte(values[key])
	}
	s.keys = secret.NewData(keys)
	return s, nil
}

// checkKeys checks the boolean values, and that the keys that are set belong together.
func checkKeys(values map[string]string, name string) error {
	for _, key := range []string{KeyAnonymous, KeyRequesterPays} {
		if v := values[key]; v != "" && v != "true" && v != "false" {
			return refuse(`the %q of the Secret %q is neither "true" nor "false"`, key, name)
		}
	}
	if values[KeyAnonymous] != "true" {
		for _, key := range requiredKeys() {
			if values[key] == "" {
				return refuse("the Secret %q has no %q: add that key", name, key)
			}
		}
		return nil
	}
	// S3 rejects unsigned requests that use KMS or Requester Pays.
	for _, key := range append(requiredKeys(), KeySessionToken, KeyExpiration, KeySSEKMSKeyID, KeyRequesterPays) {
		if v := values[key]; v != "" && v != "false" {
			return refuse("the Secret %q has both %q and %q, which is for signed requests: remove one of them", name, KeyAnonymous, key)
		}
	}
	return nil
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

// isName reports whether name has at most limit ASCII letters, digits and others, and no leading dash.
func isName(name string, limit int, others string) bool {
	if len(name) > limit || strings.HasPrefix(name, "-") {
		return false
	}
	for _, r := range name {
		isAllowed := unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune(others, r)
		if r > unicode.MaxASCII || !isAllowed {
			return false
		}
	}
	return true
}

// Response implements [credentials.Credential]. It returns the JSON document that the SDKs expect,
// with an expiration no later than until.
func (s Session) Response(until time.Time) ([]byte, error) {
	if !s.Expiration.IsZero() && s.Expiration.Before(until) {
		until = s.Expiration
	}
	value := s.keys.Text
	return json.Marshal(struct {
		AccessKeyID     string `json:"AccessKeyId"`
		SecretAccessKey string
		Token           string `json:",omitempty"`
		Expiration      string
	}{value(KeyAccessKeyID), value(KeySecretAccessKey), value(KeySessionToken), until.UTC().Format(time.RFC3339)})
}
