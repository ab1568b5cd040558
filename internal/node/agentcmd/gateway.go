package agentcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

const (
	// gatewayTimeout covers the probe of the shared volume and reading the mount table.
	gatewayTimeout = 20 * time.Second
	// maxResponseBytes is enough for 20,000 mounts with long sources.
	maxResponseBytes = 64 << 20
)

func newGateway() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "gateway",
		Short: "Print the running agent's view of its node",
		Long: `gateway prints the state of the agent in this container as JSON: its readiness,
the node's properties, and the mounts of each Pod. The output contains paths and
Secret names, so the agent serves it only on loopback: run this command in the
agent's container.`,
		Example: `  kubectl -n node-mounts-system exec ds/datalayer-node-mounts -c driver -- node-mounts-agent gateway`,
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := s.load(); err != nil {
				return err
			}
			return printGateway(cmd.Context(), cmd.OutOrStdout(), s.Agent.HealthPort)
		},
	}
	s.addConfigFlag(cmd)
	return cmd
}

func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageError(fmt.Errorf("unexpected argument %.80q", args[0]), "see %s --help", cmd.CommandPath())
	}
	return nil
}

func printGateway(ctx context.Context, out io.Writer, port int) error {
	ctx, cancel := context.WithTimeout(ctx, gatewayTimeout)
	defer cancel()
	url := "http://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) + "/gateway"
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	// This Transport ignores HTTP_PROXY, which must not redirect the request.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	const hint = "is an agent running in this container, and is its agent.healthPort %d?"
	resp, err := client.Do(req)
	if os.IsTimeout(err) {
		return cmdline.Timeout(fmt.Errorf("query the agent: %w", err), "the agent does not respond: check its log")
	}
	if err != nil {
		return withHint(fmt.Errorf("query the agent: %w", err), hint, port)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	switch {
	case err != nil:
		return withHint(fmt.Errorf("read the agent's response: %w", err), "retry")
	case resp.StatusCode != http.StatusOK:
		return withHint(fmt.Errorf("the agent responded with %s: %.200s", resp.Status, strings.TrimSpace(string(body))), hint, port)
	case !json.Valid(body):
		return withHint(errors.New("the response is not JSON, so the server is not an agent"), hint, port)
	}
	_, err = out.Write(body)
	return err
}
