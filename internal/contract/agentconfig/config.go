// Package agentconfig defines the agent's configuration file. The chart renders it, the agent
// runs with it, and the CLI reads it back from the agents' DaemonSet.
//
// Keys have the names, meanings and defaults of the chart's values, which
// charts/node-mounts/values.yaml documents. Comments here cover only the differences.
package agentconfig

import (
	"net/netip"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

const (
	// Annotation holds the file in the agents' Pod template. Unlike a ConfigMap, it changes together
	// with the image, so an agent that restarts during an upgrade never reads another version's file.
	// It may contain a proxy's password: see Config.Redacted.
	Annotation = "mounts.datalayer.io/agent-config"
	// Path is where a downwardAPI volume projects Annotation in the agent's container.
	Path = "/etc/node-mounts/agent/config.yaml"
	// AllNamespaces, as the only item of Config.Namespaces, serves every namespace.
	AllNamespaces = "*"
)

// Config is the content of the file.
type Config struct {
	Namespaces   []string     `json:"namespaces"`
	Credentials  bool         `json:"credentials"`
	Events       bool         `json:"events"`
	SharedVolume SharedVolume `json:"sharedVolume"`
	Store        Store        `json:"store"`
	Kinds        Kinds        `json:"kinds"`
	CopyOnWrite  CopyOnWrite  `json:"copyOnWrite"`
	Pods         Pods         `json:"pods"`
	Agent        Agent        `json:"agent"`
	Relay        Relay        `json:"relay"`
	Gateway      Switch       `json:"nodeMountGateway"`
	Driver       Driver       `json:"driver"`
	// Supervisor locates the supervisor: NAMESPACE/LABEL-SELECTOR of its Pods, or the path of its
	// socket. It is empty if nothing needs one.
	Supervisor string `json:"supervisor"`
}

// Switch is a feature that has no other settings.
type Switch struct {
	Enabled bool `json:"enabled"`
}

// SharedVolume names the PersistentVolumeClaims of the shared volumes, and where the agent has them mounted.
type SharedVolume struct {
	ClaimName string            `json:"claimName"`
	Extra     map[string]string `json:"extra"`
	MountPath string            `json:"mountPath"`
}

// Kinds holds the settings of the kinds that do not need the shared volume.
type Kinds struct {
	Git                   Git    `json:"git"`
	Bucket                Bucket `json:"bucket"`
	Bridge                Bridge `json:"bridge"`
	NFS                   NFS    `json:"nfs"`
	Secret                Switch `json:"secret"`
	PersistentVolumeClaim Switch `json:"persistentVolumeClaim"`
	Image                 Image  `json:"image"`
}

// Git holds the settings of the kind git.
type Git struct {
	Switch

	TimeoutSeconds int               `json:"timeoutSeconds"`
	CheckoutSize   resource.Quantity `json:"checkoutSize"`
	CheckoutFiles  int64             `json:"checkoutFiles"`
	CheckoutsKept  resource.Quantity `json:"checkoutsKept"`
	Memory         resource.Quantity `json:"memory"`
	User           string            `json:"user"`
	CAFile         string            `json:"caFile"` // the path of caConfigMap's ca.crt
	Proxy          string            `json:"proxy"`
	Allow          []netip.AddrPort  `json:"allow"`
	Deny           []netip.Prefix    `json:"deny"` // includes networkPolicy.nodeCidrs
}

// Bucket holds the settings of the kind cloud-storage.
type Bucket struct {
	Switch

	Program     string            `json:"program"`
	Region      string            `json:"region"`
	EndpointURL string            `json:"endpointURL"`
	PathStyle   bool              `json:"pathStyle"`
	CAFile      string            `json:"caFile"` // the path of caConfigMap's ca.crt
	CacheSize   resource.Quantity `json:"cacheSize"`
	Memory      resource.Quantity `json:"memory"`
	Insecure    bool              `json:"insecure"`
	Allow       []string          `json:"allow"`
	Deny        []netip.Prefix    `json:"deny"` // includes networkPolicy.nodeCidrs
	Proxy       string            `json:"proxy"`
}

// Bridge holds the settings of the kind local-bridge.
type Bridge struct {
	Switch

	SandboxOnlySize resource.Quantity `json:"sandboxOnlySize"`
}

// NFS holds the settings of the kind nfs.
type NFS struct {
	Switch

	Servers []string        `json:"servers"`
	Timeout metav1.Duration `json:"timeout"`
}

// Image holds the settings of the kind image.
type Image struct {
	Switch

	AllowCached    bool     `json:"allowCached"`
	ContainerdDirs []string `json:"containerdDirs"`
}

// CopyOnWrite holds the settings of the mode cow.
type CopyOnWrite struct {
	Switch

	MaxPause metav1.Duration `json:"maxPause"`
}

// Pods describes the served Pods.
type Pods struct {
	AnnotationPrefix  string   `json:"annotationPrefix"`
	VolumeName        string   `json:"volumeName"`
	MountPath         string   `json:"mountPath"`
	Owner             string   `json:"owner"`
	SandboxedRuntimes []string `json:"sandboxedRuntimes"`
}

// Agent holds the agent's directories, limits and observability settings.
type Agent struct {
	Root              string `json:"root"`
	KubeletDir        string `json:"kubeletDir"`
	MaxMountsPerPod   int    `json:"maxMountsPerPod"`
	MaxMountsPerNode  int    `json:"maxMountsPerNode"`
	EvictionThreshold int    `json:"evictionThreshold"`
	HealthPort        int    `json:"healthPort"` // 0 disables the endpoints
	GraceSeconds      int    `json:"graceSeconds"`
	LogLevel          string `json:"logLevel"`
}

// Relay describes the relay that bridges connect to.
type Relay struct {
	Host          string `json:"host"`
	AllowInsecure bool   `json:"allowInsecure"`
	CAFile        string `json:"caFile"` // the path of caConfigMap's ca.crt
}

// Driver holds the settings of the CSI driver.
type Driver struct {
	GatewayOnly bool `json:"gatewayOnly"`
}

// Default returns the values of the keys that a file omits. No kind is enabled.
func Default() Config {
	size := resource.MustParse
	return Config{
		Namespaces: []string{nodeview.DefaultNamespace}, Events: true, Gateway: Switch{Enabled: true}, Driver: Driver{GatewayOnly: true},
		SharedVolume: SharedVolume{MountPath: nodeview.DefaultSharedRoot},
		Kinds: Kinds{
			Git:    Git{TimeoutSeconds: 300, CheckoutSize: size("2Gi"), CheckoutFiles: 200_000, CheckoutsKept: size("10Gi"), Memory: size("256Mi")},
			Bucket: Bucket{Program: "/usr/local/bin/node-mounts-s3", PathStyle: true, CacheSize: size("1Gi"), Memory: size("512Mi")},
			Bridge: Bridge{SandboxOnlySize: size("5Gi")},
			NFS:    NFS{Timeout: metav1.Duration{Duration: 30 * time.Second}},
			Image: Image{ContainerdDirs: []string{
				"/var/lib/containerd", "/var/lib/rancher/k3s/agent/containerd", "/var/lib/rancher/rke2/agent/containerd",
				"/var/lib/k0s/containerd", "/var/snap/microk8s/common/var/lib/containerd",
			}},
		},
		CopyOnWrite: CopyOnWrite{MaxPause: metav1.Duration{Duration: 10 * time.Second}},
		Pods: Pods{
			AnnotationPrefix: grant.DefaultPrefix, VolumeName: grant.DefaultVolumeName, MountPath: grant.DefaultMountPath,
			Owner: "1000:100", SandboxedRuntimes: grant.DefaultSandboxedRuntimes(),
		},
		Agent: Agent{
			Root: nodeview.DefaultRoot, KubeletDir: "/var/lib/kubelet", MaxMountsPerPod: 32, MaxMountsPerNode: 512,
			EvictionThreshold: 15, HealthPort: 9808, GraceSeconds: 25, LogLevel: "info",
		},
	}
}

// ServedNamespaces returns the namespaces whose Pods are served, or nil if all are.
func (c Config) ServedNamespaces() []string {
	if slices.Contains(c.Namespaces, AllNamespaces) {
		return nil
	}
	return c.Namespaces
}

// Enabled reports whether the agent mounts grants of a kind.
func (c Config) Enabled(kind grant.Kind) bool {
	if info, _ := kind.Info(); info.OnSharedVolume() {
		return c.SharedVolume.ClaimName != ""
	}
	return map[grant.Kind]Switch{
		grant.KindGit:    c.Kinds.Git.Switch,
		grant.KindBucket: c.Kinds.Bucket.Switch,
		grant.KindBridge: c.Kinds.Bridge.Switch,
		grant.KindNFS:    c.Kinds.NFS.Switch,
		grant.KindSecret: c.Kinds.Secret,
		grant.KindVolume: c.Kinds.PersistentVolumeClaim,
		grant.KindImage:  c.Kinds.Image.Switch,
		grant.KindEmpty:  c.CopyOnWrite.Switch,
	}[kind].Enabled
}
