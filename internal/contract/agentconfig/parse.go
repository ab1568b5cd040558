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
	err := c.Validate()
	return c, err
}

// ParseAnyVersion decodes a configuration file over the defaults. It ignores unknown keys and validates nothing, so
// that the CLI can read the file of an agent of another version.
func ParseAnyVersion(data []byte) (Config, error) {
	c := Default()
	err := yaml.Unmarshal(data, &c)
	return c, err
}

// Validate returns an error that names the first invalid key. It never contains a proxy's URL.
func (c Config) Validate() error {
	git, s3, agent := c.Kinds.Git, c.Kinds.Bucket, c.Agent
	_, ownerErr := grant.ParseOwner(c.Pods.Owner)
	logLevelErr := new(slog.Level).UnmarshalText([]byte(agent.LogLevel))
	gitUser, _ := grant.ParseOwner(git.User) // An invalid one is 0:0.
	gitUserIsUnprivileged := gitUser.UID > 0 && gitUser.GID > 0
	return firstError(
		c.validateNames(),
		c.validatePaths(),
		c.Store.validate(),
		require(ownerErr == nil, "pods.owner must be uid:gid in numbers, such as 1000:100"),
		require(logLevelErr == nil, "agent.logLevel must be debug, info, warn or error"),
		between("agent.maxMountsPerPod", agent.MaxMountsPerPod, 1, grant.MaxEntries),
		// The kernel allows 100,000 mounts per namespace (fs.mount-max), and each grant appears several times.
		between("agent.maxMountsPerNode", agent.MaxMountsPerNode, 1, 20_000),
		between("agent.evictionThreshold", agent.EvictionThreshold, 0, 70),
		between("agent.graceSeconds", agent.GraceSeconds, 1, 3600),
		between("agent.healthPort", agent.HealthPort, 0, 65535),
		// Below a second, writes to a merely busy server would fail. The maximum is the kernel's.
		between("kinds.nfs.timeout", c.Kinds.NFS.Timeout.Duration, time.Second, 10*time.Minute),
		between("copyOnWrite.maxPause", c.CopyOnWrite.MaxPause.Duration, time.Second, 5*time.Minute),
		between("kinds.git.timeoutSeconds", git.TimeoutSeconds, 1, 86400),
		between("kinds.git.checkoutFiles", git.CheckoutFiles, 100, 100_000_000),
		atLeast("kinds.git.checkoutSize", git.CheckoutSize.Value(), 1),
		atLeast("kinds.git.checkoutsKept", git.CheckoutsKept.Value(), 0),
		// The limit already applies to the agent's binary, before it execs git.
		atLeast("kinds.git.memory", git.Memory.Value(), 128),
		atLeast("kinds.bucket.cacheSize", s3.CacheSize.Value(), 64),
		atLeast("kinds.bucket.memory", s3.Memory.Value(), 128),
		atLeast("kinds.bridge.sandboxOnlySize", c.Kinds.Bridge.SandboxOnlySize.Value(), 0),
		require(git.User == "" || gitUserIsUnprivileged, "kinds.git.user must be uid:gid in numbers, and not root"),
		proxyURL("kinds.git.proxy", git.Proxy),
		proxyURL("kinds.bucket.proxy", s3.Proxy),
		require(!strings.ContainsAny(c.Relay.Host, "/@ "), "relay.host must be HOST or HOST:PORT"),
		c.validateDependencies(),
	)
}

// validateDependencies checks that each enabled feature has the settings that it depends on.
func (c Config) validateDependencies() error {
	hasDriver := !c.Driver.GatewayOnly
	mountsBridges := c.Kinds.Bridge.Enabled || hasDriver
	runsFUSE := c.Kinds.Bucket.Enabled || mountsBridges
	readsSecrets := c.Kinds.Bucket.Enabled || c.Kinds.Bridge.Enabled || c.Kinds.Secret.Enabled
	switch {
	case readsSecrets && !c.Credentials:
		return errors.New("kinds.bucket, kinds.bridge and kinds.secret need credentials")
	case runsFUSE && c.Supervisor == "":
		return errors.New("kinds.bucket, kinds.bridge and the CSI driver need a supervisor")
	}
	return nil
}

