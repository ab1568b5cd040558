package agentcmd

import (
	"log/slog"
	"maps"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

func bridgeVariables() map[string]string {
	return map[string]string{
		"DATALAYER_NODE_MOUNT_GATEWAY_LOCAL_BRIDGES": "true", "DATALAYER_NODE_MOUNT_GATEWAY_RELAY_HOST": "Relay.example.org",
		"DATALAYER_NODE_MOUNT_GATEWAY_INSECURE_RELAY": "true", "DATALAYER_NODE_MOUNT_GATEWAY_RELAY_CA_FILE": "/etc/ca.pem",
		"DATALAYER_NODE_MOUNT_GATEWAY_SANDBOX_ONLY_SIZE": "1Gi",
	}
}

func bridgeFlags() map[string]string {
	return map[string]string{"local-bridges": "false", "relay-host": "other:9402", "allow-insecure-relay": "false", "relay-ca-file": "/other.pem", "sandbox-only-size": "0"}
}

func TestLocalBridgesNeedASupervisorSecretsAndARelay(t *testing.T) {
	all := map[string]string{"node-id": "a", "local-bridges": "true", "supervisor": "/run/supervisor.sock", "credentials": "true", "relay-host": "relay.example.org"}
	s := settle(t, all, nil)
	pol, err := policy(s)
	if err != nil {
		t.Fatal(err)
	}
	cfg := delivery.Config{Log: slog.New(slog.DiscardHandler)}
	if err := s.configureProcessMounts(t.Context(), &cfg, nil, found); err != nil {
		t.Fatal(err)
	}
	if !pol.EnabledKinds[grant.KindLocalBridge] || cfg.Runners[grant.KindLocalBridge] == nil || cfg.Runners[grant.KindCloudStorage] != nil {
		t.Errorf("served %v, runners %v", pol.EnabledKinds, cfg.Runners)
	}
	for flag, off := range map[string]string{"supervisor": "", "credentials": "false", "relay-host": ""} {
		less := maps.Clone(all)
		less[flag] = off
		_, err := resolve(lookup(less), lookup(nil))
		if cmdline.ExitCode(err) != cmdline.ExitUsage || !strings.Contains(err.Error(), "--local-bridges needs") {
			t.Errorf("without --%s: %v", flag, err)
		}
	}
}
