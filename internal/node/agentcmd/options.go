package agentcmd

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// Option is one setting of the agent. The flag overrides the environment variable, which overrides
// the default.
type Option struct {
	Flag    string // without the dashes
	Env     string // "" if it has no environment variable
	Default string
	Type    string // placeholder for the value in the help
	Help    string
	// AllowEmpty makes an empty environment variable count as a value. Otherwise it counts as
	// unset, so that manifests can list every variable.
	AllowEmpty bool
	// Sensitive keeps the value out of errors, because it may contain a password.
	Sensitive bool

	set func(s *settings, value string) error
}

// settings are the validated values of all options.
type settings struct {
	node                                 string
	sharedRoot, root, kubelet, mountPath string
	extraClaims                          []string
	namespaces                           []string // empty means all
	maxPerPod, maxPerNode                int
	healthPort                           int
	logLevel                             string
	events                               bool
	prefix, volume                       string
	owner                                beneath.Owner
	kubeconfig                           string
	sandboxed                            []string
	credentials, secrets, nfs            bool
	nfsServers                           delivery.Servers
	nfsTimeout                           time.Duration
	git                                  gitSettings
	evictionThreshold                    diskspace.Threshold
	cow, volumes, images                 bool
	supervisor                           string // NAMESPACE/SELECTOR or a socket path
	buckets                              bucketSettings
	bridges                              bridgeSettings
	endpoint                             string // of the CSI driver; "" disables it
	gateway                              bool   // whether grants are served
}

// Options returns all settings of the agent. The flags and the reference page are generated from
// them.
func Options() []Option {
	return slices.Concat(nodeOptions(), limitOptions(), kindOptions(), gitOptions(), gitServerOptions(), cowOptions(), holderOptions(),
		bucketOptions(), bucketServerOptions(), bridgeOptions(), volumeOptions(), podOptions())
}

// selectOptions returns the options with the given flag names.
func selectOptions(flags ...string) []Option {
	return slices.DeleteFunc(Options(), func(o Option) bool { return !slices.Contains(flags, o.Flag) })
}

// nodeOptions returns the options for the node's name, directories and namespaces.
func nodeOptions() []Option {
	return []Option{
		{
			Flag: "node-id", Env: "NODE_ID", Type: "name",
			Help: "name of this node in the Kubernetes API (spec.nodeName); required",
			set:  func(s *settings, v string) error { return parseName(&s.node, v, 253) },
		},
		{
			Flag: "shared-root", Env: "DATALAYER_SHARED_FS_MOUNT_PATH", Default: nodeview.DefaultSharedRoot, Type: "path", AllowEmpty: true,
			Help: "path at which the shared claim is mounted; empty disables the kinds that need the claim",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.sharedRoot, v) },
		},
		{
			Flag: "extra-claims", Env: "DATALAYER_NODE_MOUNT_GATEWAY_EXTRA_CLAIMS", Type: "list",
			Help: "comma-separated names of further claims; each is mounted at SHARED-ROOT.d/NAME and holds the sources that begin with NAME/",
			set:  func(s *settings, v string) error { return optional(parseClaimNames, &s.extraClaims, v) },
		},
		{
			Flag: "root", Env: "DATALAYER_NODE_MOUNT_GATEWAY_ROOT", Default: nodeview.DefaultRoot, Type: "path",
			Help: "the agent's state directory, for trees and the journal; a host path with Bidirectional propagation",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.root, v) },
		},
		{
			Flag: "kubelet-dir", Env: "DATALAYER_KUBELET_DIR", Default: "/var/lib/kubelet", Type: "path",
			Help: "kubelet's root directory; a host path with Bidirectional propagation",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.kubelet, v) },
		},
		{
			Flag: "namespace", Env: "DATALAYER_RUNTIMES_NAMESPACE", Default: nodeview.DefaultNamespace, Type: "list", AllowEmpty: true,
			Help: "comma-separated namespaces whose Pods are served; empty means all",
			set:  func(s *settings, v string) error { return optional(parseLabels, &s.namespaces, v) },
		},
	}
}

