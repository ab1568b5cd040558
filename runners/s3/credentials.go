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
	// credentialTTL is for how long credentials are used without being asked for again: they may be
	// replaced before they end.
	credentialTTL = time.Second
	// credentialTimeout is how long an answer is waited for. rest is for how long nobody waits again
	// where the credentials at hand are still good: the endpoint may be silent while the process
	// behind it is replaced.
	credentialTimeout = 2 * time.Second
	credentialBackoff = 5 * time.Second
)

// A credentialCache asks the endpoint for credentials. It uses what it has while the endpoint is silent,
// and drops what the endpoint refuses. The SDK's cache does none of it.
type credentialCache struct {
	endpoint *endpointcreds.Provider

	mu          sync.Mutex // held while the endpoint is asked: nobody has an answer sooner
	cached      aws.Credentials
	err         error     // why there are none
	nextRefresh time.Time // when to ask again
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
		b.cached, b.nextRefresh = aws.Credentials{}, time.Time{} // there may be one at once
		b.err = exitErrorf(exitCredentialRefused, "there is no credential, says its endpoint: %s", refused.ErrorMessage())
	case valid:
		b.nextRefresh = time.Now().Add(credentialBackoff)
	default:
		b.cached, b.err = aws.Credentials{}, safeError("the credential endpoint does not answer")
	}
	return b.cached, b.err
}
