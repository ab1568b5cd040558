package checkout

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/confined"
)

// tailBuffer keeps the last maxTail bytes written to it. git prints the cause of a failure last.
type tailBuffer struct {
	buf []byte
}

const maxTail = 16 << 10

func (t *tailBuffer) Write(p []byte) (int, error) {
	t.buf = append(t.buf, p...)
	if excess := len(t.buf) - maxTail; excess > 0 {
		t.buf = append(t.buf[:0], t.buf[excess:]...)
	}
	return len(p), nil
}

// run runs a confined git command until it exits or its context is done, and returns the tail of
// its stderr. started, if not nil, is called with the pid. When run returns, all of git's processes
// have exited.
func (c *Config) run(ctx context.Context, cmd *exec.Cmd, isolation confined.Isolation, started func(pid int)) (stderr string, err error) {
	var stderrTail tailBuffer
	cmd.Stderr = &stderrTail
	// Do not block the job if some process keeps the output pipe open.
	cmd.WaitDelay = 10 * time.Second
	isolation.Hide = c.Hide
	wait, err := confined.Start(ctx, cmd, confined.Spec{
		UID: c.User, GID: c.Group, Isolation: &isolation,
		Limits: map[int]uint64{
			unix.RLIMIT_FSIZE: uint64(c.Limits.Bytes), unix.RLIMIT_DATA: uint64(c.Limits.Memory), unix.RLIMIT_NOFILE: 1024,
		},
	})
	if err != nil {
		return "", &Error{Class: Failed, Message: "git could not be confined on this node", Detail: err.Error(), Err: err, Internal: true}
	}
	if started != nil {
		started(cmd.Process.Pid)
	}
	err = wait()
	return string(stderrTail.buf), err
}

// git runs a git command without network protocols in the job's work directory, and discards its stdout.
func (j *job) git(ctx context.Context, args ...string) error {
	return j.run(ctx, j.command(ctx, noProtocols, args...), localCommand, nil)
}

// gitTo runs a git command without network protocols, and writes its stdout to out.
func (j *job) gitTo(ctx context.Context, out io.Writer, args ...string) error {
	cmd := j.command(ctx, noProtocols, args...)
	cmd.Stdout = out
	return j.run(ctx, cmd, localCommand, nil)
}

// gitFile runs a git command that fetches from another repository in the job's work directory.
func (j *job) gitFile(ctx context.Context, args ...string) error {
	return j.run(ctx, j.command(ctx, "file", args...), localCommand, nil)
}

// gitRemote runs a git command that contacts the server, with access to the credential.
func (j *job) gitRemote(ctx context.Context, args ...string) error {
	return j.runWithCredential(ctx, j.command(ctx, remoteProtocols, args...))
}

func (j *job) runWithCredential(ctx context.Context, cmd *exec.Cmd) error {
	switch {
	case j.credential == nil:
		return j.run(ctx, cmd, remoteCommand, nil)
	case j.remote.transport == overSSH:
		signer, err := serveKey(j.path, j.store.config.User, j.store.config.Group, j.credential, &j.credentialUsed)
		if err != nil {
			return storageError("prepare the credential", err)
		}
		defer signer.close()
		return j.run(ctx, cmd, remoteCommand, signer.start)
	}
	credPipe, err := j.credential.helperPipe()
	if err != nil {
		return storageError("prepare the credential", err)
	}
	defer credPipe.Close()
	cmd.ExtraFiles = []*os.File{credPipe}
	err = j.run(ctx, cmd, remoteCommand, nil)
	// git drains the pipe only if the server requested authentication.
	if _, readErr := credPipe.Read(make([]byte, 1)); readErr != nil {
		j.credentialUsed.Store(true)
	}
	return err
}

func (j *job) command(ctx context.Context, protocols string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, j.store.config.Git, args...)
	cmd.Dir = j.dir("work")
	cmd.Env = environment(j.dir("home"), j.dir("gitconfig"), j.dir("work"), protocols)
	return cmd
}

func (j *job) run(ctx context.Context, cmd *exec.Cmd, kind commandKind, started func(pid int)) error {
	stderr, err := j.store.config.run(ctx, cmd, confined.Isolation{Read: []string{j.path}, Write: []string{j.dir("work")}}, started)
	if err == nil {
		return nil
	}
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return j.classifyFailure(kind, stderr, err)
}

func (j *job) classifyFailure(kind commandKind, stderr string, err error) error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}
	// Do not reveal the node's paths to the tenant.
	stderr = strings.ReplaceAll(stderr, j.path+"/", "")
	// The disk may have space again by now, because git deletes its partial files and other
	// checkouts are evicted. sawDiskFull covers that case.
	if mentionsDiskFull(stderr) {
		confirmed := j.sawDiskFull.Load() || j.store.diskFull()
		if confirmed {
			return &Error{Class: DiskFull, Message: messageDiskFull, Err: err}
		}
	}
	e := classify(stderr, kind, j.credential.secrets(), err)
	switch {
	case e.Class == AuthRefused && j.credential == nil && j.remote.transport == overHTTPS:
		e.Message = "the server requires a credential, or has no such repository: name a Secret if it is private"
	case e.Class == TooLarge && e.Message == "": // errorPatterns does not know the limit
		e.Message = j.store.config.Limits.tooManyBytes()
	}
	return e
}

// Values for GIT_ALLOW_PROTOCOL. Local commands allow no protocol, because in a partial clone git
// would fetch missing objects on demand.
const (
	remoteProtocols = "https:ssh"
	noProtocols     = "none"
)

// environment returns the complete environment of git and its children. LC_ALL=C keeps the messages
// in the form that errorPatterns expects.
func environment(home, config, temp, protocols string) []string {
	return []string{
		"PATH=/usr/local/bin:/usr/bin:/bin",
		"LC_ALL=C",
		"HOME=" + home,
		"XDG_CONFIG_HOME=" + home,
		"TMPDIR=" + temp,
		"GIT_CONFIG_NOSYSTEM=1",
		"GIT_CONFIG_GLOBAL=" + config,
		"GIT_ALLOW_PROTOCOL=" + protocols,
		"GIT_PROTOCOL_FROM_USER=0",
		"GIT_TERMINAL_PROMPT=0",
		"GIT_NO_REPLACE_OBJECTS=1",
		"GIT_ATTR_NOSYSTEM=1",
		"GIT_OPTIONAL_LOCKS=0",
		"GIT_CEILING_DIRECTORIES=" + filepath.Dir(home),
		"SSH_ASKPASS_REQUIRE=never",
	}
}
