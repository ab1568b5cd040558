package agentcmd

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/usertext"
)

// settings are the configuration file and the flags, which say where this agent runs.
type settings struct {
	agentconfig.Config

	file, relayHost                                     string
	node, kubeconfig, endpoint, layoutFile, storeSocket string
}

func (s *settings) addConfigFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&s.file, "config", agentconfig.Path, "configuration file, which the chart renders from its values")
}

// load reads the configuration file.
func (s *settings) load() error {
	data, err := os.ReadFile(s.file)
	if err != nil {
		return configError(err)
	}
	s.Config, err = agentconfig.Parse(data)
	if err != nil {
		return configError(err)
	}
	s.Relay.Host = cmp.Or(s.relayHost, s.Relay.Host)
	if err := s.Validate(); err != nil {
		return usageError(err, "correct --relay-host")
	}
	return nil
}

func configError(err error) error {
	return usageError(fmt.Errorf("read the configuration: %w", err), "correct the Helm value of that name, or the file that --config names")
}

// sharedVolumePath returns the mount point of the first shared volume, or "" if there is none.
func (s settings) sharedVolumePath() string {
	if s.SharedVolume.ClaimName == "" {
		return ""
	}
	return s.SharedVolume.MountPath
}

// storeSocketPath returns the socket of the store proxy, or "" if the store is not in a bucket.
func (s settings) storeSocketPath() string {
	if s.Store.URL == "" {
		return ""
	}
	return s.storeSocket
}

func (s settings) owner() grant.Owner {
	owner, _ := grant.ParseOwner(s.Pods.Owner) // validated
	return owner
}

func (s settings) evictionThreshold() diskspace.Threshold {
	return diskspace.Threshold(s.Agent.EvictionThreshold)
}

func (s settings) policy() (pol plan.Policy, err error) {
	pol = plan.Policy{
		Node: s.node, MaxPerPod: s.Agent.MaxMountsPerPod, MaxPerNode: s.Agent.MaxMountsPerNode,
		VolumeName: s.Pods.VolumeName, SandboxedRuntimes: s.Pods.SandboxedRuntimes,
		Credentials: s.Credentials, Owner: s.owner(), EnabledKinds: map[grant.Kind]bool{}, Store: s.Store.Bucket(),
		LacksStore: s.StoreName() == "",
	}
	for _, k := range grant.Kinds() {
		pol.EnabledKinds[k.Kind] = s.Enabled(k.Kind)
	}
	pol.SELinux, _, err = procs.New(procDir).SELinux()
	return pol, err
}

// nfsConfig returns the configuration of the NFS mounter, which relies on hostPID.
func (s settings) nfsConfig() (delivery.NFS, error) {
	servers, err := delivery.ParseServers(s.Kinds.NFS.Servers)
	if err != nil {
		return delivery.NFS{}, usageError(fmt.Errorf("kinds.nfs.servers: %w", err), "list host names, addresses and CIDRs")
	}
	return delivery.NFS{Servers: servers, SoftTimeout: s.Kinds.NFS.Timeout.Duration, HostProc: delivery.HostProc, Resolve: lookupHost}, nil
}

// holderSettings returns the settings for holders, whether or not their kinds are enabled: the holders of an
// earlier configuration must still be released.
func (s settings) holderSettings() delivery.HolderSettings {
	holders := delivery.HolderSettings{Root: filepath.Join(s.Agent.Root, "holders"), Processes: procs.New(procDir), HostMounts: hostMounts(procDir)}
	holders.AllowCachedImages = s.Kinds.Image.AllowCached
	nodeInit := filepath.Join(procDir, "1") // with hostPID
	holders.RuntimeNamespace = filepath.Join(nodeInit, "ns", "mnt")
	for _, dir := range s.Kinds.Image.ContainerdDirs {
		holders.ContentStores = append(holders.ContentStores, filepath.Join(nodeInit, "root", dir, "io.containerd.content.v1.content"))
	}
	return holders
}

// readCA returns the PEM certificates in a file, or nil if path is empty. group is the file's group of values.
func readCA(group, path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	pem, err := usertext.ReadFile(path)
	if err != nil {
		return nil, withHint(fmt.Errorf("read %s.caFile: %w", group, err), "the ConfigMap that %s.caConfigMap names must have the key ca.crt", group)
	}
	return pem, nil
}
