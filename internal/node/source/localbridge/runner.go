// Package localbridge lets the node agent run node-mounts-bridge, the FUSE filesystem for a folder
// shared from a user's computer.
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
	"github.com/datalayer/node-mounts/internal/bridge/replayer"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// Runner runs one node-mounts-bridge process for each mount. The process fetches its token each
// time it connects, so a renewed token takes effect without a remount.
type Runner struct {
	Program           string
	RelayHost         string                // HOST or HOST:PORT; the only relay that a Secret may name, or "" for none
	Insecure          bool                  // allow ws:// without TLS
	CA                []byte                // PEM certificates to trust for the relay, in addition to the system's
	Memory            int64                 // bytes, 0 for no limit
	SandboxOnlySize   int64                 // bytes of sandbox-only files that one mount may store in its cache directory
	EvictionThreshold diskspace.Threshold   // applies to the disk of the cache directory
	Credentials       *credentials.Endpoint // if nil, the process gets its token once, at startup
	Owners            Owners                // if nil, a bridge can be bound only to a Pod's UID or name
}

var _ delivery.Runner = (*Runner)(nil)

const (
	// connectTimeout is how long the process waits for the computer that shares the folder. The
	// agent's timeout for the process is slightly longer.
	connectTimeout = 10 * time.Second
	// retryBackoff delays the next mount attempt after the process has exited with an error, for
	// example because the folder is no longer shared.
	retryBackoff = 30 * time.Second
)

