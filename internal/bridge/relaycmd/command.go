// Package relaycmd is the command line of node-mounts-relay.
package relaycmd

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/connlimit"
	"github.com/datalayer/node-mounts/internal/telemetry"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// maxPending is how many connections to each server may be open without having authenticated.
const maxPending = 1000

// Secrets are passed in the environment because any user can read a process's arguments.
const (
	keyVariable   = "NODE_MOUNTS_RELAY_KEY"
	adminVariable = "NODE_MOUNTS_RELAY_TOKEN"
)

// minSecretLen is in bytes.
const minSecretLen = 16

type settings struct {
	listen, metricsListen, certificate, certificateKey, logLevel string
	relay.Settings
}

// Command returns the command, for generating the reference documentation.
func Command() *cobra.Command { return command("", nil) }

// Main runs the command and returns its exit status.
func Main(version string, args []string, stdout, stderr io.Writer) int {
	err := cmdline.Run(command(version, os.LookupEnv), args, stdout, stderr)
	return cmdline.ExitCode(err)
}

func command(version string, env func(string) (string, bool)) *cobra.Command {
	var s settings
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-relay",
		Short: "Connect folders that people share with the sandboxes that mount them",
		Long: `node-mounts-relay connects "node-mounts share" with the mount in a sandbox. Both
dial out to it. It forwards their encrypted traffic and cannot read it.

` + adminVariable + ` is the admin token, which manages all bridges. Use it with
"node-mounts relay issue-token" to give each user a token of their own.
` + keyVariable + ` signs the tokens of users and bridges. They outlive this
process only if both it and --state are set.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.complete(env); err != nil {
				return cmdline.FlagError(cmd, err)
			}
			log, err := telemetry.NewLogger(cmd.ErrOrStderr(), s.logLevel)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--log-level %q: %w", s.logLevel, err))
			}
			s.Log = log
			return s.serve(cmd.Context(), log)
		},
	}, version)

	f := cmd.Flags()
	f.StringVar(&s.listen, "listen", ":9402", "`address` to listen on")
	f.StringVar(&s.metricsListen, "metrics-listen", ":9403", "`address` of /metrics, /healthz and /readyz, which fails while the relay is full or cannot write --state; empty disables them")
	f.StringVar(&s.URL, "url", "", "URL at which clients and mounts reach this relay, such as wss://relay.example.org; if empty, the address that the creator of a bridge used")
	f.StringVar(&s.StateFile, "state", "", "`file` that persists the bridges and users; if empty, they are lost when this process exits")
	f.StringVar(&s.certificate, "tls-cert", "", "`file` with the certificate, in PEM; empty disables TLS, for use behind an ingress")
	f.StringVar(&s.certificateKey, "tls-key", "", "`file` with the certificate's key, in PEM")
	f.IntVar(&s.Limits.Bridges, "max-bridges", 1000, "maximum `number` of bridges; 0 means unlimited, as for the other limits")
	f.IntVar(&s.Limits.BridgesPerOwner, "max-bridges-per-person", 100, "maximum `number` of bridges per owner, at which a new one replaces one whose client is gone; all bridges without an owner count as one person's")
	f.IntVar(&s.Limits.Connections, "max-connections", 4000, "maximum `number` of connections; each uses up to 100 KiB of memory")
	f.IntVar(&s.Limits.ConnectionsPerOwner, "max-connections-per-person", 400, "maximum `number` of connections to the bridges of one person")
	f.StringVar(&s.logLevel, "log-level", "info", "debug, info, warn or error")
	return cmd
}

// complete reads the secrets from the environment and validates the settings.
func (s *settings) complete(env func(string) (string, bool)) error {
	adminToken, _ := env(adminVariable)
	s.AdminToken = usertext.Value(adminToken) // as its clients do
	key, _ := env(keyVariable)
	switch {
	case len(s.AdminToken) < minSecretLen:
		return fmt.Errorf("%s is not set, or is shorter than %d characters", adminVariable, minSecretLen)
	case key != "" && len(key) < minSecretLen:
		return fmt.Errorf("%s is shorter than %d characters", keyVariable, minSecretLen)
	case key == "" && s.StateFile != "":
		return fmt.Errorf("with --state, %s must be set: otherwise the bridges' tokens are invalid after a restart", keyVariable)
	case s.URL != "" && !regexp.MustCompile(`^(ws|http)s?://[^/]`).MatchString(s.URL):
		return fmt.Errorf("--url %q must have the form wss://HOST", s.URL)
	case (s.certificate == "") != (s.certificateKey == ""):
		return errors.New("--tls-cert and --tls-key must be set together")
	}
	s.Key = []byte(key)
	if key == "" {
		s.Key = []byte(rand.Text())
	}
	return nil
}

func (s *settings) serve(ctx context.Context, log *slog.Logger) error {
	r, err := relay.New(s.Settings)
	if err != nil {
		return err
	}
	var config *tls.Config
	if s.certificate != "" {
		pair, err := tls.LoadX509KeyPair(s.certificate, s.certificateKey)
		if err != nil {
			return cmdline.WithHint(fmt.Errorf("read the certificate: %w", err), "--tls-cert and --tls-key must be PEM files; omit both behind an ingress")
		}
		config = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	}
	listener, err := net.Listen("tcp", s.listen)
	if err != nil {
		return cmdline.WithHint(err, "choose another address with --listen")
	}
	server := telemetry.NewServer(s.listen, r)
	listener = connlimit.LimitPending(server, listener, maxPending)
	server.TLSConfig = config
	server.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelDebug)
	serveErr := make(chan error, 2)
	metrics, err := s.serveMetrics(ctx, r, serveErr)
	if err != nil {
		return err
	}
	log.Info("listening", "address", listener.Addr().String(), "metrics", metrics)
	go func() {
		if config != nil {
			serveErr <- server.ServeTLS(listener, "", "")
		} else {
			serveErr <- server.Serve(listener)
		}
	}()
	select {
	case err := <-serveErr:
		return err
	case <-ctx.Done():
		log.Info("shutting down; clients and mounts will try to reconnect")
		_ = server.Close() // no new connections
		r.Close()
		return nil
	}
}

// serveMetrics starts the health and metrics server, which runs until the process exits, and
// returns its address.
func (s *settings) serveMetrics(ctx context.Context, r *relay.Relay, serveErr chan<- error) (string, error) {
	if s.metricsListen == "" {
		return "", nil
	}
	listener, err := net.Listen("tcp", s.metricsListen)
	if err != nil {
		return "", cmdline.WithHint(fmt.Errorf("serve metrics: %w", err), "choose another address with --metrics-listen, or set it to empty to disable metrics")
	}
	server := telemetry.NewServer(s.metricsListen, telemetry.Handler(telemetry.Deps{
		Alive: func() error { return nil },
		Ready: func() error {
			if ctx.Err() != nil {
				return errors.New("the relay is shutting down")
			}
			return r.Ready()
		},
		Registry: r.Metrics(),
	}))
	listener = connlimit.LimitPending(server, listener, maxPending) // both servers share the process's file descriptors
	go func() { serveErr <- server.Serve(listener) }()
	return listener.Addr().String(), nil
}
