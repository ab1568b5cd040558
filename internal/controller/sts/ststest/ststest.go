// Package ststest provides a fake STS server. It validates requests as strictly as AWS does, but
// can issue sessions that expire within seconds.
package ststest

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

const (
	controllerRole = "arn:aws:iam::111122223333:role/node-mounts-controller"
	token          = "token-of-the-service-account"
)

// controller holds the credentials that the controller gets for its service account.
var controller = aws.Credentials{AccessKeyID: "ASIACONTROLLER", SecretAccessKey: "secret-of-the-controller", SessionToken: "session-of-the-controller"}

// Credentials is a session in the XML format of STS.
type Credentials struct {
	AccessKeyID     string `xml:"AccessKeyId"`
	SecretAccessKey string
	SessionToken    string
	Expiration      string // RFC 3339
}

// Server is a fake STS server.
type Server struct {
	URL string

	t     testing.TB
	issue func(policy string) Credentials

	mu       sync.Mutex
	requests []url.Values
	deny     bool
}

// Start runs a server until the test finishes. issue creates each session. Start sets the
// environment variables that a Pod on EKS has, so that the AWS SDK finds the server and a web
// identity token.
func Start(t testing.TB, issue func(policy string) Credentials) *Server {
	t.Helper()
	s := &Server{t: t, issue: issue}
	server := httptest.NewServer(http.HandlerFunc(s.serve))
	t.Cleanup(server.Close)
	s.URL = server.URL
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"AWS_ROLE_ARN": controllerRole, "AWS_WEB_IDENTITY_TOKEN_FILE": file, "AWS_REGION": "eu-west-1", "AWS_ENDPOINT_URL_STS": s.URL, "AWS_ACCESS_KEY_ID": "",
	} {
		t.Setenv(name, value)
	}
	return s
}

// SetDeny sets whether the server responds to AssumeRole with AccessDenied.
func (s *Server) SetDeny(deny bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deny = deny
}

// Requests returns all AssumeRole requests so far.
func (s *Server) Requests() []url.Values {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]url.Values(nil), s.requests...)
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	form, unreadable := url.ParseQuery(string(body))
	isReadable := err == nil && unreadable == nil
	if !isReadable || r.Method != http.MethodPost || form.Get("Version") != "2011-06-15" {
		s.t.Errorf("invalid STS request %s %q: %v, %v", r.Method, body, err, unreadable)
	}
	if form.Get("Action") == "AssumeRoleWithWebIdentity" {
		if form.Get("WebIdentityToken") != token || form.Get("RoleArn") != controllerRole {
			s.t.Errorf("wrong web identity: %q", form)
		}
		respond(w, "AssumeRoleWithWebIdentity", Credentials{
			controller.AccessKeyID, controller.SecretAccessKey, controller.SessionToken, time.Now().Add(time.Hour).UTC().Format(time.RFC3339),
		})
		return
	}
	if problem := validate(r, body, form); problem != "" {
		s.t.Errorf("STS would refuse a request: %s: %q", problem, form)
	}
	s.mu.Lock()
	s.requests = append(s.requests, form)
	deny := s.deny
	s.mu.Unlock()
	if deny {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, `<ErrorResponse><Error><Type>Sender</Type><Code>AccessDenied</Code><Message>%s may not assume %s</Message></Error></ErrorResponse>`, controllerRole, form.Get("RoleArn"))
		return
	}
	respond(w, "AssumeRole", s.issue(form.Get("Policy")))
}

func respond(w http.ResponseWriter, action string, c Credentials) {
	text, _ := xml.Marshal(c) // cannot fail for strings
	fmt.Fprintf(w, `<%[1]sResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><%[1]sResult>%[2]s</%[1]sResult></%[1]sResponse>`, action, text)
}

// Constraints from the API reference of AssumeRole.
var (
	isName   = regexp.MustCompile(`^[\w+=,.@-]{2,64}$`)
	isRole   = regexp.MustCompile(`^arn:aws(-cn)?:iam::\d{12}:role/`)
	isPolicy = regexp.MustCompile(`^[\t\n\r\x{20}-\x{FF}]+$`)
)

// validate returns why AWS would reject a request, or "" if it would accept it.
func validate(r *http.Request, body []byte, form url.Values) string {
	switch {
	case form.Get("Action") != "AssumeRole":
		return "the action is not AssumeRole"
	case !isRole.MatchString(form.Get("RoleArn")):
		return "the role ARN is invalid"
	case !isName.MatchString(form.Get("RoleSessionName")):
		return "the session name is invalid"
	case form.Get("DurationSeconds") != "3600":
		return "the duration is not one hour, the limit with role chaining"
	case len(form.Get("Policy")) > 2048 || !isPolicy.MatchString(form.Get("Policy")) || !json.Valid([]byte(form.Get("Policy"))):
		return "the policy is too long, has invalid characters or is not JSON"
	case !isSigned(r, body):
		return "the signature is wrong"
	}
	return ""
}

var authorization = regexp.MustCompile(`^AWS4-HMAC-SHA256 Credential=[^/]+/\d{8}/([a-z0-9-]+)/sts/aws4_request, SignedHeaders=([a-z0-9;-]+), Signature=`)

// isSigned verifies the SigV4 signature by signing the request again.
func isSigned(r *http.Request, body []byte) bool {
	parts := authorization.FindStringSubmatch(r.Header.Get("Authorization"))
	at, err := time.Parse("20060102T150405Z", r.Header.Get("X-Amz-Date"))
	if parts == nil || err != nil || time.Since(at).Abs() > time.Minute {
		return false
	}
	resigned, err := http.NewRequest(r.Method, "http://"+r.Host+r.URL.RequestURI(), bytes.NewReader(body))
	if err != nil {
		return false
	}
	for name := range strings.SplitSeq(parts[2], ";") {
		if values := r.Header.Values(name); len(values) > 0 {
			resigned.Header[http.CanonicalHeaderKey(name)] = values
		}
	}
	sum := sha256.Sum256(body)
	err = v4.NewSigner().SignHTTP(r.Context(), controller, resigned, hex.EncodeToString(sum[:]), "sts", parts[1], at)
	return err == nil && resigned.Header.Get("Authorization") == r.Header.Get("Authorization")
}
