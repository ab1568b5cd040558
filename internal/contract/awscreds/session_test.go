package awscreds_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/test/savedtext"
)

func data(values map[string]string) secret.Data {
	out := map[string][]byte{}
	for k, v := range values {
		out[k] = []byte(v)
	}
	return secret.NewData(out)
}

const canary = "canary-5be20c"

// keys are the values of a session that ends at a time.
func keys(id string, ends time.Time) map[string]string {
	return map[string]string{
		"access-key-id": id, "secret-access-key": canary + id, "session-token": "token-of-" + id, "expiration": ends.Format(time.RFC3339),
	}
}

func with(key, value string) map[string]string {
	v := keys("ADA", time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))
	v[key] = value
	return v
}

func TestParseAcceptsSecretsAsKubectlAndIssuersWriteThem(t *testing.T) {
	at := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	for _, text := range []string{
		"2026-03-01T12:00:00Z", "2026-03-01T12:00:00Z\n", "2026-03-01T13:00:00+01:00", "2026-03-01T12:00:00+00:00", "2026-03-01T12:00:00.000Z",
	} {
		s, err := awscreds.Parse(data(with("expiration", text)), "s")
		if err != nil || !s.Expiration.Equal(at) {
			t.Errorf("%q: %v %v", text, s.Expiration, err)
		}
	}
	s, err := awscreds.Parse(data(map[string]string{
		"access-key-id": "A\n", "secret-access-key": "s/+=\n", "region": string(savedtext.PowerShell(" eu-central-1")), "endpoint-url": "https://s3.example.org\n", "expiration": "", "other": "\x00",
	}), "s")
	if err != nil || !s.Expiration.IsZero() || s.Region != "eu-central-1" || s.EndpointURL != "https://s3.example.org" {
		t.Errorf("%q %q %v %v", s.Region, s.EndpointURL, s.Expiration, err)
	}
}

func TestAnInvalidSecretIsRejectedWithoutRevealingItsValues(t *testing.T) {
	for what, c := range map[string]struct{ key, value, reason string }{
		"no id":                {"access-key-id", "", "add that key"},
		"an id of spaces":      {"access-key-id", " \n", "add that key"},
		"no key":               {"secret-access-key", "", "add that key"},
		"two lines":            {"secret-access-key", canary + "\nx", "white space"},
		"a header":             {"access-key-id", canary + "\r\nX: y", "white space"},
		"a NUL":                {"session-token", canary + "\x00", "control character"},
		"no text":              {"session-token", canary + "\xff", "invalid UTF-8"},
		"a book":               {"session-token", canary + strings.Repeat("x", 32<<10), "longer"},
		"a day":                {"expiration", "2026-03-01", "RFC 3339"},
		"a number":             {"expiration", "1772366400", "RFC 3339"},
		"something else":       {"expiration", canary, "RFC 3339"},
		"no time":              {"expiration", "0001-01-01T00:00:00Z", "RFC 3339"},
		"not a boolean":        {"requester-pays", canary, `neither "true" nor "false"`},
		"anonymous, with keys": {"anonymous", "true", "remove one of them"},
		"not a KMS key":        {"sse-kms-key-id", canary + ";x", "KMS key"},
		"a flag":               {"region", "-" + canary, "valid region name"},
		"a path":               {"region", canary + "/x", "valid region name"},
		"letters of others":    {"region", canary + "é", "valid region name"},
	} {
		_, err := awscreds.Parse(data(with(c.key, c.value)), "the-secret")
		refused, ok := errors.AsType[*secret.RefusedError](err)
		if !ok || !strings.Contains(refused.Reason, c.reason) || !strings.Contains(refused.Reason, c.key) || !strings.Contains(refused.Reason, "the-secret") {
			t.Errorf("%s: %v", what, err)
		}
		if strings.Contains(fmt.Sprintf("%+v", err), canary) {
			t.Errorf("%s: shown: %v", what, err)
		}
	}
}

func TestASessionIsRedactedInEveryFormat(t *testing.T) {
	values := with("region", canary)
	values["endpoint-url"] = "https://" + canary + ".example.org"
	s, err := awscreds.Parse(data(values), "s")
	if err != nil {
		t.Fatal(err)
	}
	holder := struct{ S awscreds.Session }{s}
	asJSON, err := json.Marshal(holder)
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("x", "session", s, "pointer", &s, "holder", holder)
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "session", s, "pointer", &s, "holder", holder)
	texts := []string{string(asJSON), log.String()}
	for _, verb := range strings.Fields("%v %+v %#v %s %q %x %X %d") {
		texts = append(texts, fmt.Sprintf(verb, s), fmt.Sprintf(verb, &s), fmt.Sprintf(verb, holder))
	}
	for _, text := range texts {
		if strings.Contains(text, canary) || strings.Contains(text, fmt.Sprintf("%x", canary)) || !strings.Contains(text, "redacted") {
			t.Errorf("printed: %s", text)
		}
	}
}

func TestAnAnonymousSecretHasNothingThatNeedsASignature(t *testing.T) {
	s, err := awscreds.Parse(data(map[string]string{"anonymous": "true\n", "region": "eu-west-1", "requester-pays": "false"}), "s")
	if err != nil || !s.Anonymous || s.RequesterPays || s.Region != "eu-west-1" {
		t.Errorf("anonymous %v, requester pays %v, region %q: %v", s.Anonymous, s.RequesterPays, s.Region, err)
	}
	for _, key := range []string{"secret-access-key", "session-token", "sse-kms-key-id", "requester-pays"} {
		if _, err := awscreds.Parse(data(map[string]string{"anonymous": "true", key: "true"}), "s"); err == nil || !strings.Contains(err.Error(), key) {
			t.Errorf("with %s: %v", key, err)
		}
	}
	if _, err := awscreds.Parse(data(map[string]string{"anonymous": "false"}), "s"); err == nil {
		t.Error("a Secret that is not anonymous needs no keys")
	}
}
