package main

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
	// credentialTTL is how long credentials are cached. It is short because they may be replaced
	// before they expire.
	credentialTTL = time.Second
	// credentialTimeout limits a request to the endpoint. After a failed one, valid cached
	// credentials are used for credentialBackoff without another request: the endpoint is down
	// while the agent restarts.
	credentialTimeout = 2 * time.Second
	credentialBackoff = 5 * time.Second
)

// credentialCache fetches credentials from the agent's endpoint. Unlike the SDK's cache, it keeps
// using valid credentials while the endpoint is down, and drops them when the endpoint refuses the
// request.
type credentialCache struct {
	endpoint *endpointcreds.Provider

	mu          sync.Mutex // guards the fields below; held during a request, so that concurrent callers share its result
	cached      aws.Credentials
	err         error // why cached is empty
	nextRefresh time.Time
}

func newCredentialCache(endpoint, token string) *credentialCache {
	return &credentialCache{endpoint: endpointcreds.New(endpoint, func(o *endpointcreds.Options) {
		o.AuthorizationToken, o.Retryer, o.HTTPClient = token, aws.NopRetryer{}, &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	})}
}

// Retrieve implements [aws.CredentialsProvider].
func (b *credentialCache) Retrieve(context.Context) (aws.Credentials, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	valid := b.cached.HasKeys() && !b.cached.Expired()
	if time.Now().Before(b.nextRefresh) && (valid || b.err != nil) {
		return b.cached, b.err
	}
	ctx, cancel := context.WithTimeout(context.Background(), credentialTimeout)
	defer cancel()
	given, err := b.endpoint.Retrieve(ctx)
	b.nextRefresh = time.Now().Add(credentialTTL)
	var refused smithy.APIError
	switch {
	case given.HasKeys():
		b.cached, b.err = given, nil
	case errors.As(err, &refused) && refused.ErrorFault() == smithy.FaultClient:
		b.cached, b.nextRefresh = aws.Credentials{}, time.Time{} // do not cache the refusal: new credentials may appear at any time
		b.err = exitErrorf(exitCredentialRefused, "the credential endpoint refused the request: %s", refused.ErrorMessage())
	case valid:
		b.nextRefresh = time.Now().Add(credentialBackoff)
	default:
		b.cached, b.err = aws.Credentials{}, safeError("the credential endpoint is not responding")
	}
	return b.cached, b.err
}
