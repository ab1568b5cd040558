package bucket

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Runner implements delivery.Runner for buckets. Each process gets a token that authorizes it to
// fetch the credentials of its own Secret only, from an address that only the supervisor's children
// can reach.
type Runner struct {
	Settings    Settings
	Credentials *credentials.Endpoint
}

var _ delivery.Runner = (*Runner)(nil)

// Prepare implements delivery.Runner.
func (r *Runner) Prepare(ctx context.Context, m plan.Mount, c delivery.Credential, proc delivery.RunEnvironment, report func(error)) (*delivery.ProcessSpec, error) {
	session, err := sessionOf(m, c)
	if err != nil {
		return nil, err
	}
	url, err := r.Credentials.URL(ctx, proc.Instance)
	if err != nil {
		return nil, err
	}
	token := credentials.NewToken()
	command, err := r.Settings.Command(m, session, ProcessConfig{Cache: proc.CacheDir, CredentialsURL: url, Token: token})
	if err != nil {
		return nil, err
	}
	spec := &delivery.ProcessSpec{
		Name: "s3", Executable: r.Settings.Program, Args: command.Args, Env: command.Env, Files: command.Files, MemoryLimit: r.Settings.Memory,
		ResumeData: []byte(token),
		// The built-in program records its multipart uploads there, and aborts those that it finds.
		KeepCache: !r.Settings.MountS3 && !m.ReadOnly(),
	}
	if session.Anonymous {
		spec.ResumeData = []byte(anonymousPrefix + token)
	}
	spec.Cleanup = r.open(spec.ResumeData, c.Ref, report)
	return spec, nil
}

// ShareKey implements delivery.Sharer. The key includes the Secret's name without the Pod's UID. For a Secret that the
// controller writes, that identifies the original Secret, or the role and session policy. A tenant can give its own
// Secret such a name, so the key only finds candidates, and Uses decides whether one may be shared.
func (r *Runner) ShareKey(m plan.Mount, c delivery.Credential) string {
	session, err := sessionOf(m, c)
	if err != nil {
		return ""
	}
	options, err := r.Settings.mountOptions(m, session)
	if err != nil {
		return ""
	}
	origin := strings.Replace(c.Ref.Name, c.Ref.PodUID, "", 1)
	identity := fmt.Appendf(nil, "%#v", []any{origin, options, r.Settings.Program, r.Settings.CacheSize, r.Settings.Memory})
	return fmt.Sprintf("%x", sha256.Sum256(identity))
}

// Uses implements delivery.Sharer.
func (r *Runner) Uses(ctx context.Context, resumeData []byte, c delivery.Credential) bool {
	return strings.HasPrefix(string(resumeData), anonymousPrefix) || r.Credentials.Serves(ctx, string(resumeData), c.Data)
}

// sessionOf returns the session of a grant. A read-only grant without a Secret is anonymous.
func sessionOf(m plan.Mount, c delivery.Credential) (awscreds.Session, error) {
	switch {
	case c.Ref.Name != "":
		return awscreds.Parse(c.Data, c.Ref.Name)
	case m.ReadOnly():
		return awscreds.Session{Anonymous: true}, nil
	}
	return awscreds.Session{}, &delivery.Error{
		Code: grant.CodeSecretRefused, Reason: "a writable bucket needs a Secret with its credentials: name one in the grant, or use the mode ro for a public bucket",
	}
}

// anonymousPrefix precedes the token in the ResumeData of a process that fetches no credentials.
const anonymousPrefix = "anonymous:"

// open registers the token in resumeData. An anonymous process does not depend on its Secret once it runs.
func (r *Runner) open(resumeData []byte, ref secret.Ref, report func(error)) (release func()) {
	token, anonymous := strings.CutPrefix(string(resumeData), anonymousPrefix)
	if anonymous {
		return r.Credentials.OpenWithoutSecret(token)
	}
	return r.Credentials.Open(token, ref, parse, report)
}

// parse parses the Secret of a running process that signs its requests.
func parse(data secret.Data, name string) (credentials.Credential, error) {
	session, err := awscreds.Parse(data, name)
	if err != nil {
		return nil, err
	}
	if session.Anonymous {
		return nil, refuse("the Secret %q has become anonymous: restore its keys, or revoke the grant and grant it again", name)
	}
	return session, nil
}

// Resume implements delivery.Runner.
func (r *Runner) Resume(ctx context.Context, resumeData []byte, ref secret.Ref, proc delivery.RunEnvironment, report func(error)) (release func(), err error) {
	if len(resumeData) == 0 {
		return nil, errors.New("the process has no token: it was started by another program")
	}
	if _, err := r.Credentials.URL(ctx, proc.Instance); err != nil {
		return nil, err
	}
	return r.open(resumeData, ref, report), nil
}

// Exit statuses of the built-in program, in addition to 0 and 1.
const (
	exitSource       = 3 // the source is invalid
	exitCredential   = 4 // the credential was rejected
	exitUploadFailed = 5 // it could not upload pending writes during shutdown
)

// refusedBackoff is the delay before a rejected credential is retried. An update of the Secret
// triggers a retry immediately.
const refusedBackoff = 30 * time.Second

// ExplainExit implements delivery.Runner.
func (*Runner) ExplainExit(status int, stderr string) delivery.ExitResult {
	procErr := &delivery.Error{Code: grant.CodeMountFailed, Reason: stderr}
	switch {
	case stderr == "":
		procErr.Reason = fmt.Sprintf("the filesystem process exited with status %d", status)
	case status == exitSource:
		procErr.Code = grant.CodeInvalidSource
	case status == exitCredential:
		procErr.Code, procErr.MinBackoff = grant.CodeSecretRefused, refusedBackoff
	}
	switch status {
	case 0:
		return delivery.ExitResult{Err: procErr}
	case exitUploadFailed:
		return delivery.ExitResult{Err: procErr, DataLoss: stderr}
	}
	return delivery.ExitResult{Err: procErr, DataLoss: procErr.Reason + ": writes that were not yet uploaded are lost"}
}
