package agentconfig

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Parse decodes a file on top of Default, and validates it. An unknown or repeated key is an error.
func Parse(data []byte) (Config, error) {
	c := Default()
	if err := yaml.UnmarshalStrict(data, &c); err != nil {
		return c, err
	}
	return c, c.Validate()
}

// ParseAnyVersion is like Parse, but ignores unknown keys and validates nothing, so that the CLI
// can read the file of an agent of another version.
func ParseAnyVersion(data []byte) (Config, error) {
	c := Default()
	err := yaml.Unmarshal(data, &c)
	return c, err
}

// Validate returns an error that names the first invalid key. It never contains a proxy's URL.
func (c Config) Validate() error {
	git, s3, agent := c.Kinds.Git, c.Kinds.Bucket, c.Agent
	bridges := c.Kinds.Bridge.Enabled || !c.Driver.GatewayOnly
	_, ownerErr := grant.ParseOwner(c.Pods.Owner)
	gitUser, _ := grant.ParseOwner(git.User)
	return cmp.Or(
		c.validateNames(),
		c.validatePaths(),
		require(ownerErr == nil, "pods.owner must be uid:gid in numbers, such as 1000:100"),
		require(new(slog.Level).UnmarshalText([]byte(agent.LogLevel)) == nil, "agent.logLevel must be debug, info, warn or error"),
		between("agent.maxMountsPerPod", agent.MaxMountsPerPod, 1, grant.MaxEntries),
		// The kernel allows 100,000 mounts per namespace (fs.mount-max), and each grant appears several times.
		between("agent.maxMountsPerNode", agent.MaxMountsPerNode, 1, 20_000),
		between("agent.evictionThreshold", agent.EvictionThreshold, 0, 70),
		between("agent.healthPort", agent.HealthPort, 0, 65535),
		// Below a second, writes to a merely busy server would fail. The maximum is the kernel's.
		between("kinds.nfs.timeout", c.Kinds.NFS.Timeout.Duration, time.Second, 10*time.Minute),
		between("kinds.git.timeoutSeconds", git.TimeoutSeconds, 1, 86400),
		between("kinds.git.checkoutFiles", git.CheckoutFiles, 100, 100_000_000),
		atLeast("kinds.git.checkoutSize", git.CheckoutSize.Value(), 1),
		atLeast("kinds.git.checkoutsKept", git.CheckoutsKept.Value(), 0),
		// The limit already applies to the agent's binary, before it execs git.
		atLeast("kinds.git.memory", git.Memory.Value(), 128),
		atLeast("kinds.bucket.cacheSize", s3.CacheSize.Value(), 64),
		atLeast("kinds.bucket.memory", s3.Memory.Value(), 128),
		atLeast("kinds.bridge.sandboxOnlySize", c.Kinds.Bridge.SandboxOnlySize.Value(), 0),
		require(git.User == "" || gitUser.UID > 0 && gitUser.GID > 0, "kinds.git.user must be uid:gid in numbers, and not root"),
		proxyURL("kinds.git.proxy", git.Proxy),
		proxyURL("kinds.bucket.proxy", s3.Proxy),
		require(!strings.ContainsAny(c.Relay.Host, "/@ "), "relay.host must be HOST or HOST:PORT"),
		require(c.Credentials || !s3.Enabled && !c.Kinds.Bridge.Enabled && !c.Kinds.Secret.Enabled, "kinds.bucket, kinds.bridge and kinds.secret need credentials"),
		require(c.Supervisor != "" || !s3.Enabled && !bridges, "kinds.bucket, kinds.bridge and the CSI driver need a supervisor"),
		require(c.Relay.Host != "" || !bridges, "kinds.bridge and the CSI driver need relay.host"),
		require(c.Gateway.Enabled || !c.Driver.GatewayOnly, "there is nothing to serve: set nodeMountGateway.enabled, or driver.gatewayOnly to false"),
	)
}

func (c Config) validateNames() error {
	namespace, selector, _ := strings.Cut(c.Supervisor, "/")
	errs := []error{
		require(len(c.Namespaces) == 1 || len(c.ServedNamespaces()) > 0, `namespaces must list names, or only "*" for all`),
		require(len(validation.IsDNS1123Subdomain(c.Pods.AnnotationPrefix)) == 0, "pods.annotationPrefix must be a domain name"),
		dnsLabel("pods.volumeName", c.Pods.VolumeName),
		require(c.Supervisor == "" || selector != "" && (namespace == "" || dnsLabel("", namespace) == nil), "supervisor must be NAMESPACE/LABEL=VALUE or an absolute path"),
	}
	for _, name := range c.ServedNamespaces() {
		errs = append(errs, dnsLabel("namespaces", name))
	}
	for name := range c.SharedVolume.Extra {
		errs = append(errs, dnsLabel("sharedVolume.extra", name),
			require(name != nodeview.DefaultClaim, "sharedVolume.extra: the name default means the first claim"),
			require(c.SharedVolume.ClaimName != "", "sharedVolume.extra needs sharedVolume.claimName"))
	}
	return cmp.Or(errs...)
}

// validatePaths also rejects nested directories, which would mix the agent's mounts and deletions
// with the files of users or kubelet. The claim may be inside kubelet's directory, where kubelet
// mounts it.
func (c Config) validatePaths() error {
	type dir struct{ key, path string }
	root, kubelet := dir{"agent.root", c.Agent.Root}, dir{"agent.kubeletDir", c.Agent.KubeletDir}
	claim := dir{"sharedVolume.mountPath", c.SharedVolume.MountPath}
	extra := dir{"the directory of sharedVolume.extra", nodeview.ExtraClaimsDir(claim.path)}
	for _, d := range []dir{root, kubelet, claim, {"pods.mountPath", c.Pods.MountPath}, {"kinds.bucket.program", c.Kinds.Bucket.Program}} {
		if !path.IsAbs(d.path) || d.path == "/" || d.path != path.Clean(d.path) {
			return fmt.Errorf("%s (%.80q) must be an absolute, clean path other than /", d.key, d.path)
		}
	}
	for _, pair := range [][2]dir{{root, claim}, {root, extra}, {root, kubelet}, {claim, root}, {kubelet, root}, {kubelet, claim}, {kubelet, extra}} {
		if inner, outer := pair[0], pair[1]; strings.HasPrefix(inner.path+"/", outer.path+"/") {
			return fmt.Errorf("%s (%s) is inside %s (%s): use a separate directory for each", inner.key, inner.path, outer.key, outer.path)
		}
	}
	return nil
}

func require(ok bool, message string) error {
	if ok {
		return nil
	}
	return errors.New(message)
}

func between[T cmp.Ordered](key string, value, minimum, maximum T) error {
	return require(minimum <= value && value <= maximum, fmt.Sprintf("%s must be from %v to %v", key, minimum, maximum))
}

func atLeast(key string, bytes, mebibytes int64) error {
	return require(bytes >= mebibytes<<20, fmt.Sprintf("%s must be at least %dMi", key, mebibytes))
}

func dnsLabel(key, name string) error {
	return require(len(validation.IsDNS1123Label(name)) == 0, fmt.Sprintf("%s: %.80q must be at most 63 lower-case letters, digits and dashes", key, name))
}

func proxyURL(key, text string) error {
	u, err := url.Parse(text)
	return require(text == "" || err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https"), key+" must be a URL such as http://proxy.example.org:3128")
}
