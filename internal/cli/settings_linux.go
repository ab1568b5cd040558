package cli

import (
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/node/agentcmd"
)

// isSetting tells whether an argument is a setting of the agent's, none of which is a
// secret.
func isSetting(arg string) bool {
	name, _, _ := strings.Cut(strings.TrimPrefix(arg, "--"), "=")
	return strings.HasPrefix(arg, "--") && slices.ContainsFunc(agentcmd.Options(), func(o agentcmd.Option) bool { return o.Flag == name })
}