// Prepare implements delivery.Runner.
func (r *Runner) Prepare(ctx context.Context, m plan.Mount, c delivery.Credential, env delivery.RunEnvironment, report func(error)) (*delivery.ProcessSpec, error) {
	if c.Ref.Name == "" {
		return nil, &delivery.Error{
			Code:   grant.CodeSecretRefused,
			Reason: fmt.Sprintf("a bridge needs a Secret with %s and %s: name one in the grant", admin.KeyMountToken, admin.KeyRelayURL),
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
	spec := &delivery.ProcessSpec{
		Name: "bridge", Executable: r.Program, MemoryLimit: r.Memory,
		Args: []string{
			filepath.Base(r.Program), "--fuse-fd=3", "--relay-url=" + relay, "--bridge-uid=" + m.Source(), "--mode=" + string(mode),
			"--uid=" + strconv.Itoa(m.Owner().UID), "--gid=" + strconv.Itoa(m.Owner().GID), "--wait=" + connectTimeout.String(),
		},
		Cleanup: func() {},
	}
	spec.Args = append(spec.Args, r.sandboxOnlyArgs(env)...)
	if r.Memory > 0 {
		spec.Env = []string{"GOMEMLIMIT=" + strconv.FormatInt(r.Memory/4*3, 10)} // the process is killed if it exceeds Memory
	}
	if r.Credentials != nil {
		tokens, err := r.Credentials.URL(ctx, env.Instance)
		if err != nil {
			return nil, err
		}
		spec.Args = append(spec.Args, "--token-url="+tokens)
	}
	if len(r.CA) > 0 {
		f, err := delivery.SealedFile("relay-ca", r.CA)
		if err != nil {
			return nil, fmt.Errorf("pass the relay's CA certificates to the process: %w", err)
		}
		spec.Files = append(spec.Files, f)
		spec.Args = append(spec.Args, "--relay-ca-file=/proc/self/fd/4") // the first of Files
	}
	if !m.ReadOnly() {
		if err := addReplayer(spec, m.Owner().UID); err != nil {
			return nil, err
		}
	}
	if r.Credentials == nil {
		spec.Env = append(spec.Env, admin.TokenVariable+"="+c.Data.Text(admin.KeyMountToken))
		return spec, nil
	}
	authToken := credentials.NewToken()
	spec.Env = append(spec.Env, admin.TokenVariable+"="+authToken)
	spec.ResumeData = []byte(authToken)
	spec.Cleanup = r.Credentials.Open(authToken, c.Ref, parseBoundTo(sandboxOf(c.Data)), report)
	return spec, nil
}

// addReplayer adds the process that raises inotify events.
func addReplayer(spec *delivery.ProcessSpec, owner int) error {
	daemon, helper, err := replayer.SocketPair()
	if err != nil {
		return err
	}
	spec.Files = append(spec.Files, daemon)
	spec.Args = append(spec.Args, "--replayer-fd="+strconv.Itoa(3+len(spec.Files)))
	spec.Helper = &delivery.Helper{Args: []string{spec.Args[0], replayer.Flag + "/proc/self/fd/4"}, UID: owner, Socket: helper}
	return nil
}

// sandboxOnlyArgs confines sandbox-only files to the cache directory. Without one, none can be
// created.
func (r *Runner) sandboxOnlyArgs(env delivery.RunEnvironment) []string {
	if env.CacheDir == "" {
		return []string{"--sandbox-only-size=0"}
	}
	return []string{
		"--sandbox-only-dir=" + env.CacheDir, "--sandbox-only-size=" + strconv.FormatInt(r.SandboxOnlySize, 10),
		"--eviction-threshold=" + strconv.Itoa(int(r.EvictionThreshold)),
	}
}

// Resume implements delivery.Runner. resumeData is the process's authorization for the token endpoint.
func (r *Runner) Resume(ctx context.Context, resumeData []byte, ref secret.Ref, env delivery.RunEnvironment, report func(error)) (end func(), err error) {
	if r.Credentials == nil {
		return func() {}, nil
	}
	if _, err := r.Credentials.URL(ctx, env.Instance); err != nil {
		return nil, err
	}
	return r.Credentials.Open(string(resumeData), ref, parse, report), nil
}

// relayURLFromSecret returns the validated URL of the bridge from its Secret.
func (r *Runner) relayURLFromSecret(c delivery.Credential, bridge string) (string, error) {
	relay, problem := r.ParseRelayURL(c.Data.Text(admin.KeyRelayURL), bridge)
	if problem != "" {
		return "", &secret.RefusedError{Reason: fmt.Sprintf("the %q of the Secret %q %s", admin.KeyRelayURL, c.Ref.Name, problem)}
	}
	return relay, nil
}

// ParseRelayURL validates a tenant-supplied URL: it must point to this node's relay and to the
// given bridge. If it is invalid, problem is a phrase that completes a sentence about the URL, such
// as "is not a URL".
func (r *Runner) ParseRelayURL(text, bridge string) (relay, problem string) {
	if r.RelayHost == "" {
		return "", "cannot be used until an administrator names the relay in the Helm value relay.host"
	}
	u, err := url.Parse(usertext.Value(text))
	if err != nil || u.Host == "" {
		return "", "is not a URL: write it as wss://" + r.RelayHost + "/bridges/" + bridge
	}
	plainIsAllowed := u.Scheme == "ws" && r.Insecure
	pathIsLiteral := u.EscapedPath() == u.Path && !strings.Contains(u.Path, "..")
	switch {
	case u.Scheme != "wss" && !plainIsAllowed:
		return "", "must begin with wss:// on this node"
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return "", "must have only a host and a path: remove the user, query and fragment"
	case u.Host != r.RelayHost && u.Hostname() != r.RelayHost:
		return "", "names a relay other than this node's, " + r.RelayHost
	case !pathIsLiteral || !strings.HasSuffix(u.Path, "/bridges/"+bridge):
		return "", "does not match this bridge: it must end in /bridges/" + bridge
	}
	return u.String(), ""
}

// token is the credential that the process fetches: the mount token in its Secret.
type token struct{ secret.Data }

func parse(data secret.Data, name string) (credentials.Credential, error) {
	text := data.Text(admin.KeyMountToken)
	if text == "" {
		return nil, &secret.RefusedError{Reason: fmt.Sprintf("the Secret %q has no %q: add that key", name, admin.KeyMountToken)}
	}
	if _, _, err := conn.SplitToken(text); err != nil {
		return nil, &secret.RefusedError{Reason: fmt.Sprintf("the %q of the Secret %q is incomplete: expected two parts separated by #", admin.KeyMountToken, name)}
	}
	return token{data}, nil
}

// Expiry implements credentials.Credential. It reports no expiry, because the relay enforces that.
func (token) Expiry() time.Time { return time.Time{} }

// Response implements credentials.Credential.
func (t token) Response(time.Time) ([]byte, error) {
	return json.Marshal(admin.TokenResponse{Token: t.Text(admin.KeyMountToken)})
}

// ExplainExit implements delivery.Runner.
func (*Runner) ExplainExit(status int, message string) delivery.ExitResult {
	cause := &delivery.Error{Code: grant.CodeMountFailed, Reason: message, MinBackoff: retryBackoff}
	switch {
	case message == "":
		cause.Reason = fmt.Sprintf("the filesystem process exited with status %d", status)
		cause.MinBackoff = 0
	case status == admin.ExitRefused:
		cause.Code = grant.CodeSecretRefused
	}
	if status == 0 {
		return delivery.ExitResult{Err: cause}
	}
	return delivery.ExitResult{Err: cause, DataLoss: cause.Reason + ": writes that had not reached the computer are lost"}
}
