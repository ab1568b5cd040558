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

// Main runs this process as one that becomes git, if it was started as one, and says
// whether it was. A program that opens a Store calls it before anything else, and exits
// with code.
func Main(args []string) (code int, ours bool) { return confined.Main(args) }

// tailBuffer keeps the end of an output: git says last why it gave up.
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

// run runs a command of git to its end, or to the end of the command's context, and returns
// what it printed on standard error. started gets the process's number; it may be nil. When
// run returns, no process of git is left.
func (c *Config) run(ctx context.Context, cmd *exec.Cmd, isolation confined.Isolation, started func(pid int)) (stderr string, err error) {
	var words tailBuffer
	cmd.Stderr = &words
	// An output that somebody keeps open must not hold the job.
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
	return string(words.buf), err
}

// git runs one command of git in the job's repository. Its standard output goes to
// out, which may be nil.
func (j *job) git(ctx context.Context, out io.Writer, args ...string) error {
	cmd := j.command(ctx, noProtocols, args...)
	cmd.Stdout = out
	return j.run(ctx, cmd, false, nil)
}

// gitRemote runs one command that talks to the server, and lends it the credential.
func (j *job) gitRemote(ctx context.Context, args ...string) error {
	cmd := j.command(ctx, remoteProtocols, args...)
	switch {
	case j.credential == nil:
		return j.run(ctx, cmd, true, nil)
	case j.remote.transport == overSSH:
		signer, err := serveKey(j.path, j.store.config.User, j.store.config.Group, j.credential, &j.credentialUsed)
		if err != nil {
			return storageError("prepare the credential", err)
		}
		defer signer.close()
		return j.run(ctx, cmd, true, signer.start)
	}
	credPipe, err := j.credential.helperPipe()
	if err != nil {
		return storageError("prepare the credential", err)
	}
	defer credPipe.Close()
	cmd.ExtraFiles = []*os.File{credPipe}
	err = j.run(ctx, cmd, true, nil)
	// It is still there when the server did not ask for it.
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

func (j *job) run(ctx context.Context, cmd *exec.Cmd, remote bool, started func(pid int)) error {
	stderr, err := j.store.config.run(ctx, cmd, confined.Isolation{Read: []string{j.path}, Write: []string{j.dir("work")}}, started)
	if err == nil {
		return nil
	}
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return j.classifyFailure(remote, stderr, err)
}

func (j *job) classifyFailure(remote bool, stderr string, err error) error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}
	// The node's paths are nobody's business.
	stderr = strings.ReplaceAll(stderr, j.path+"/", "")
	// It may be so no longer: git removes what it could not write, and others make way.
	if mentionsDiskFull(stderr) && (j.sawDiskFull.Load() || j.store.diskFull()) {
		return &Error{Class: DiskFull, Message: messageDiskFull, Err: err}
	}
	e := classify(stderr, !remote, j.credential.secrets(), err)
	switch {
	case e.Class == AuthRefused && j.credential == nil && j.remote.transport == overHTTPS:
		e.Message = "the server asks for a credential, or has no such repository: name a Secret if it is private"
	case e.Class == TooLarge && e.Message == "":
		e.Message = j.store.config.Limits.tooManyBytes()
	}
	return e
}

// With these protocols git speaks to a server, and with none to nobody: a repository
// may be one that git would fetch the rest of.
const (
	remoteProtocols = "https:ssh"
	noProtocols     = "none"
)

// environment is all that git and its children are told. LC_ALL=C keeps git's words
// the ones that errors.go knows.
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
