package agentcmd

import (
	"fmt"
	"time"

	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// Limits of the NFS soft timeout. Below the minimum, writes to a merely busy server would fail. The
// maximum is the kernel's.
const (
	minNFSTimeout = time.Second
	maxNFSTimeout = 10 * time.Minute
)

// kindOptions returns the options for Secrets and NFS.
func kindOptions() []Option {
	return []Option{
		{
			Flag: "credentials", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CREDENTIALS", Default: "false", Type: "true|false",
			Help: "read Secrets that a grant names and its Pod owns; requires secrets: get",
			set:  func(s *settings, v string) error { return parseBool(&s.credentials, v) },
		},
		{
			Flag: "secrets", Env: "DATALAYER_NODE_MOUNT_GATEWAY_SECRETS", Default: "false", Type: "true|false",
			Help: "enable the kind secret (requires --credentials)",
			set:  func(s *settings, v string) error { return parseBool(&s.secrets, v) },
		},
		{
			Flag: "nfs", Env: "DATALAYER_NODE_MOUNT_GATEWAY_NFS", Default: "false", Type: "true|false",
			Help: "enable the kind nfs; requires hostPID",
			set:  func(s *settings, v string) error { return parseBool(&s.nfs, v) },
		},
		{
			Flag: "nfs-servers", Env: "DATALAYER_NODE_MOUNT_GATEWAY_NFS_SERVERS", Type: "list",
			Help: "hosts, addresses and CIDRs of the allowed NFS servers; empty allows any except the node itself and link-local addresses",
			set: func(s *settings, v string) (err error) {
				s.nfsServers, err = delivery.ParseServers(splitList(v))
				return err
			},
		},
		{
			Flag: "nfs-timeout", Env: "DATALAYER_NODE_MOUNT_GATEWAY_NFS_TIMEOUT", Default: delivery.DefaultSoftTimeout.String(), Type: "duration",
			Help: "how long I/O on an NFS mount waits for the server before it fails with EIO",
			set: func(s *settings, v string) error {
				d, err := time.ParseDuration(v)
				if err != nil || d < minNFSTimeout || d > maxNFSTimeout {
					return fmt.Errorf("want a duration from %s to %s", minNFSTimeout, maxNFSTimeout)
				}
				s.nfsTimeout = d
				return nil
			},
		},
	}
}

// nfsConfig returns the configuration of the NFS mounter, which relies on hostPID.
func (s settings) nfsConfig() delivery.NFS {
	return delivery.NFS{Servers: s.nfsServers, SoftTimeout: s.nfsTimeout, HostProc: delivery.HostProc, Resolve: lookupHost}
}
