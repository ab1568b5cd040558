package delivery

import (
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/node/source/overlay"
)

// credential converts a Secret's data into git credentials. The store checks that the keys required
// by the URL are present.
func credential(data secret.Data) *checkout.Credential {
	text := func(key string) string {
		v, _ := data.Value(key)
		return string(v)
	}
	key, _ := data.Value("ssh-privatekey")
	known, _ := data.Value("known_hosts")
	return &checkout.Credential{
		Token: text("token"), Username: text("username"), Password: text("password"), SSHKey: key, KnownHosts: known,
	}
}

// contentError wraps an error of fetching content.
type contentError struct{ err error }

func (e *contentError) Error() string { return e.err.Error() }

func (e *contentError) Unwrap() error { return e.err }

// explainContent is Explain for a contentError; it returns "" for other errors.
func explainContent(err error) (grant.Code, string) {
	failed, ok := errors.AsType[*contentError](err)
	if !ok {
		return "", ""
	}
	cause, ok := errors.AsType[*checkout.Error](failed.err)
	if !ok {
		return grant.CodeMountFailed, "there is no checkout: " + errorText(failed.err)
	}
	text := cause.Message
	switch {
	case cause.Class == checkout.DiskFull, cause.Class == checkout.TooLarge:
		// git's output would only add file names.
	case isSystemError(cause.Err):
		text += ": " + errorText(cause.Err)
	case !cause.Internal:
		text = cause.Error()
	}
	switch cause.Class {
	case checkout.DiskFull:
		return grant.CodeNoSpace, text
	case checkout.AuthRefused:
		return grant.CodeSecretRefused, text
	case checkout.AddressRefused, checkout.Invalid:
		return grant.CodeInvalidSource, text
	}
	return grant.CodeMountFailed, text
}

// Backoff returns the delay before retrying a mount that has failed count times in a row, most
// recently with err. It returns 0 if the caller's default backoff applies.
func Backoff(err error, count int) time.Duration {
	first, last := time.Duration(0), 30*time.Second
	if errors.Is(err, ErrNoSupervisor) { // replacing a supervisor takes a second or two
		return 300 * time.Millisecond
	}
	if errors.Is(err, errNoHolder) { // each attempt waits for one
		return time.Second
	}
	if cause, ok := errors.AsType[*ProcessError](err); ok {
		first = max(time.Second, cause.MinBackoff)
	}
	if failed, ok := errors.AsType[*contentError](err); ok {
		first, last = contentBackoff(failed.err)
	}
	if errors.Is(err, overlay.ErrDamaged) { // each attempt reads the whole snapshot
		first, last = time.Minute, time.Hour
	}
	return min(first<<min(max(count-1, 0), 10), last)
}

// contentBackoff returns the initial and maximum backoff for a failed fetch. Each retry starts a
// process and contacts a third party's server, and an oversized repository is downloaded again
// before it fails.
func contentBackoff(err error) (first, last time.Duration) {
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
