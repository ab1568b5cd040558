package bucket

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/awscreds"
	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/secret"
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
	if c.Ref.Name == "" {
		return nil, &delivery.ProcessError{Code: grant.CodeSecretRefused, Reason: "a bucket needs a Secret with its credentials: name one in the grant"}
	}
	session, err := awscreds.Parse(c.Data, c.Ref.Name)
	if err != nil {
		return nil, err
	}
	url, err := r.Credentials.URL(ctx, proc.Instance)
	if err != nil {
		return nil, err
	}
	token := credentials.NewToken()
	command, err := r.Settings.Command(m, session, ProcessConfig{Cache: proc.CacheDir, CredentialsURL: url, Token: token})
	if sourceErr, ok := errors.AsType[*SourceError](err); ok {
		return nil, &delivery.ProcessError{Code: grant.CodeInvalidSource, Reason: sourceErr.Reason}
	}
	if err != nil {
		return nil, err
	}
	return &delivery.ProcessSpec{
		Name: "s3", Executable: r.Settings.Program, Args: command.Args, Env: command.Env, Files: command.Files, MemoryLimit: r.Settings.Memory,
		ResumeData: []byte(token), Cleanup: r.Credentials.Open(token, c.Ref, parse, report),
	}, nil
}

func parse(data secret.Data, name string) (credentials.Credential, error) {
	return awscreds.Parse(data, name)
}

// Resume implements delivery.Runner. note holds the token that Prepare generated.
func (r *Runner) Resume(ctx context.Context, note []byte, ref secret.Ref, proc delivery.RunEnvironment, report func(error)) (release func(), err error) {
	if len(note) == 0 {
		return nil, errors.New("the process has no token: it was started by another program")
	}
	if _, err := r.Credentials.URL(ctx, proc.Instance); err != nil {
		return nil, err
	}
	return r.Credentials.Open(string(note), ref, parse, report), nil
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
	procErr := &delivery.ProcessError{Code: grant.CodeMountFailed, Reason: stderr}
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
