package controllercmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/internal/controller/bindings"
	"github.com/datalayer/node-mounts/internal/controller/holders"
)

const (
	defaultHolderLinger      = 5 * time.Minute
	defaultMaxIdleHolders    = 4
	defaultHolderGracePeriod = 10 * time.Minute
	defaultMaxMountsPerPod   = 32 // as in the agent
)

// holderFlags holds the flags that configure holders.
type holderFlags struct {
	config                         holders.Config
	resources, labels, annotations string // JSON
}

func (h *holderFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&h.config.Image, "holder-image", "", "`image` of the holder Pods, with sh, mkdir, rmdir and sleep; required for the kinds persistentVolumeClaim and image")
	f.StringVar(&h.config.Owner, "holder-owner", "", "`name` of the Role in each served namespace, or of the ClusterRole if all are served, with which the holders are deleted; required for the kinds persistentVolumeClaim and image")
	f.StringVar(&h.config.PriorityClass, "holder-priority-class", "", "`name` of the holders' PriorityClass, which should be above the tenants' and never preempt")
	f.DurationVar(&h.config.Linger, "holder-linger", defaultHolderLinger, "how long a holder is kept after its last grant is gone, unless it would keep a claim from other nodes")
	f.Uint16Var(&h.config.MaxIdlePerNode, "holder-max-idle-per-node", defaultMaxIdleHolders, "`number` of holders without a grant that a node keeps; the least recently used are deleted first")
	f.DurationVar(&h.config.GracePeriod, "holder-grace-period", defaultHolderGracePeriod, "how long an evicted holder keeps its volume for existing mounts, unless its tenants' grace period is longer")
	f.StringVar(&h.resources, "holder-resources", "{}", "requests and limits of a holder, as `JSON`; others are zero, or what a LimitRange demands")
	f.StringVar(&h.labels, "holder-labels", "{}", "additional labels of the holders, as `JSON`")
	f.StringVar(&h.annotations, "holder-annotations", "{}", "additional annotations of the holders, as `JSON`")
	f.StringSliceVar(&h.config.AllowAttach, "holder-allow-attach", nil, "CSI `drivers` of shared filesystems whose volumes are accepted although they must be attached")
	f.BoolVar(&h.config.AllowCachedImages, "allow-cached-images", false, "mount an image that the node has without asking its registry, so any Pod can get any image on its node")
	f.StringSliceVar(&h.config.SharedVolumeClaims, "shared-volume-claims", nil, "`names` of the shared volumes' claims in --release-namespace, which the kind persistentVolumeClaim refuses")
	f.IntVar(&h.config.MaxMountsPerPod, "max-mounts-per-pod", defaultMaxMountsPerPod, "the agents' limit; a grant with more mounts gets no holders")
}

// parse validates the flags, and returns the part of the configuration that they determine.
func (h *holderFlags) parse(s settings) (holders.Config, error) {
	cfg := h.config
	cfg.EnabledKinds = s.enabledKinds()
	cfg.ReleaseNamespace = s.releaseNamespace
	cfg.WaitTimeout = s.holderWait
	switch {
	case !cfg.Enabled(): // The flags below are not needed.
	case cfg.Image == "" || cfg.Owner == "":
		return cfg, errors.New("the kinds persistentVolumeClaim and image need --holder-image and --holder-owner")
	case len(cfg.SharedVolumeClaims) > 0 && cfg.ReleaseNamespace == "":
		return cfg, errors.New("--shared-volume-claims needs --release-namespace")
	}
	err := errors.Join(
		decodeFlag("holder-resources", h.resources, &cfg.Resources),
		decodeFlag("holder-labels", h.labels, &cfg.Labels),
		decodeFlag("holder-annotations", h.annotations, &cfg.Annotations),
	)
	return cfg, err
}

// holderConfig completes the configuration from the flags with what holders share with the controller of MountBindings.
func (s settings) holderConfig(shared bindings.Config, api kubernetes.Interface) holders.Config {
	cfg := s.holders
	cfg.Cache = shared.Cache
	cfg.Pods = shared.Pods
	cfg.Bindings = shared.Bindings
	cfg.Names = shared.Names
	cfg.Namespaces = shared.Namespaces
	cfg.Metrics = shared.Metrics
	cfg.Clock = shared.Clock
	cfg.API = api
	return cfg
}

func decodeFlag(name, text string, into any) error {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil {
		return fmt.Errorf("--%s: %w", name, err)
	}
	return nil
}