// limitOptions returns the options for limits, observability and API access.
func limitOptions() []Option {
	return []Option{
		{
			Flag: "max-mounts-per-pod", Env: "DATALAYER_MAX_MOUNTS_PER_POD", Default: strconv.Itoa(agent.DefaultMaxPerPod), Type: "number",
			Help: "maximum number of mounts per Pod",
			set:  func(s *settings, v string) error { return parseInt(&s.maxPerPod, v, 1, grant.MaxEntries) },
		},
		{
			Flag: "max-mounts-per-node", Env: "DATALAYER_MAX_MOUNTS_PER_NODE", Default: strconv.Itoa(agent.DefaultMaxPerNode), Type: "number",
			Help: "maximum number of mounts on this node",
			set:  func(s *settings, v string) error { return parseInt(&s.maxPerNode, v, 1, maxPerNodeLimit) },
		},
		{
			Flag: "eviction-threshold", Env: "DATALAYER_NODE_MOUNT_GATEWAY_EVICTION_THRESHOLD", Default: strconv.Itoa(int(diskspace.DefaultThreshold)), Type: "percent",
			Help: "free share of the node's disk below which kubelet evicts Pods; copies, checkouts and caches stay a margin above it; 0 lets them fill the disk",
			set:  func(s *settings, v string) error { return parseInt(&s.evictionThreshold, v, 0, 70) },
		},
		{
			Flag: "health-port", Env: "DATALAYER_LOCAL_CSI_HEALTH_PORT", Default: "9808", Type: "port",
			Help: "port of /healthz, /readyz, /metrics and /gateway; 0 disables them",
			set:  func(s *settings, v string) error { return parseInt(&s.healthPort, v, 0, 65535) },
		},
		{
			Flag: "log-level", Env: "DATALAYER_LOG_LEVEL", Default: "info", Type: "level",
			Help: "debug, info, warn or error",
			set:  func(s *settings, v string) error { s.logLevel = v; return telemetry.CheckLevel(v) },
		},
		{
			Flag: "events", Env: "DATALAYER_NODE_MOUNT_GATEWAY_EVENTS", Default: "true", Type: "true|false",
			Help: "emit Kubernetes events on Pods when their mounts change; requires events: create, patch",
			set:  func(s *settings, v string) error { return parseBool(&s.events, v) },
		},
		{
			Flag: "kubeconfig", Env: "KUBECONFIG", Type: "path",
			Help: "kubeconfig for running outside a cluster; empty uses the Pod's service account",
			set:  func(s *settings, v string) error { s.kubeconfig = v; return nil },
		},
	}
}

// podOptions returns the options that describe the served Pods.
func podOptions() []Option {
	return []Option{
		{
			Flag: "annotation-prefix", Default: grant.DefaultPrefix, Type: "domain",
			Help: "domain prefix of the annotations and the label",
			set:  func(s *settings, v string) error { return parseName(&s.prefix, v, 253) },
		},
		{
			Flag: "volume-name", Default: grant.DefaultVolumeName, Type: "name",
			Help: "name of the gateway volume in a Pod",
			set:  func(s *settings, v string) error { return parseLabel(&s.volume, v) },
		},
		{
			Flag: "mount-path", Default: grant.DefaultMountPath, Type: "path",
			Help: "path at which Pods are expected to mount the volume; only shown by /gateway, the agent uses each Pod's actual path",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.mountPath, v) },
		},
		{
			Flag: "owner", Default: "1000:100", Type: "uid:gid",
			Help: "owner of new home folders and of the files of buckets and bridges, if neither the grant nor the Pod names one",
			set:  func(s *settings, v string) error { return parseOwner(&s.owner, v) },
		},
		{
			Flag: "sandboxed-runtimes", Default: strings.Join(grant.DefaultSandboxedRuntimes(), ","), Type: "list", AllowEmpty: true,
			Help: "name prefixes of runtime classes that run Pods in virtual machines, where mounts cannot be revoked",
			set:  func(s *settings, v string) error { s.sandboxed = splitList(v); return nil },
		},
	}
}

// maxPerNodeLimit is the highest useful --max-mounts-per-node. The kernel allows 100,000 mounts per
// namespace (fs.mount-max), and each grant appears several times.
const maxPerNodeLimit = 20000

// resolve parses and validates all options. flag and env look up a value by name.
func resolve(flag, env func(string) (string, bool)) (settings, error) {
	s, err := resolveOptions(Options(), flag, env)
	if err == nil {
		err = checkNoOverlap(s)
	}
	if err == nil {
		err = s.checkDependencies()
	}
	return s, err
}

// checkDependencies rejects settings that require other settings.
func (s settings) checkDependencies() error {
	switch {
	case s.buckets.enabled && s.supervisor == "":
		return usageError(errors.New("--buckets needs --supervisor"), "buckets are served by processes in the supervisor: set --supervisor")
	case s.secrets && !s.credentials:
		return usageError(errors.New("--secrets needs --credentials"), "the agent has to read the Secrets that it mounts")
	case s.buckets.enabled && !s.credentials:
		return usageError(errors.New("--buckets needs --credentials"), "buckets are accessed with credentials from a Secret that the Pod owns")
	case s.bridges.enabled && (s.supervisor == "" || !s.credentials || s.bridges.relayHost == ""):
		return usageError(errors.New("--local-bridges needs --supervisor, --credentials and --relay-host"), "a bridge is served by a process in the supervisor, which connects to the relay with a token from a Secret")
	case s.endpoint != "" && (s.supervisor == "" || s.bridges.relayHost == ""):
		return usageError(errors.New("--endpoint needs --supervisor and --relay-host"), "a CSI volume is served by a process in the supervisor, which connects to the relay")
	case len(s.extraClaims) > 0 && s.sharedRoot == "":
		return usageError(errors.New("--extra-claims needs --shared-root"), "the extra claims are mounted beside the first one: set --shared-root")
	case s.endpoint == "" && !s.gateway:
		return usageError(errors.New("there is nothing to serve"), "remove --gateway=false, or enable the CSI driver (--endpoint)")
	}
	return nil
}

