package delivery

import (
	"errors"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/secret"
)

// credential is what a Secret holds for git. Which of it a server needs, and what is
// missing, only the address tells: the store says so.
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

// contentError is why there is no content.
type contentError struct{ err error }

func (e *contentError) Error() string { return e.err.Error() }

func (e *contentError) Unwrap() error { return e.err }

// explainContent is Explain for content that could not be made, "" for other errors.
func explainContent(err error) (grant.Code, string) {
	failed, ok := errors.AsType[*contentError](err)
	if !ok {
		return "", ""
	}
	why, ok := errors.AsType[*checkout.Error](failed.err)
	if !ok {
		return grant.CodeMountFailed, "there is no checkout: " + errorText(failed.err)
	}
	text := why.Message
	switch {
	case why.Class == checkout.DiskFull, why.Class == checkout.TooLarge:
		// git's own words name files, and add nothing.
	case isSystemError(why.Err):
		text += ": " + errorText(why.Err)
	case !why.Internal:
		text = why.Error()
	}
	switch why.Class {
	case checkout.AuthRefused:
		return grant.CodeSecretRefused, text
	case checkout.AddressRefused, checkout.Invalid:
		return grant.CodeInvalidSource, text
	}
	return grant.CodeMountFailed, text
}

// Backoff is how long to wait after the count-th failure of a grant before it is tried
// again, 0 for as long as usual.
func Backoff(err error, count int) time.Duration {
	first, last := time.Duration(0), 30*time.Second
	if errors.Is(err, ErrNoSupervisor) { // one that is replaced is away for a second or two
		return 300 * time.Millisecond
	}
	if why, ok := errors.AsType[*ProcessError](err); ok {
		first = max(time.Second, why.MinBackoff)
	}
	if failed, ok := errors.AsType[*contentError](err); ok {
		first, last = contentBackoff(failed.err)
	}
	return min(first<<min(max(count-1, 0), 10), last)
}

// contentBackoff are the first and the last pause between tries to fetch something. Each is a
// process and a conversation with somebody's server; what is too large is downloaded again
// to find that out.
func contentBackoff(err error) (first, last time.Duration) {
	switch checkout.ClassOf(err) {
	case checkout.AuthRefused:
		// Another Secret is noticed by itself, and a server that counts wrong credentials
		// locks out the address of the node, which is every tenant's.
		return secret.PollInterval, 10 * time.Minute
	case checkout.TooLarge, checkout.Timeout:
		return time.Minute, 10 * time.Minute
	case checkout.Invalid:
		// A commit does not change, and neither does an address. Another git, or another
		// limit, comes with another agent, which has no failures yet.
		return time.Hour, 24 * time.Hour
	}
	return 2 * time.Second, 2 * time.Minute
}
