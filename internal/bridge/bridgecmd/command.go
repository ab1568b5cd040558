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
	"github.com/datalayer/node-mounts/internal/cmdline"
)

type settings struct {
	relayURL, bridge, mode string
	token, tokenURL        string
	caFile                 string
	wait                   time.Duration
	mount                  bridgefs.Options
}

// Command is the command, for its reference.
func Command() *cobra.Command { return command("", new(settings), nil) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	s := &settings{token: os.Getenv(admin.TokenVariable), mount: bridgefs.Options{Log: stderr}}
	cmd := command(version, s, func(cmd *cobra.Command) error { return s.run(cmd.Context(), stdout) })
	return exitStatus(cmdline.Run(cmd, args, stdout, stderr))
}

func exitStatus(err error) int {
	var refused *conn.RefusedError
	switch {
	case errors.Is(err, conn.ErrRevoked), errors.As(err, &refused) && refused.Status == conn.StatusRevoked:
		return admin.ExitRevoked
	case errors.As(err, &refused):
		return admin.ExitRefused
	case errors.Is(err, bridgefs.ErrNoFUSE):
		return admin.ExitNoFUSE
	}
	return cmdline.ExitCode(err)
}

func command(version string, s *settings, run func(*cobra.Command) error) *cobra.Command {
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-bridge --relay-url URL --bridge-uid UID FOLDER",
		Short: "Mount a folder of somebody's computer",
		Long: `node-mounts-bridge mounts a folder that somebody shares with "node-mounts share".
That command prints the relay, the bridge and the token; the token goes into the
variable ` + admin.TokenVariable + `.

The first line it prints is {"status":"connected"}, or {"status":"failed"} with a
reason. It then runs until the folder is unmounted or no longer shared. While the
computer cannot be reached, every access to the folder fails.`,
		Example: `  ` + admin.TokenVariable + `=… node-mounts-bridge --relay-url wss://relay.example.org/bridges/b7 --bridge-uid b7 /mnt/thesis`,
		Args:    cobra.ArbitraryArgs, // see check
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := s.validate(args); err != nil {
				return cmdline.FlagError(cmd, err)
			}
			return run(cmd)
		},
	}, version)

	f := cmd.Flags()
	f.StringVar(&s.relayURL, "relay-url", "", "where the relay has the bridge, wss://HOST/bridges/UID")
	f.StringVar(&s.bridge, "bridge-uid", "", "the bridge")
	f.StringVar(&s.caFile, "relay-ca-file", "", "certificates in PEM that the relay is trusted by beside the system's")
	f.StringVar(&s.mode, "mode", "rw", "rw or ro")
	f.IntVar(&s.mount.UID, "uid", os.Getuid(), "user that the files belong to in the sandbox")
	f.IntVar(&s.mount.GID, "gid", os.Getgid(), "group that the files belong to in the sandbox")
	f.StringVar(&s.tokenURL, "token-url", "", "where the token is asked for at each connection; "+admin.TokenVariable+" is sent as Authorization")
	f.IntVar(&s.mount.FuseFD, "fuse-fd", 0, "descriptor of /dev/fuse whose mount was made already; then there is no FOLDER")
	f.DurationVar(&s.wait, "wait", 30*time.Second, "how long to wait at first for whoever shares the folder")
	return cmd
}

func (s *settings) validate(args []string) error {
	switch {
	case s.relayURL == "" || s.bridge == "":
		return errors.New("--relay-url and --bridge-uid are needed")
	case !strings.HasPrefix(s.relayURL, "wss://") && !strings.HasPrefix(s.relayURL, "ws://"):
		return errors.New("--relay-url begins with wss://")
	case path.Base(s.relayURL) != s.bridge:
		return errors.New("--relay-url is of another bridge: it ends in /bridges/UID")
	case s.mode != "ro" && s.mode != "rw":
		return fmt.Errorf("--mode %.80q: it is one of rw, ro", s.mode)
	case s.token == "":
		return errors.New(admin.TokenVariable + " is not set: it has the token")
	case s.mount.FuseFD == 0 && len(args) != 1:
		return errors.New("name one FOLDER to mount at")
	case s.mount.FuseFD != 0 && len(args) != 0:
		return errors.New("with --fuse-fd there is no FOLDER")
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

var errNoClient = errors.New("nobody shares the folder now")

func (s *settings) run(ctx context.Context, stdout io.Writer) error {
	client, err := conn.NewHTTPClient(s.caFile)
	if err != nil {
		return err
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
		return conn.Dial(ctx, client, s.relayURL, token, conn.RoleMount)
	}
	err = bridgefs.Serve(ctx, s.mount)
	switch {
	case errors.Is(err, errNoClient) && errors.Is(lastDialErr, conn.ErrRelayUnreachable):
		err = cmdline.WithHint(lastDialErr, "see whether the relay runs, and whether --relay-url is right")
	case errors.Is(err, errNoClient):
		err = cmdline.WithHint(errNoClient, "run `node-mounts share` on the computer that has it, or raise --wait")
	case errors.Is(err, context.Canceled):
		err = nil // it was told to end
	}
	if err != nil && !connected {
		printStatus(stdout, "failed", err)
	}
	return err
}

// tokenTime bounds the wait for a token, and longestToken is in bytes.
const (
	tokenTimeout = 10 * time.Second
	maxTokenSize = 64 << 10
)

// currentToken is the token that counts now: it may have been renewed.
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
		return "", fmt.Errorf("ask for the token: %w", err)
	}
	defer resp.Body.Close()
	var body admin.TokenResponse
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxTokenSize)).Decode(&body); err != nil || resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("ask for the token: %s", resp.Status)
	}
	return body.Token, nil
}

// printStatus prints what became of the mount, for programs.
func printStatus(stdout io.Writer, status string, err error) {
	line := struct {
		Status string `json:"status"`
		Reason string `json:"reason,omitempty"`
	}{Status: status}
	if err != nil {
		line.Reason = err.Error()
	}
	_ = json.NewEncoder(stdout).Encode(line) // nobody reads it
}
