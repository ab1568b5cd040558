package agentcmd

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/datalayer/node-mounts/internal/node/credentials"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
)

// bridgeSettings are the settings of the kind local-bridge.
type bridgeSettings struct {
	enabled, insecure bool
	relayHost         string
	caFile            string
	sandboxOnlySize   int64              // bytes
	owners            localbridge.Owners // set once the Kubernetes client exists
}

const (
	bridgeProgram = "/usr/local/bin/node-mounts-bridge"
	// bridgeMemory is the memory limit of one bridge's process, in bytes.
	bridgeMemory = 512 << 20
)

func bridgeOptions() []Option {
	return []Option{
		{
			Flag: "local-bridges", Env: "DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES", Default: "false", Type: "true|false",
			Help: "enable the kind local-bridge; requires the supervisor (--supervisor), Secrets (--credentials) and a relay (--relay-host)",
			set:  func(s *settings, v string) error { return parseBool(&s.bridges.enabled, v) },
		},
		{
			Flag: "relay-host", Env: "DATALAYER_NODE_MOUNT_GATEWAY_RELAY_HOST", Type: "host",
			Help: "host of the relay; bridges may connect to no other host",
			set: func(s *settings, v string) error {
				if strings.ContainsAny(v, "/@ ") {
					return errors.New("want HOST or HOST:PORT")
				}
				s.bridges.relayHost = strings.ToLower(v)
				return nil
			},
		},
		{
			Flag: "allow-insecure-relay", Env: "DATALAYER_NODE_MOUNT_GATEWAY_INSECURE_RELAY", Default: "false", Type: "true|false",
			Help: "allow Secrets to specify the relay without TLS (ws://)",
			set:  func(s *settings, v string) error { return parseBool(&s.bridges.insecure, v) },
		},
		{
			Flag: "relay-ca-file", Env: "DATALAYER_NODE_MOUNT_GATEWAY_RELAY_CA_FILE", Type: "path",
			Help: "PEM certificates to trust for the relay in addition to the system's; read at startup",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.bridges.caFile, v) },
		},
		{
			Flag: "sandbox-only-size", Env: "DATALAYER_NODE_MOUNT_GATEWAY_SANDBOX_ONLY_SIZE", Default: "5Gi", Type: "size",
			Help: "maximum disk usage of one bridge's sandbox-only directories in the supervisor's cache; 0 allows none",
			set:  func(s *settings, v string) error { return parseSize(&s.bridges.sandboxOnlySize, v, 0) },
		},
	}
}

func (s settings) bridgeRunner(c *credentials.Endpoint) (*localbridge.Runner, error) {
	r := &localbridge.Runner{
		Program: bridgeProgram, RelayHost: s.bridges.relayHost, Insecure: s.bridges.insecure,
		Memory: bridgeMemory, Credentials: c, Owners: s.bridges.owners, SandboxOnlySize: s.bridges.sandboxOnlySize, EvictionThreshold: s.evictionThreshold,
	}
	if s.bridges.caFile == "" {
		return r, nil
	}
	var err error
	if r.CA, err = os.ReadFile(s.bridges.caFile); err != nil {
		return nil, withHint(fmt.Errorf("read --relay-ca-file: %w", err), "check the path, or unset it")
	}
	return r, nil
}
