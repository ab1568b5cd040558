package agentcmd

import (
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

func holderOptions() []Option {
	return []Option{
		{
			Flag: "volumes", Env: "DATALAYER_NODE_MOUNT_GATEWAY_VOLUMES", Default: "false", Type: "true|false",
			Help: "enable the kind volume; requires the controller, which creates the holders",
			set:  func(s *settings, v string) error { return parseBool(&s.volumes, v) },
		},
		{
			Flag: "images", Env: "DATALAYER_NODE_MOUNT_GATEWAY_IMAGES", Default: "false", Type: "true|false",
			Help: "enable the kind image; requires the controller, and a cluster with image volumes",
			set:  func(s *settings, v string) error { return parseBool(&s.images, v) },
		},
	}
}

// holderSettings does not depend on whether the kinds are enabled: the holders of an earlier configuration must
// still be released.
func (s settings) holderSettings() delivery.HolderSettings {
	return delivery.HolderSettings{Root: filepath.Join(s.root, "holders"), Processes: procs.New(procDir), HostMounts: hostMounts(procDir)}
}
