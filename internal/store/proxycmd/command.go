// Package proxycmd is the command line of node-mounts-store, the store proxy. The command's main function supplies the
// bucket, so that this package links no cloud SDK.
package proxycmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// checkTimeout is how long the command check waits for its probe.
const checkTimeout = 20 * time.Second

// Bucket is the store's bucket. The texts of its errors reach tenants, and must have no credential.
type Bucket interface {
	storage.Storage
	// Probe tests that the bucket is reachable, and fences. Errors: storage.ErrCannotFence.
	Probe(ctx context.Context) error
	Close() error
}

// Location is what it takes to reach the bucket.
type Location struct {
	URL                    storeurl.URL
	CredentialsDir, CAFile string
}

// Opener returns the bucket. It must need neither the network nor the files of l yet.
type Opener func(ctx context.Context, l Location, log *slog.Logger) (Bucket, error)

type settings struct {
	Location
	socket, healthAddress string
}

// Command returns the command, for generating the reference documentation.
func Command() *cobra.Command { return command("", nil) }

// Main runs the command and returns its exit status.
func Main(version string, open Opener, args []string, stdout, stderr io.Writer) int {
	err := cmdline.Run(command(version, open), args, stdout, stderr)
	return cmdline.ExitCode(err)
}

func command(version string, open Opener) *cobra.Command {
	var s settings
	var url, logLevel string
	cmd := cmdline.SetupRoot(&cobra.Command{
		Use:   "node-mounts-store",
		Short: "Serve the store's bucket to the node agent or the workspace controller",
		Long: `node-mounts-store is the store proxy. It runs beside the node agent and the workspace
controller, without privileges, and alone has the bucket's credentials. Only root and
its own user may use its socket.

It serves nothing until a probe has shown that the bucket refuses to overwrite a file.
Until then it repeats the probe, and responds with the reason. It never exits because
of the bucket or the credentials.

Large files wait for their upload in $TMPDIR, or else in /tmp.`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			s.URL, err = storeurl.Parse(url)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--url: %w", err))
			}
			log, err := telemetry.NewLogger(cmd.ErrOrStderr(), logLevel)
			if err != nil {
				return cmdline.FlagError(cmd, fmt.Errorf("--log-level %q: %w", logLevel, err))
			}
			log.Info("starting", "version", version, "url", s.URL.String(), "socket", s.socket)
			return s.run(cmd.Context(), open, log)
		},
	}, version)
	f := cmd.Flags()
	f.StringVar(&url, "url", "", "`URL` of the store, as in the Helm value store.url; required")
	f.StringVar(&s.socket, "socket", proxy.DefaultSocket, "`path` of the socket to listen on")
	f.StringVar(&s.CredentialsDir, "credentials-dir", "", "`directory` with the keys of the store's Secret; empty uses the cloud's workload identity")
	f.StringVar(&s.CAFile, "ca-file", "", "`file` with further certificate authorities for the bucket's endpoint, in PEM")
	f.StringVar(&s.healthAddress, "health-address", "", "`address` of /metrics, /healthz and /readyz, which do not depend on the bucket; empty disables them")
	f.StringVar(&logLevel, "log-level", "info", "debug, info, warn or error")
	cmd.AddCommand(checkCommand())
	return cmd
}

func checkCommand() *cobra.Command {
	client := proxy.Client{Timeout: checkTimeout}
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Have the running proxy probe its bucket",
		Long: `check has the store proxy in this container probe its bucket now. It exits with 0 if
the bucket is reachable and fences, with 3 if it cannot fence, and otherwise with 1.`,
		Example: `  kubectl -n node-mounts-system exec ds/datalayer-node-mounts -c store-proxy -- node-mounts-store check`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := client.Probe(cmd.Context())
			if errors.Is(err, storage.ErrCannotFence) {
				return cmdline.CheckFailed(err, "set store.url to a bucket with conditional writes, or keep the store on the shared volume")
			}
			if err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "the store's bucket is reachable, and fences")
			return nil
		},
	}
	cmd.Flags().StringVar(&client.Socket, "socket", proxy.DefaultSocket, "`path` of the proxy's socket")
	return cmd
}