func resolveOptions(options []Option, flag, env func(string) (string, bool)) (settings, error) {
	var s settings
	for _, o := range options {
		value, origin := o.Default, "--"+o.Flag
		if v, ok := flag(o.Flag); ok {
			value = v
		} else if v, ok := env(o.Env); ok && o.Env != "" && (v != "" || o.AllowEmpty) {
			value, origin = v, o.Env
		}
		if err := o.set(&s, value); err != nil {
			if value == "" {
				return s, usageError(fmt.Errorf("%s is not set", origin), "set --%s%s: %s", o.Flag, orEnv(o), o.Help)
			}
			if o.Sensitive {
				value = "…"
			}
			return s, usageError(fmt.Errorf("%s %.80q: %w", origin, value, err), "--%s: %s", o.Flag, o.Help)
		}
	}
	return s, nil
}

func orEnv(o Option) string {
	if o.Env == "" {
		return ""
	}
	return " or " + o.Env
}

// checkNoOverlap rejects nested directories that would mix the agent's mounts and deletions with
// the files of users or kubelet.
func checkNoOverlap(s settings) error {
	for _, c := range []struct{ inner, innerFlag, outer, outerFlag string }{
		{s.root, "root", s.sharedRoot, "shared-root"},
		{s.root, "root", s.extraClaimsDir(), "extra-claims"},
		{s.kubelet, "kubelet-dir", s.extraClaimsDir(), "extra-claims"},
		{s.root, "root", s.kubelet, "kubelet-dir"},
		{s.sharedRoot, "shared-root", s.root, "root"},
		{s.kubelet, "kubelet-dir", s.root, "root"},
		{s.kubelet, "kubelet-dir", s.sharedRoot, "shared-root"},
	} {
		if c.outer != "" && (c.inner == c.outer || strings.HasPrefix(c.inner, c.outer+"/")) {
			return usageError(fmt.Errorf("--%s %s is inside --%s %s", c.innerFlag, c.inner, c.outerFlag, c.outer),
				"set --root to a dedicated directory, separate from kubelet's directory and the claim")
		}
	}
	return nil
}

// DNS label and subdomain syntax (RFC 1123), as Kubernetes uses it for names.
const (
	labelPattern  = `[a-z0-9]([-a-z0-9]*[a-z0-9])?`
	domainPattern = `\A` + labelPattern + `(\.` + labelPattern + `)*\z`
)

func parseName(to *string, v string, maximum int) error {
	if ok, err := regexp.MatchString(domainPattern, v); err != nil || !ok || len(v) > maximum {
		return errors.New("want a name of lower-case letters, digits, dashes and dots")
	}
	*to = v
	return nil
}

func parseLabel(to *string, v string) error {
	if err := parseName(to, v, 63); err != nil || strings.Contains(v, ".") {
		return errors.New("want a name of at most 63 lower-case letters, digits and dashes")
	}
	return nil
}

// parseLabels parses a comma-separated list. An empty item is an error: dropping it would turn
// "," into all namespaces.
func parseLabels(to *[]string, v string) error {
	items := strings.Split(v, ",")
	for i, item := range items {
		if err := parseLabel(&items[i], strings.TrimSpace(item)); err != nil {
			return err
		}
	}
	slices.Sort(items)
	*to = slices.Compact(items)
	return nil
}

func parseAbsPath(to *string, v string) error {
	switch {
	case !filepath.IsAbs(v):
		return errors.New("want an absolute path")
	case strings.ContainsRune(v, 0):
		return errors.New("a path must not contain NUL")
	case filepath.Clean(v) == "/":
		return errors.New("want a directory other than /")
	}
	*to = filepath.Clean(v)
	return nil
}

func parseInt[T ~int | int64](to *T, v string, minimum, maximum T) error {
	n, err := strconv.ParseInt(v, 10, 64)
	if err != nil || n < int64(minimum) || n > int64(maximum) {
		return fmt.Errorf("want a number from %d to %d", minimum, maximum)
	}
	*to = T(n)
	return nil
}

func parseBool(to *bool, v string) error {
	on, err := strconv.ParseBool(v)
	if err != nil {
		return errors.New("want true or false")
	}
	*to = on
	return nil
}

// optional parses v with read, or sets the zero value if v is empty.
func optional[T any](read func(to *T, v string) error, to *T, v string) error {
	if v == "" {
		*to = *new(T)
		return nil
	}
	return read(to, v)
}

func parseOwner(to *beneath.Owner, v string) error {
	owner, err := grant.ParseOwner(v)
	*to = beneath.Owner(owner)
	return err
}

func splitList(v string) []string {
	var all []string
	for s := range strings.SplitSeq(v, ",") {
		if s = strings.TrimSpace(s); s != "" {
			all = append(all, s)
		}
	}
	return all
}
