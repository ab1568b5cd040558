package delivery

import (
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
)

// credential converts a Secret's data into git credentials. The store checks that the keys required
// by the URL are present.
func credential(data secret.Data) *checkout.Credential {
	return &checkout.Credential{
		Token: data.Text("token"), Username: data.Text("username"), Password: data.Text("password"),
		SSHKey: []byte(data.Text("ssh-privatekey")), KnownHosts: []byte(data.Text("known_hosts")),
	}
}

// fetchError explains why there is no checkout.
func fetchError(err error) *Error {
	e := &Error{Code: grant.CodeMountFailed, Reason: "there is no checkout: " + errorText(err), Err: err}
	e.MinBackoff, e.MaxBackoff = fetchBackoff(err)
	cause, ok := errors.AsType[*checkout.Error](err)
	if !ok {
		return e
	}
	e.Reason = cause.Message
	switch {
	case cause.Class == checkout.DiskFull, cause.Class == checkout.TooLarge:
		// git's output would only add file names.
	case isSystemError(cause.Err):
		e.Reason += ": " + errorText(cause.Err)
	case !cause.Internal:
		e.Reason = cause.Error()
	}
	switch cause.Class {
	case checkout.DiskFull:
		e.Code = grant.CodeNoSpace
	case checkout.AuthRefused:
		e.Code = grant.CodeSecretRefused
	case checkout.AddressRefused, checkout.Invalid:
		e.Code = grant.CodeInvalidSource
	}
	return e
}

// fetchBackoff returns the initial and maximum backoff for a failed fetch. Each retry starts a
// process and contacts a third party's server, and an oversized repository is downloaded again
// before it fails.
func fetchBackoff(err error) (first, last time.Duration) {
	switch checkout.ClassOf(err) {
	case checkout.AuthRefused:
		// The agent detects a changed Secret separately. A server that counts failed logins would
		// block the node's address, which all tenants share.
		return secret.PollInterval, 10 * time.Minute
	case checkout.TooLarge, checkout.Timeout:
		return time.Minute, 10 * time.Minute
	case checkout.Invalid:
		// The commit and the URL never change. A different git version or limit arrives only with a
		// new agent, which starts without backoff.
		return time.Hour, 24 * time.Hour
	}
	return 2 * time.Second, 2 * time.Minute
}
