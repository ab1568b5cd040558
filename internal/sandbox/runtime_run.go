package sandbox

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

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
volume but not mounted, a scratch directory replaces it.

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
			return c.run(os.Getenv(commandVariable))
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.workdir, "workdir", "", "the `target` that is the working directory; by default a scratch directory")
	f.StringVar(&c.chdir, "chdir", "", "start in this `directory`, which may be relative to --workdir")
	f.StringVar(&c.marker, "marker", "not started", "the `text` that starts the error if a target is not mounted")
	f.StringArrayVar(&c.keep, "keep", nil, "a `variable` that no key replaces; repeatable")
	f.StringVar(&c.runAs, "run-as", "", runAsUsage)
	f.BoolVar(&c.asPodUser, "as-pod-user", false, "ignore the USER of the root's image")
	f.StringArrayVar(&c.files.paths, "resolve", nil, "in a root, print how a call for files must name this `path`, and run nothing; repeatable")
	f.BoolVar(&c.files.noFollow, "no-follow", false, "with --resolve, do not follow a symlink that is the last name")
	return cmd
}

// run replaces this process with a shell. An empty script only prepares for a call for files.
func (c runtimeCommand) run(script string) error {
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
		return c.runInRoot(script, dir, status)
	}
	as, err := findAccount(c.runAs)
	if err != nil || script == "" {
		return err
	}
	return c.exec(script, dir, as, status)
}

// runInRoot applies the image's settings to a command or to a call for files. dir is the workdir.
func (c runtimeCommand) runInRoot(script, dir string, status statusfile.Status) error {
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
	case script == "":
		return c.printFilesPlan(r, dir, as)
	case c.workdir == rootfs.Target:
		dir = r.startDir(c.stderr)
	}
	return c.exec(script, dir, as, status)
}

func (c runtimeCommand) printFilesPlan(r root, dir string, creator account) error {
	if c.workdir != rootfs.Target {
		return json.NewEncoder(c.stdout).Encode(c.files.planInWorkdir(dir, creator))
	}
	plan, err := c.files.planInRoot(r.workingDir(), creator)
	if err != nil {
		return err
	}
	return json.NewEncoder(c.stdout).Encode(plan)
}

// prepareWorkdir confines sandboxd's files to the workdir, and returns its path.
func (c runtimeCommand) prepareWorkdir() (dir string, err error) {
	dir = filepath.Join(c.volume, c.workdir)
	if c.workdir == rootfs.Target && isRootContainer() {
		dir = rootfs.BindDir
	}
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

// exec replaces this process with a shell that has the keys. A relative c.chdir starts from dir.
func (c runtimeCommand) exec(script, dir string, as account, status statusfile.Status) error {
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
	return execIn(filepath.Join(dir, c.chdir), as, []string{"/bin/sh", "-c", script})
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

// makeSearchable undoes a `chmod -x .` that an earlier Pod has saved. sandboxd starts every command in the workdir, so no
// command could do that, and the workspace would be of no use in any sandbox.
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
	home := os.Getenv("HOME")
	isInVolume := strings.HasPrefix(home, c.volume+"/")
	if isInVolume && !isInTargets(home, c.volume, status.Mounted) {
		dir, err := c.scratchDir("home")
		if err == nil && as.Uid != os.Getuid() {
			err = os.Chown(dir, as.Uid, as.Gid)
		}
		if err != nil {
			return nil, err
		}
		variables["HOME"] = dir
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