func (c Config) validateNames() error {
	errs := []error{
		require(len(c.Namespaces) == 1 || len(c.ServedNamespaces()) > 0, `namespaces must list names, or only "*" for all`),
		require(len(validation.IsDNS1123Subdomain(c.Pods.AnnotationPrefix)) == 0, "pods.annotationPrefix must be a domain name"),
		dnsLabel("pods.volumeName", c.Pods.VolumeName),
		require(c.Supervisor == "" || isSupervisorAddress(c.Supervisor), "supervisor must be NAMESPACE/LABEL=VALUE or an absolute path"),
	}
	for _, name := range c.ServedNamespaces() {
		errs = append(errs, dnsLabel("namespaces", name))
	}
	for name := range c.SharedVolume.Extra {
		errs = append(errs, dnsLabel("sharedVolume.extra", name),
			require(name != nodeview.DefaultVolume, "sharedVolume.extra: the name default means the first shared volume"),
			require(c.SharedVolume.ClaimName != "", "sharedVolume.extra needs sharedVolume.claimName"))
	}
	return firstError(errs...)
}

// isSupervisorAddress accepts NAMESPACE/LABEL-SELECTOR or an absolute path.
func isSupervisorAddress(text string) bool {
	namespace, rest, _ := strings.Cut(text, "/")
	if rest == "" {
		return false
	}
	isPath := namespace == ""
	return isPath || len(validation.IsDNS1123Label(namespace)) == 0
}

// validatePaths checks the form of each path. It also rejects nested directories, which would mix the agent's mounts
// and deletions with the files of users or kubelet. The shared volume may be inside kubelet's directory, where kubelet
// mounts it.
func (c Config) validatePaths() error {
	type dir struct{ key, path string }
	root := dir{"agent.root", c.Agent.Root}
	kubelet := dir{"agent.kubeletDir", c.Agent.KubeletDir}
	shared := dir{"sharedVolume.mountPath", c.SharedVolume.MountPath}
	extra := dir{"the directory of sharedVolume.extra", nodeview.ExtraVolumesDir(shared.path)}
	for _, d := range []dir{root, kubelet, shared, {"pods.mountPath", c.Pods.MountPath}, {"kinds.bucket.program", c.Kinds.Bucket.Program}} {
		if !path.IsAbs(d.path) || d.path == "/" || d.path != path.Clean(d.path) {
			return fmt.Errorf("%s (%.80q) must be an absolute, clean path other than /", d.key, d.path)
		}
	}
	forbidden := []struct{ inner, outer dir }{
		{root, shared}, {root, extra}, {root, kubelet}, {shared, root}, {kubelet, root}, {kubelet, shared}, {kubelet, extra},
	}
	for _, pair := range forbidden {
		if inner, outer := pair.inner, pair.outer; strings.HasPrefix(inner.path+"/", outer.path+"/") {
			return fmt.Errorf("%s (%s) is inside %s (%s): use a separate directory for each", inner.key, inner.path, outer.key, outer.path)
		}
	}
	return nil
}

// firstError returns the first of the results of several checks that is not nil. All checks have run by then, which is
// harmless because they have no effects.
func firstError(results ...error) error {
	for _, err := range results {
		if err != nil {
			return err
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

// proxyURL accepts "" or an HTTP URL. Its error does not quote the URL, which may contain a password.
func proxyURL(key, text string) error {
	return require(text == "" || isHTTPURL(text), key+" must be a URL such as http://proxy.example.org:3128")
}

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return false
	}
	return u.Scheme == "http" || u.Scheme == "https"
}
