package sandbox

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

const (
	commandVariable = "NODE_MOUNTS_COMMAND"
	// maxVariable is MAX_ARG_STRLEN of execve(2), which limits NAME=VALUE with its final NUL.
	maxVariable = 128 << 10
)

var errTimedOut = errors.New("the command has timed out")

// runtimeCommand is one command of sandboxd.
type runtimeCommand struct {
	volume, stateDir string
	targets          []string // that must be mounted
	workdir          string   // a target, or "" for a scratch directory
	chdir            string
	keep             []string
	runAs            string
	asPodUser        bool
	files            filesCall
	marker           string // shows the client that the command has not run, and may be sent again
	wait             time.Duration
	truncate         bool
	monitor          monitor
	lock             *os.File // of lockCommands
	stdout, stderr   io.Writer
}

func newRuntimeRun(o *options) *cobra.Command {
	var c runtimeCommand
	cmd := &cobra.Command{
		Use:   "run [flags] [TARGET...]",
		Short: "Run one of sandboxd's commands with the current mounts and keys",
		Long: `Run the shell command in $NODE_MOUNTS_COMMAND, or fail at once unless the targets are
mounted. The Python client prefixes each command with this.

The keys of all mounted Secrets become environment variables, except for those that
cannot be one. sandboxd's files are confined to the mount --workdir. If $HOME is in the
volume but not mounted, the workspace that keeps $HOME or else a scratch directory
replaces it. Background processes keep running after the shell's exit, and their later
output is discarded.

In the root image, the command gets the ENV and the USER of the root's image. If the root
is the workdir, it starts in that image's WORKDIR.`,
		// This replaces the check of --volume, which `runtime start` has made.
		PersistentPreRunE: func(*cobra.Command, []string) error {
			o.terminationLog = os.DevNull // the container continues
			c.volume = os.Getenv(volumeVariable)
			c.stateDir = os.Getenv(stateDirVariable)
			if c.volume == "" || c.stateDir == "" {
				return cmdline.Usage(errors.New("this is not a command of a sandboxd that `runtime start` has started"), "use exec")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, targets []string) error {
			c.targets = targets
			c.stdout = cmd.OutOrStdout()
			c.stderr = cmd.ErrOrStderr()
			err := c.run(cmd.Context(), os.Getenv(commandVariable))
			awaitDrain(unix.Stdout)
			awaitDrain(unix.Stderr)
			if status, isOfShell := errors.AsType[exitStatus](err); isOfShell {
				o.shellStatus = int(status)
				return nil
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.workdir, "workdir", "", "the `target` that is the working directory; by default a scratch directory")
	f.StringVar(&c.chdir, "chdir", "", "start in this `directory`, which may be relative to --workdir")
	f.StringVar(&c.marker, "marker", "not started", "the `text` that starts the error if a target is not mounted")
	f.DurationVar(&c.wait, "wait", time.Minute, "how long to wait for the end of a pause")
	f.BoolVar(&c.truncate, "truncate", false, "omit the middle of an output that would not fit into 4 MiB")
	f.StringArrayVar(&c.keep, "keep", nil, "a `variable` that no key replaces; repeatable")
	f.StringVar(&c.runAs, "run-as", "", runAsUsage)
	f.BoolVar(&c.asPodUser, "as-pod-user", false, "ignore the USER of the root's image")
	f.StringArrayVar(&c.files.paths, "resolve", nil, "print how a call for files must name this `path`, and run nothing; repeatable")
	f.BoolVar(&c.files.noFollow, "no-follow", false, "with --resolve, do not follow a symlink that is the last name")
	return cmd
}

// run runs a script in a shell. An empty script only prepares for a call for files.
func (c runtimeCommand) run(ctx context.Context, script string) (err error) {
	if c.monitor, err = takeMonitor(); err != nil {
		return err
	}
	waitCtx, cancel := context.WithTimeout(ctx, c.wait)
	defer cancel()
	if c.lock, err = lockCommands(waitCtx, c.stateDir, unix.LOCK_SH); err != nil {
		return fmt.Errorf("%s: %w", c.marker, err)
	}
	defer c.lock.Close()
	if isRootContainer() {
		c.targets = append(c.targets, rootfs.Target)
	}
	status, err := c.checkMounts()
	if err != nil {
		return fmt.Errorf("%s: %w", c.marker, err)
	}
	dir, err := c.prepareWorkdir()
	if err != nil {
		return err
	}
	if script == "" && len(c.files.paths) == 0 {
		return nil
	}
	if isRootContainer() {
		return c.runInRoot(ctx, script, dir, status)
	}
	as, err := findAccount(c.runAs)
	if err != nil {
		return err
	}
	if script == "" {
		return c.printFilesPlan(c.files.planInWorkdir, dir, as)
	}
	return c.exec(ctx, script, dir, as, status)
}

// runInRoot applies the image's settings to a command or to a call for files. dir is the workdir.
func (c runtimeCommand) runInRoot(ctx context.Context, script, dir string, status statusfile.Status) error {
	r, err := openRoot()
	if err != nil {
		return err
	}
	user := cmp.Or(c.runAs, r.user())
	if c.asPodUser {
		user = ""
	}
	as, err := r.prepareCommand(user, c.keep)
	switch {
	case err != nil:
		return err
	case script == "" && c.workdir == rootfs.Target:
		return c.printFilesPlan(c.files.planInRoot, r.workingDir(), as)
	case script == "":
		return c.printFilesPlan(c.files.planInWorkdir, dir, as)
	case c.workdir == rootfs.Target:
		dir = r.startDir(c.stderr)
	}
	return c.exec(ctx, script, dir, as, status)
}

func (c runtimeCommand) printFilesPlan(makePlan func(string, account) (filesPlan, error), dir string, as account) error {
	plan, err := makePlan(dir, as)
	if err != nil {
		return err
	}
	if plan.Denied, err = becomeAndFindDenied(os.Getenv(operationVariable), plan.Paths, dir, as); err != nil {
		return err
	}
	return json.NewEncoder(c.stdout).Encode(plan)
}

// dirOf returns the directory that contains the files of a mount, and no others.
func (c runtimeCommand) dirOf(target string) string {
	if target == rootfs.Target && isRootContainer() {
		return rootfs.BindDir
	}
	return filepath.Join(c.volume, target)
}

// prepareWorkdir confines sandboxd's files to the workdir, and returns its path.
func (c runtimeCommand) prepareWorkdir() (dir string, err error) {
	dir = c.dirOf(c.workdir)
	if c.workdir == "" {
		if dir, err = c.scratchDir("work"); err != nil {
			return "", err
		}
	}
	if err := makeSearchable(dir); err != nil {
		return "", err
	}
	return dir, confineFiles(c.stateDir, dir)
}

// exec runs a shell that has the keys. A relative c.chdir starts from dir.
func (c runtimeCommand) exec(ctx context.Context, script, dir string, as account, status statusfile.Status) error {
	variables, err := c.variables(as, status)
	if err != nil {
		return err
	}
	if err := setEnv(variables); err != nil {
		return err
	}
	_ = os.Unsetenv(commandVariable) // never fails on Linux
	if filepath.IsAbs(c.chdir) {
		dir = "/"
	}
	dir = filepath.Join(dir, c.chdir)
	shell := exec.Command("/bin/sh", "-c", script)
	if _, err := unix.IoctlGetTermios(unix.Stdout, unix.TCGETS); err == nil { // a terminal's shell must lead its session
		return execIn(dir, as, shell.Args)
	}
	hideName()
	if err := enter(dir, as); err != nil {
		return err
	}
	return c.runMonitored(ctx, shell)
}

// runMonitored runs the shell, appends the report that the client has asked for, and returns the shell's exitStatus.
func (c runtimeCommand) runMonitored(ctx context.Context, shell *exec.Cmd) error {
	stopSampling := c.monitor.sampleSpace(c.dirOf)
	result := c.relayOutput(ctx, shell)
	report := commandReport{TimedOut: errors.Is(result, errTimedOut), Full: stopSampling()}
	if err := report.print(c.stderr, c.marker); err != nil {
		result = fmt.Errorf("report on the command: %w", err)
	}
	if report.TimedOut {
		// This is the last step, because this process leads the command's group, and ends with it.
		return errors.Join(result, unix.Kill(-os.Getpid(), unix.SIGKILL))
	}
	return result
}

// relayOutput runs the shell with pipes of its own (see runtime_output.go), and returns the result of runShell.
func (c runtimeCommand) relayOutput(ctx context.Context, shell *exec.Cmd) error {
	var written atomic.Int64
	var relays []relay
	for _, to := range []io.Writer{c.stdout, c.stderr} {
		if c.truncate {
			truncated := &truncator{to: to, written: &written}
			defer truncated.flush()
			to = truncated
		}
		r, err := startRelay(to)
		if err != nil {
			return err
		}
		relays = append(relays, r)
	}
	shell.Stdin, shell.Stdout, shell.Stderr = os.Stdin, relays[0].writer, relays[1].writer
	result := c.runShell(ctx, shell)
	if err := finishRelays(relays[0], relays[1]); err != nil {
		return fmt.Errorf("pass on the command's output: %w", err)
	}
	return result
}

// runShell leaves the shell in this process group, to which sandboxd sends its signals. This process survives them,
// except for SIGKILL. It returns the shell's exitStatus, or errTimedOut.
func (c runtimeCommand) runShell(ctx context.Context, shell *exec.Cmd) error {
	signal.Notify(make(chan os.Signal, 1), unix.SIGHUP, unix.SIGQUIT) // ctx receives SIGINT and SIGTERM
	if ctx.Err() != nil {
		return errors.New("a signal has arrived before the command's start")
	}
	shell.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL} // in case it leaves the group
	if err := shell.Start(); err != nil {
		return err
	}
	if err := errors.Join(os.Chdir(c.stateDir), c.lock.Close()); err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() { exited <- waitFor(shell.Process) }()
	var result error
	select {
	case result = <-exited:
	case <-c.monitor.timer():
		result = errors.Join(errTimedOut, shell.Process.Kill())
	}
	// After `chmod -x .` or `rm -rf /run/*`, sandboxd could start no further command.
	if unix.Access(filesLinkName, unix.X_OK) != nil {
		_, _ = c.prepareWorkdir() // if the repair fails, the next command reports the cause
	}
	return result
}

func waitFor(process *os.Process) error {
	state, err := process.Wait()
	if err != nil {
		return err
	}
	return exitError(state.Sys().(syscall.WaitStatus))
}

// checkMounts accepts a mount whose storage has failed: that concerns only the commands that use it.
func (c runtimeCommand) checkMounts() (statusfile.Status, error) {
	status, err := statusfile.Read(c.volume)
	if err != nil {
		return status, fmt.Errorf("read the agent's status: %w", err)
	}
	for _, target := range slices.Concat(c.targets, []string{c.workdir}) {
		if target != "" && !slices.Contains(status.Mounted, target) {
			return status, fmt.Errorf("%s is not mounted", target)
		}
	}
	if isRootContainer() && !isInRoot() {
		return status, errNotInRoot
	}
	return status, nil
}

// makeSearchable undoes a `chmod -x .`. sandboxd starts every command in the workdir, so no later command could do that, and
// the workspace would be of no use in any sandbox.
func makeSearchable(dir string) error {
	if err := unix.Access(dir, unix.X_OK); !errors.Is(err, unix.EACCES) {
		return nil
	}
	info, err := os.Stat(dir)
	if err == nil {
		err = os.Chmod(dir, info.Mode()|0o100)
	}
	if err != nil {
		return fmt.Errorf("enter the workdir: %w", err)
	}
	return nil
}

func (c runtimeCommand) scratchDir(name string) (string, error) {
	dir := filepath.Join(c.stateDir, name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("create a scratch directory: %w", err)
	}
	return dir, nil
}

// variables returns what the command gets besides sandboxd's environment. Of equal keys, that of the last target wins.
func (c runtimeCommand) variables(as account, status statusfile.Status) (map[string]string, error) {
	variables := map[string]string{}
	if home, err := c.prepareHome(as, status); err != nil {
		return nil, err
	} else if home != "" {
		variables["HOME"] = home
	}
	for _, target := range status.Secrets {
		keys, err := readSecret(filepath.Join(c.volume, target))
		isWithdrawn := errors.Is(err, errNoSecret)
		isForAnotherUser := errors.Is(err, fs.ErrPermission)
		if err != nil && !isWithdrawn && !isForAnotherUser {
			return nil, fmt.Errorf("read the keys at %s: %w", target, err)
		}
		maps.Copy(variables, keys)
	}
	maps.DeleteFunc(variables, func(name, value string) bool { return slices.Contains(c.keep, name) || !canBeVariable(name, value) })
	return variables, nil
}

// canBeVariable is false for a key that is meant as a file, such as tls.crt or a binary one. Apart from '.' and '-', the
// key of a Secret has only the characters of a variable's name.
func canBeVariable(name, value string) bool {
	fits := len(name)+len("=")+len(value) < maxVariable
	return fits && !strings.ContainsAny(name, ".-") && !strings.Contains(value, "\x00")
}
