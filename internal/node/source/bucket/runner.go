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

// Runner runs the filesystems of buckets. Each has a token, for which it is given the
// session of its own Secret and no other, at an address that only the supervisor's
// children reach.
type Runner struct {
	Settings    Settings
	Credentials *credentials.Endpoint
}

var _ delivery.Runner = (*Runner)(nil)

// Prepare implements delivery.Runner.
func (r *Runner) Prepare(ctx context.Context, m plan.Mount, c delivery.Credential, at delivery.Place, tell func(error)) (*delivery.Run, error) {
	if c.Ref.Name == "" {
		return nil, &delivery.ProcessError{Code: grant.CodeSecretRefused, Reason: "a bucket needs a Secret with the session for it: name one in the grant"}
	}
	session, err := awscreds.Parse(c.Data, c.Ref.Name)
	if err != nil {
		return nil, err
	}
	url, err := r.Credentials.URL(ctx, at.Instance)
	if err != nil {
		return nil, err
	}
	token := credentials.NewToken()
	command, err := r.Settings.Command(m, session, Place{Cache: at.Cache, CredentialsURL: url, Token: token})
	if wrong, ok := errors.AsType[*SourceError](err); ok {
		return nil, &delivery.ProcessError{Code: grant.CodeInvalidSource, Reason: wrong.Reason}
	}
	if err != nil {
		return nil, err
	}
	return &delivery.Run{
		Name: "s3", Program: r.Settings.Program, Args: command.Args, Env: command.Env, Files: command.Files, Memory: r.Settings.Memory,
		Note: []byte(token), End: r.Credentials.Open(token, c.Ref, parse, tell),
	}, nil
}

func parse(data secret.Data, name string) (credentials.Credential, error) {
	return awscreds.Parse(data, name)
}

// Resume implements delivery.Runner. The note is the token.
func (r *Runner) Resume(ctx context.Context, note []byte, ref secret.Ref, at delivery.Place, tell func(error)) (end func(), err error) {
	if len(note) == 0 {
		return nil, errors.New("the process has no token: it was started by another program")
	}
	if _, err := r.Credentials.URL(ctx, at.Instance); err != nil {
		return nil, err
	}
	return r.Credentials.Open(string(note), ref, parse, tell), nil
}

// Exit statuses of the program, beside 0 and 1.
const (
	exitSource     = 3 // what is mounted is wrong
	exitCredential = 4 // the credential was refused
	exitNotStored  = 5 // it was told to end, and could not store what was written
)

// refusedPause is how long a refused credential is left alone: one that is put right in its
// Secret is noticed at once.
const refusedPause = 30 * time.Second

// Ended implements delivery.Runner.
func (*Runner) Ended(status int, words string) delivery.Ending {
	why := &delivery.ProcessError{Code: grant.CodeMountFailed, Reason: words}
	switch {
	case words == "":
		why.Reason = fmt.Sprintf("the filesystem's process ended with status %d", status)
	case status == exitSource:
		why.Code = grant.CodeInvalidSource
	case status == exitCredential:
		why.Code, why.Pause = grant.CodeSecretRefused, refusedPause
	}
	switch status {
	case 0:
		return delivery.Ending{Why: why}
	case exitNotStored:
		return delivery.Ending{Why: why, Unstored: words}
	}
	return delivery.Ending{Why: why, Unstored: why.Reason + ": what it had not stored by then is lost"}
}
