package objectstore

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/smithy-go"
)

const (
	// CredentialTTL is how long credentials are cached. It is short because they may be replaced
	// before they expire.
	CredentialTTL = time.Second
	// CredentialTimeout is the usual limit of a request to the endpoint. It is short because programs wait for it.
	CredentialTimeout = 2 * time.Second
	// firstCredentialTimeout limits the first request, without which the mount fails. The agent gives a daemon 15 s to
	// start.
	firstCredentialTimeout = 10 * time.Second
	// CredentialBackoff is how long valid cached credentials are used after a failed request, without
	// another one: the endpoint is down while the agent restarts.
	CredentialBackoff = 5 * time.Second
)

// credentialCache fetches credentials from the agent's endpoint. Unlike the SDK's cache, it keeps
// using valid credentials while the endpoint is down, and drops them when the endpoint refuses the
// Secret.
type credentialCache struct {
	endpoint *endpointcreds.Provider
	timeout  time.Duration

	mu          sync.Mutex // guards the fields below; held during a request, so that concurrent callers share its result
	cached      aws.Credentials
	err         error // why cached is empty
	nextRefresh time.Time
	hasAsked    bool
}

// EndpointCredentials returns the credentials that the agent serves at a URL, to callers with the token. timeout
// limits each request but the first, which may take longer.
func EndpointCredentials(endpoint, token string, timeout time.Duration) aws.CredentialsProvider {
	provider := endpointcreds.New(endpoint, func(o *endpointcreds.Options) {
		o.AuthorizationToken = token
		o.Retryer = aws.NopRetryer{}
		o.HTTPClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	})
	return &credentialCache{endpoint: provider, timeout: timeout}
}

// Retrieve implements [aws.CredentialsProvider].
func (c *credentialCache) Retrieve(context.Context) (aws.Credentials, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	valid := c.cached.HasKeys() && !c.cached.Expired()
	hasResult := valid || c.err != nil
	if hasResult && time.Now().Before(c.nextRefresh) {
		return c.cached, c.err
	}
	timeout := c.timeout
	if !c.hasAsked {
		timeout = max(timeout, firstCredentialTimeout)
	}
	c.hasAsked = true
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	creds, err := c.endpoint.Retrieve(ctx)
	c.nextRefresh = time.Now().Add(CredentialTTL)
	var response interface{ HTTPStatusCode() int }
	isTokenUnknown := errors.As(err, &response) && response.HTTPStatusCode() == http.StatusForbidden
	var refusal smithy.APIError
	isRefused := errors.As(err, &refusal) && refusal.ErrorFault() == smithy.FaultClient
	switch {
	case creds.HasKeys():
		c.cached = creds
		c.err = nil
	case valid && isTokenUnknown:
		// A new agent has not adopted this process yet, so the cached credentials stay.
	case isRefused:
		c.cached = aws.Credentials{}
		c.err = configErrorf(ErrCredentialRefused, "the credential endpoint refused the request: %s", refusal.ErrorMessage())
		c.nextRefresh = time.Time{} // do not cache the refusal: new credentials may appear at any time
	case valid:
		c.nextRefresh = time.Now().Add(CredentialBackoff)
	default:
		c.cached = aws.Credentials{}
		c.err = SafeError("the credential endpoint is not responding")
	}
	return c.cached, c.err
}
