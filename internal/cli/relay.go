package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// relayTimeout limits a relay command.
const relayTimeout = time.Minute

// newRelayClient returns a client for the relay at address, with the token from the environment.
func newRelayClient(address, caFile string) (admin.Client, error) {
	address = usertext.Value(address)
	c := admin.Client{URL: address, Token: usertext.Value(os.Getenv(relayTokenVariable))}
	switch {
	case address == "":
		return c, cmdline.Usage(errors.New("no relay is configured"), "set "+relayVariable+" or --relay to its address; `node-mounts-relay --help` explains how to run one")
	case !strings.HasPrefix(address, "http://") && !strings.HasPrefix(address, "https://"):
		return c, cmdline.Usage(fmt.Errorf("the relay's address %.200q must start with https://", address), "use http:// for a relay without TLS")
	case c.Token == "":
		return c, cmdline.Usage(errors.New(relayTokenVariable+" is not set"), "set it to your token, which the relay's admin creates with `node-mounts relay issue-token`")
	}
	var err error
	c.HTTP, err = conn.NewHTTPClient(caFile)
	return c, err
}

// relayAction is the body of a relay command.
type relayAction func(ctx context.Context, relay admin.Client, args []string) error

// withRelay adds the flags that select the relay to cmd, and makes it run action.
func withRelay(cmd *cobra.Command, action relayAction) *cobra.Command {
	address := cmd.Flags().String("relay", os.Getenv(relayVariable), "address of the relay, https://HOST")
	caFile := cmd.Flags().String("relay-ca-file", os.Getenv(relayCAVariable), "PEM file with additional CA certificates for the relay")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		relay, err := newRelayClient(*address, *caFile)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), relayTimeout)
		defer cancel()
		err = action(ctx, relay, args)
		if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
			return cmdline.WithHint(err, "if the relay uses a private CA, pass its certificate with --relay-ca-file")
		}
		if _, ok := errors.AsType[*url.Error](err); ok {
			return cmdline.WithHint(err, "check "+relayVariable)
		}
		return err
	}
	return cmd
}

func newRelayCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "relay",
		Short: "Manage the shared folders and user tokens of a relay",
		Long: `Set ` + relayVariable + ` to the relay's address, and ` + relayTokenVariable + ` to a token.
A user token reaches only that user's bridges. The admin token reaches all, and issues
and revokes user tokens.`,
		Args: cobra.NoArgs,
	}
	cmd.AddCommand(newRelayList(), newRelayRevoke(), newRelayIssueToken(), newRelayRevokeTokens())
	return cmd
}

func newRelayList() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List your bridges, or with the admin token all",
		Args:  cmdline.ArgsBetween(0, 0, ""),
	}
	var output printer.Format
	output.AddFlag(cmd, printer.Table, printer.JSON, printer.YAML)
	return withRelay(cmd, func(ctx context.Context, relay admin.Client, _ []string) error {
		list, err := relay.List(ctx)
		switch {
		case err != nil:
			return err
		case output.IsStructured():
			return printer.WriteDocument(cmd.OutOrStdout(), output, list)
		case len(list.Bridges) == 0:
			fmt.Fprintln(cmd.ErrOrStderr(), "no bridges")
			return nil
		}
		var rows [][]string
		for _, b := range list.Bridges {
			rows = append(rows, []string{b.UID, b.Owner, b.Folder, b.Mode, strconv.Itoa(b.Clients), strconv.Itoa(b.Mounts), b.Expires.Format(time.RFC3339)})
		}
		return cmdline.WriteTable(cmd.OutOrStdout(), []string{"UID", "OWNER", "FOLDER", "MODE", "CLIENTS", "MOUNTS", "EXPIRES"}, rows)
	})
}

func newRelayRevoke() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke UID",
		Short: "Revoke a bridge, which ends its share",
		Args:  cmdline.ArgsBetween(1, 1, "the UID of a bridge"),
	}
	return withRelay(cmd, func(ctx context.Context, relay admin.Client, args []string) error {
		if err := relay.Revoke(ctx, args[0]); err != nil {
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "revoked the bridge %s\n", args[0])
		return nil
	})
}

func newRelayIssueToken() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "issue-token USER",
		Short: "Print a new token for a user (needs the admin token)",
		Long: `issue-token prints a token with which USER can share folders, and list and revoke their
own bridges. USER consists of lower-case letters, digits and dashes. Earlier tokens of
USER stay valid.`,
		Example: `  node-mounts relay issue-token ada --for 720h`,
		Args:    cmdline.ArgsBetween(1, 1, "a USER"),
	}
	var output printer.Format
	output.AddFlag(cmd, printer.Text, printer.JSON, printer.YAML)
	duration := cmd.Flags().Duration("for", 90*24*time.Hour, "lifetime of the token, at most 365 days")
	checkDuration(cmd, "for", time.Second, forever)
	return withRelay(cmd, func(ctx context.Context, relay admin.Client, args []string) error {
		issued, err := relay.IssueToken(ctx, args[0], admin.TokenRequest{TTLSeconds: int64(*duration / time.Second)})
		switch {
		case err != nil:
			return err
		case output.IsStructured():
			return printer.WriteDocument(cmd.OutOrStdout(), output, issued)
		}
		fmt.Fprintln(cmd.OutOrStdout(), cmdline.Sanitize(issued.Token))
		fmt.Fprintf(cmd.ErrOrStderr(), "the token of %s expires at %s\n", args[0], issued.Expires.Format(time.RFC3339))
		return nil
	})
}

func newRelayRevokeTokens() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke-tokens USER",
		Short: "Revoke all tokens and bridges of a user (needs the admin token)",
		Args:  cmdline.ArgsBetween(1, 1, "a USER"),
	}
	return withRelay(cmd, func(ctx context.Context, relay admin.Client, args []string) error {
		if err := relay.RevokeTokens(ctx, args[0]); err != nil {
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "revoked the tokens and bridges of %s\n", args[0])
		return nil
	})
}
