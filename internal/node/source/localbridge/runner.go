// Package localbridge says how the agent runs the filesystems of bridges.
package localbridge

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
)

// Runner runs node-mounts-bridge, once for each mount. The process asks for its token each time
// it connects: a renewed one takes effect in a mount that stands.
type Runner struct {
	Program     string
	RelayHost   string // HOST or HOST:PORT: no Secret leads elsewhere
	Insecure    bool   // the relay may be asked without TLS
	CA          []byte // PEM: certificates that the relay is trusted by beside the system's
	Owner       beneath.Owner
	Memory      int64                 // bytes, 0 for no limit
	Credentials *credentials.Endpoint // nil: the process is given its token once, when it starts
	Owners      Owners                // nil: a Pod is known by its uid and name alone
}

var _ delivery.Runner = (*Runner)(nil)

const (
	// connectTimeout is how long the process waits for the computer that has the folder. The agent waits a
	// little longer for the process.
	connectTimeout = 10 * time.Second
	// retryBackoff is how long a folder is left alone that is not shared any more.
	retryBackoff = 30 * time.Second
)

// Prepare implements delivery.Runner.
func (r *Runner) Prepare(ctx context.Context, m plan.Mount, c delivery.Credential, at delivery.RunEnvironment, report func(error)) (*delivery.ProcessSpec, error) {
	if c.Ref.Name == "" {
		return nil, &delivery.ProcessError{
			Code:   grant.CodeSecretRefused,
			Reason: fmt.Sprintf("a folder of somebody's computer needs a Secret with %s and %s: name one in the grant", admin.KeyMountToken, admin.KeyRelayURL),
		}
	}
	if _, err := parse(c.Data, c.Ref.Name); err != nil {
		return nil, err
	}
	relay, err := r.relayURLFromSecret(c, m.Source())
	if err != nil {
		return nil, err
	}
	if err := r.CheckSandbox(ctx, c.Data, c.Ref); err != nil {
		return nil, err
	}
	mode := grant.ReadWrite
	if m.ReadOnly() {
		mode = grant.ReadOnly
	}
	run := &delivery.ProcessSpec{
		Name: "bridge", Executable: r.Program, MemoryLimit: r.Memory,
		Args: []string{
			filepath.Base(r.Program), "--fuse-fd=3", "--relay-url=" + relay, "--bridge-uid=" + m.Source(), "--mode=" + string(mode),
			"--uid=" + strconv.Itoa(r.Owner.UID), "--gid=" + strconv.Itoa(r.Owner.GID), "--wait=" + connectTimeout.String(),
		},
		Cleanup: func() {},
	}
	if r.Memory > 0 {
		run.Env = []string{"GOMEMLIMIT=" + strconv.FormatInt(r.Memory/4*3, 10)} // beyond Memory the process is ended
	}
	if r.Credentials != nil {
		tokens, err := r.Credentials.URL(ctx, at.Instance)
		if err != nil {
			return nil, err
		}
		run.Args = append(run.Args, "--token-url="+tokens)
	}
	if len(r.CA) > 0 {
		f, err := delivery.SealedFile("relay-ca", r.CA)
		if err != nil {
			return nil, fmt.Errorf("pass on the certificates for the relay: %w", err)
		}
		run.Files = append(run.Files, f)
		run.Args = append(run.Args, "--relay-ca-file=/proc/self/fd/4") // the first of Files
	}
	if r.Credentials == nil {
		token, _ := c.Data.Value(admin.KeyMountToken)
		run.Env = append(run.Env, admin.TokenVariable+"="+strings.TrimSpace(string(token)))
		return run, nil
	}
	authToken := credentials.NewToken()
	run.Env, run.ResumeData = append(run.Env, admin.TokenVariable+"="+authToken), []byte(authToken)
	run.Cleanup = r.Credentials.Open(authToken, c.Ref, parseBoundTo(sandboxOf(c.Data)), report)
	return run, nil
}

