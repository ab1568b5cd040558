// Package bridgecmd is the command line of node-mounts-bridge.
package bridgecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/replayer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

type settings struct {
	relayURL, bridge, mode string
	token, tokenURL        string
	caFile                 string
	replayerFD             int
	wait                   time.Duration
	mount                  bridgefs.Options
}

// Command returns the command, for generating the reference documentation.
func Command() *cobra.Command { return newCommand("", new(settings), nil) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	if wasReplayer := replayer.Main(args); wasReplayer {
		return 0
	}
	s := &settings{token: os.Getenv(admin.TokenVariable), mount: bridgefs.Options{Log: stderr}}
	cmd := newCommand(version, s, func(cmd *cobra.Command) error { return s.run(cmd.Context(), stdout) })
	err := cmdline.Run(cmd, args, stdout, stderr)
	return exitStatus(err)
}

func exitStatus(err error) int {
	refused, isRefused := errors.AsType[*conn.RefusedError](err)
	wasAlreadyRevoked := isRefused && refused.Status == conn.StatusRevoked
	switch {
	case errors.Is(err, conn.ErrRevoked), wasAlreadyRevoked:
		return admin.ExitRevoked
	case isRefused:
		return admin.ExitRefused
	case errors.Is(err, bridgefs.ErrNoFUSE):
		return admin.ExitNoFUSE
	}
	return cmdline.ExitCode(err)
}

func newCommand(version string, s *settings, run func(*cobra.Command) error) *cobra.Command {
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-bridge --relay-url URL --bridge-uid UID FOLDER",
		Short: "Mount a folder shared from a user's computer",
		Long: `node-mounts-bridge mounts a folder that a user shares with "node-mounts share".
That command prints the relay, the bridge and the token; pass the token in the
environment variable ` + admin.TokenVariable + `.

The first line it prints is {"status":"connected"}, or {"status":"failed"} with a
reason. It then runs until the folder is unmounted or no longer shared. While the
computer cannot be reached, calls wait for the share's --stall-timeout, and then
fail.`,
		Example: `  ` + admin.TokenVariable + `=… node-mounts-bridge --relay-url wss://relay.example.org/bridges/b7 --bridge-uid b7 /mnt/thesis`,
		Args:    cobra.ArbitraryArgs, // checked by validate
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := s.validate(args); err != nil {
				return cmdline.FlagError(cmd, err)
			}
			return run(cmd)
		},
	}, version)

	f := cmd.Flags()
	f.StringVar(&s.relayURL, "relay-url", "", "URL of the bridge on the relay, wss://HOST/bridges/UID")
	f.StringVar(&s.bridge, "bridge-uid", "", "UID of the bridge")
	f.StringVar(&s.caFile, "relay-ca-file", "", "PEM file with CA certificates to trust for the relay, in addition to the system's")
	f.StringVar(&s.mode, "mode", "rw", "rw or ro")
	f.IntVar(&s.mount.UID, "uid", os.Getuid(), "user that owns the files in the sandbox")
	f.IntVar(&s.mount.GID, "gid", os.Getgid(), "group that owns the files in the sandbox")
	f.StringVar(&s.tokenURL, "token-url", "", "URL to fetch the token from before each connection; "+admin.TokenVariable+" is sent as the Authorization header")
	f.IntVar(&s.mount.FuseFD, "fuse-fd", 0, "file descriptor of /dev/fuse for an existing mount, instead of FOLDER")
	f.IntVar(&s.replayerFD, "replayer-fd", 0, "with --fuse-fd, file descriptor of a socket to the process that raises inotify events")
	f.StringVar(&s.mount.SandboxOnly.Dir, "sandbox-only-dir", "", "directory under which sandbox-only files are stored until the folder is unmounted, instead of $TMPDIR")
	f.Uint64Var(&s.mount.SandboxOnly.Size, "sandbox-only-size", 5<<30, "size limit of all sandbox-only directories, in `bytes`")
	f.IntVar((*int)(&s.mount.SandboxOnly.Threshold), "eviction-threshold", 0, "sandbox-only files leave this `percent` of their disk free, plus a margin; 0 lets them fill it")
	f.DurationVar(&s.wait, "wait", 30*time.Second, "how long to wait at startup for the computer that shares the folder")
	return cmd
}

