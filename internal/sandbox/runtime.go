package sandbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// The commands beneath `runtime` serve sandboxd, the runtime of agent-sandbox's SDK. docs/design/tenancy.md#the-runtime
// has the design, and node_mounts/sandboxes/_runtime.py is their client.

const (
	defaultRuntimeDir = "/opt/node-mounts"
	// tokenDigestName is the file in that directory with the SHA-256 of the Pod's token.
	tokenDigestName = "token.sha256"

	// filesLinkName is sandboxd's --root-dir in the state directory: a symlink, which it resolves for each request.
	filesLinkName = "workdir"
)

// The environment variables that `runtime start` passes through sandboxd to each command.
const (
	programVariable  = "NODE_MOUNTS_SANDBOX"
	volumeVariable   = "NODE_MOUNTS_VOLUME"
	stateDirVariable = "NODE_MOUNTS_STATE_DIR"
)

func newRuntime(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "runtime",
		Short: "Run sandboxd, the runtime of agent-sandbox's SDK, in a warm Pod",
		Long: `sandboxd runs before the Pod is claimed, and each of its commands gets the mounts and
the keys of that moment. The chart's pools use these commands.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdline.FlagError(cmd, errors.New("a command is required: init, start, run or pause"))
		},
	}
	cmd.AddCommand(newRuntimeInit(o), newRuntimeStart(o), newRuntimeRun(o), newRuntimePause(o))
	cmd.AddCommand(newRuntimeChown(o), newRuntimePack(o), newRuntimeUnpack(o), newRuntimeConnect(o), newRuntimeDiscard(o))
	return cmd
}

func newRuntimeInit(o *options) *cobra.Command {
	var dir, keyFile, podUID, sandboxd string
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Prepare the Pod, as an init container",
		Long: `Copy this binary and the digest of a new random token into a directory, and wait like wait.
Mount that directory into other containers only read-only.

Then publish the token, encrypted for the service, as this container's termination message.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			token, err := newPodToken(keyFile, podUID)
			if err != nil {
				return err
			}
			if err := copySelf(dir); err != nil {
				return cmdline.WithHint(fmt.Errorf("copy this binary: %w", err), "set --dir to the mountPath of a writable emptyDir")
			}
			if sandboxd != "" {
				if err := copyProgram(sandboxd, dir, "sandboxd"); err != nil {
					return fmt.Errorf("copy sandboxd: %w", err)
				}
			}
			if err := replaceFile(dir, tokenDigestName, []byte(token.digest), 0o644); err != nil {
				return fmt.Errorf("write the token's digest: %w", err)
			}
			err = waiter{volume: o.volume, timeout: defaultTimeout, log: cmd.ErrOrStderr()}.wait(cmd.Context())
			if err != nil {
				return err
			}
			if err := o.writeTerminationMessage(token.message); err != nil {
				return cmdline.WithHint(fmt.Errorf("publish the encrypted token: %w", err), "set --termination-log to the container's terminationMessagePath")
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&dir, "dir", defaultRuntimeDir, "the `directory` that the Pod's containers share")
	f.StringVar(&keyFile, "public-key-file", "", "the PEM `file` with the RSA public key of the service that uses the pool")
	f.StringVar(&sandboxd, "sandboxd", "", "copy this `file` into the directory too, as sandboxd")
	f.StringVar(&podUID, "pod-uid", "", "the Pod's metadata.uid")
	return cmd
}

func newRuntimeStart(o *options) *cobra.Command {
	var dir, stateDir string
	cmd := &cobra.Command{
		Use:   "start [flags] -- SANDBOXD [ARG...]",
		Short: "Run sandboxd, as the container's first process",
		Long: `Start sandboxd at once, and give it --root-dir and --auth-token-sha256. Pass signals on
to it, reap orphans, and exit with its status. In the root image, root start does those three.`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, argv []string) error {
			digest, err := os.ReadFile(filepath.Join(dir, tokenDigestName))
			if err == nil && len(digest) == 0 { // sandboxd would then serve everyone
				err = errors.New("the file is empty")
			}
			if err != nil {
				return cmdline.Usage(fmt.Errorf("read the token's digest: %w", err), "run `runtime init` in an init container, with the same --dir")
			}
			if err := confineFiles(stateDir, initialFilesDir(stateDir, o.volume)); err != nil {
				return cmdline.WithHint(err, "set --state-dir to the mountPath of a writable emptyDir")
			}
			err = setEnv(map[string]string{programVariable: filepath.Join(dir, binaryName), volumeVariable: o.volume, stateDirVariable: stateDir})
			if err != nil {
				return err
			}
			flags := []string{"--root-dir=" + filesLinkName, "--auth-token-sha256=" + string(digest)}
			// Go's flag package ignores the flags after an argument, so ours come first.
			return runSandboxd(cmd.Context(), stateDir, exec.Command(argv[0], slices.Concat(flags, argv[1:])...))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultRuntimeDir, "the `directory` that init has filled")
	cmd.Flags().StringVar(&stateDir, "state-dir", "/run/node-mounts", "a writable `directory`")
	return cmd
}

// runSandboxd keeps our directories out of sandboxd's command line, where `pkill -f node` would match them.
func runSandboxd(ctx context.Context, stateDir string, sandboxd *exec.Cmd) error {
	sandboxd.Args[0] = filepath.Base(sandboxd.Path)
	if err := enter(stateDir, podAccount()); err != nil {
		return err
	}
	if isRootContainer() { // the launcher has started this process
		return fmt.Errorf("exec %s: %w", sandboxd.Path, unix.Exec(sandboxd.Path, sandboxd.Args, os.Environ()))
	}
	return supervise(ctx, sandboxd, boundingSet(), func() error { return nil })
}

// initialFilesDir returns the --root-dir with which sandboxd starts. That must exist, and contain the workdir that follows, because
// sandboxd copies and moves files only beneath it. After a restart, the SDK may repeat a request without another command.
func initialFilesDir(stateDir, volume string) string {
	previous, err := os.Readlink(filepath.Join(stateDir, filesLinkName))
	if err != nil {
		return "/" // no command has run, so no request is on its way
	}
	if err := unix.Access(previous+"/", unix.X_OK); err != nil {
		return volume // it is read-only, so a write fails, and is not lost with the container
	}
	return previous
}

// confineFiles makes dir the only directory that sandboxd's calls for files can reach.
func confineFiles(stateDir, dir string) error {
	if err := replaceSymlink(stateDir, filesLinkName, dir); err != nil {
		return fmt.Errorf("set the --root-dir of sandboxd: %w", err)
	}
	return nil
}

// replaceSymlink makes name in dir a symlink to target. Several processes may call it at once.
func replaceSymlink(dir, name, target string) error {
	link := filepath.Join(dir, name)
	if current, _ := os.Readlink(link); current == target {
		return nil
	}
	temp := link + "." + rand.Text()
	if err := os.Symlink(target, temp); err != nil {
		return err
	}
	return os.Rename(temp, link)
}

func setEnv(variables map[string]string) error {
	for name, value := range variables {
		if err := os.Setenv(name, value); err != nil {
			return fmt.Errorf("set the variable %s: %w", name, err)
		}
	}
	return nil
}