// Resume implements delivery.Runner. The note is what opens the token.
func (r *Runner) Resume(ctx context.Context, note []byte, ref secret.Ref, at delivery.RunEnvironment, report func(error)) (end func(), err error) {
	if r.Credentials == nil {
		return func() {}, nil
	}
	if _, err := r.Credentials.URL(ctx, at.Instance); err != nil {
		return nil, err
	}
	return r.Credentials.Open(string(note), ref, parse, report), nil
}

// relayURLFromSecret is where a Secret says that the bridge is.
func (r *Runner) relayURLFromSecret(c delivery.Credential, bridge string) (string, error) {
	text, _ := c.Data.Value(admin.KeyRelayURL)
	relay, problem := r.ParseRelayURL(string(text), bridge)
	if problem != "" {
		return "", &secret.RefusedError{Reason: fmt.Sprintf("the %q of the Secret %q %s", admin.KeyRelayURL, c.Ref.Name, problem)}
	}
	return relay, nil
}

// ParseRelayURL reads where a bridge is: on the relay of this node, and at this bridge. Whoever writes it
// is a tenant. problem says what is wrong with it.
func (r *Runner) ParseRelayURL(text, bridge string) (relay, problem string) {
	u, err := url.Parse(strings.TrimSpace(text))
	switch {
	case err != nil || u.Host == "":
		return "", "is no URL: write it as wss://" + r.RelayHost + "/bridges/" + bridge
	case u.Scheme != "wss" && (u.Scheme != "ws" || !r.Insecure):
		return "", "does not begin with wss://: this node allows nothing else"
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return "", "has more in it than a host and a path: leave out user, query and fragment"
	case u.Host != r.RelayHost && u.Hostname() != r.RelayHost:
		return "", "names another relay than that of this node, " + r.RelayHost
	case u.EscapedPath() != u.Path || !strings.HasSuffix(u.Path, "/bridges/"+bridge) || strings.Contains(u.Path, ".."):
		return "", "is not that of this bridge: it ends in /bridges/" + bridge
	}
	return u.String(), ""
}

// A token is what a Secret has for the process.
type token struct{ secret.Data }

func parse(data secret.Data, name string) (credentials.Credential, error) {
	text, ok := data.Value(admin.KeyMountToken)
	if !ok {
		return nil, &secret.RefusedError{Reason: fmt.Sprintf("the Secret %q has no %q: add that key", name, admin.KeyMountToken)}
	}
	if _, _, err := conn.SplitToken(strings.TrimSpace(string(text))); err != nil {
		return nil, &secret.RefusedError{Reason: fmt.Sprintf("the %q of the Secret %q is incomplete: it has two parts, with a # between them", admin.KeyMountToken, name)}
	}
	return token{data}, nil
}

// Expiry implements credentials.Credential: the relay knows.
func (token) Expiry() time.Time { return time.Time{} }

// Response implements credentials.Credential.
func (t token) Response(time.Time) ([]byte, error) {
	text, _ := t.Value(admin.KeyMountToken)
	return json.Marshal(admin.TokenResponse{Token: strings.TrimSpace(string(text))})
}

// ExplainExit implements delivery.Runner.
func (*Runner) ExplainExit(status int, message string) delivery.ExitResult {
	cause := &delivery.ProcessError{Code: grant.CodeMountFailed, Reason: message, MinBackoff: retryBackoff}
	switch {
	case message == "":
		cause.Reason, cause.MinBackoff = fmt.Sprintf("the filesystem's process ended with status %d", status), 0
	case status == admin.ExitRefused:
		cause.Code = grant.CodeSecretRefused
	}
	if status == 0 {
		return delivery.ExitResult{Err: cause}
	}
	return delivery.ExitResult{Err: cause, DataLoss: cause.Reason + ": what it had not stored by then is lost"}
}
