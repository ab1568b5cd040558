package sandbox

import (
	"io"
	"net"

	"github.com/spf13/cobra"
)

// newRuntimeConnect lets the client reach a server in the sandbox through sandboxd, so the server needs no address but
// loopback, and no opening in the NetworkPolicy. node_mounts/sandboxes/_connection.py is the other side.
func newRuntimeConnect(o *options) *cobra.Command {
	return &cobra.Command{
		Use:              "connect PORT",
		Short:            "Connect stdin and stdout to a TCP port of loopback, and first write one byte",
		Hidden:           true, // only the client needs it
		Args:             cobra.ExactArgs(1),
		PersistentPreRun: o.runAsTool,
		RunE: func(cmd *cobra.Command, args []string) error {
			server, err := dialLoopback(cmd, args[0])
			if err != nil {
				return err
			}
			hideName()
			defer func() { _ = server.Close() }()
			if _, err := cmd.OutOrStdout().Write([]byte{'\n'}); err != nil {
				return err
			}
			go func() {
				_, _ = io.Copy(server, cmd.InOrStdin()) // the other direction reports a broken connection
				_ = server.(*net.TCPConn).CloseWrite()
			}()
			_, err = io.Copy(cmd.OutOrStdout(), server)
			return err
		},
	}
}

// dialLoopback tries both addresses, because a server that listens on "localhost" may have only one, and an image may
// lack that name.
func dialLoopback(cmd *cobra.Command, port string) (net.Conn, error) {
	var dialer net.Dialer
	server, err := dialer.DialContext(cmd.Context(), "tcp", "127.0.0.1:"+port)
	if err == nil {
		return server, nil
	}
	if server, ipv6Err := dialer.DialContext(cmd.Context(), "tcp", "[::1]:"+port); ipv6Err == nil {
		return server, nil
	}
	return nil, err
}