func (s *settings) validate(args []string) error {
	switch {
	case s.relayURL == "" || s.bridge == "":
		return errors.New("--relay-url and --bridge-uid are required")
	case !strings.HasPrefix(s.relayURL, "wss://") && !strings.HasPrefix(s.relayURL, "ws://"):
		return errors.New("--relay-url must begin with wss://")
	case path.Base(s.relayURL) != s.bridge:
		return errors.New("--relay-url does not match --bridge-uid: it must end in /bridges/UID")
	case s.mode != "ro" && s.mode != "rw":
		return fmt.Errorf("--mode %.80q: must be rw or ro", s.mode)
	case s.mount.SandboxOnly.Threshold < 0:
		return errors.New("--eviction-threshold must not be negative")
	case s.token == "":
		return errors.New(admin.TokenVariable + " is not set: set it to the mount token")
	case s.mount.FuseFD == 0 && len(args) != 1:
		return errors.New("specify exactly one FOLDER as the mount point")
	case s.mount.FuseFD != 0 && len(args) != 0:
		return errors.New("--fuse-fd and FOLDER are mutually exclusive")
	}
	if dir := s.mount.SandboxOnly.Dir; dir != "" {
		if info, err := os.Stat(dir); err != nil || !info.IsDir() {
			return fmt.Errorf("--sandbox-only-dir %q: not a directory", dir)
		}
	}
	if s.tokenURL == "" {
		if _, _, err := conn.SplitToken(s.token); err != nil {
			return err
		}
	}
	if len(args) == 1 {
		s.mount.MountPoint = args[0]
	}
	s.mount.ReadOnly = s.mode == "ro"
	return nil
}

var errNoClient = errors.New("the computer that shares the folder is not connected")

func (s *settings) run(ctx context.Context, stdout io.Writer) error {
	httpClient, err := conn.NewHTTPClient(s.caFile)
	if err != nil {
		return err
	}
	s.mount.Replayer, err = s.openReplayer()
	if err != nil {
		return fmt.Errorf("start the process that raises inotify events: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	waitTimer := time.AfterFunc(s.wait, func() { cancel(errNoClient) })
	connected := false
	s.mount.Connected = func() {
		connected = waitTimer.Stop()
		printStatus(stdout, "connected", nil)
	}
	var lastDialErr error
	s.mount.Dial = func(ctx context.Context) (c *conn.Conn, err error) {
		defer func() { lastDialErr = err }()
		token, err := s.currentToken(ctx)
		if err != nil {
			return nil, err
		}
		return conn.Dial(ctx, httpClient, s.relayURL, token, conn.RoleMount)
	}
	err = bridgefs.Serve(ctx, s.mount)
	switch {
	case errors.Is(err, errNoClient) && errors.Is(lastDialErr, conn.ErrRelayUnreachable):
		err = cmdline.WithHint(lastDialErr, "check that the relay is running and that --relay-url is correct")
	case errors.Is(err, errNoClient):
		err = cmdline.WithHint(errNoClient, "run `node-mounts share` on that computer, or raise --wait")
	case errors.Is(err, context.Canceled):
		err = nil // stopped by a signal
	}
	if err != nil && !connected {
		printStatus(stdout, "failed", err)
	}
	return err
}

// openReplayer returns the socket to the replayer, which it starts unless the parent process has passed one.
// The result is nil for a mount that has no replayer.
func (s *settings) openReplayer() (*os.File, error) {
	if s.replayerFD != 0 {
		return os.NewFile(uintptr(s.replayerFD), "replayer"), nil
	}
	if s.mount.MountPoint == "" || s.mount.ReadOnly {
		return nil, nil
	}
	return replayer.Start(s.mount.MountPoint)
}

// Limits for fetching the token from --token-url. maxTokenSize is in bytes.
const (
	tokenTimeout = 10 * time.Second
	maxTokenSize = 64 << 10
)

// currentToken returns the mount token. With --token-url it fetches the token on every call,
// because it may have been renewed.
func (s *settings) currentToken(ctx context.Context) (string, error) {
	if s.tokenURL == "" {
		return s.token, nil
	}
	ctx, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.tokenURL, http.NoBody)
	if err != nil {
		return "", err
	}
	req.Header.Set("Authorization", s.token)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", fmt.Errorf("fetch the token: %w", err)
	}
	defer resp.Body.Close()
	var body admin.TokenResponse
	err = json.NewDecoder(io.LimitReader(resp.Body, maxTokenSize)).Decode(&body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("fetch the token: %s", resp.Status)
	}
	return body.Token, nil
}

// printStatus prints the result of mounting as one line of JSON, for the parent process.
func printStatus(stdout io.Writer, status string, err error) {
	line := struct {
		Status string `json:"status"`
		Reason string `json:"reason,omitempty"`
	}{Status: status}
	if err != nil {
		line.Reason = err.Error()
	}
	_ = json.NewEncoder(stdout).Encode(line) // fails only if stdout is closed
}
