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
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/nodeview"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// Option is one setting of the agent. The flag wins over the environment
// variable, and that over the default.
type Option struct {
	Flag    string // without the dashes
	Env     string // "" when no variable sets it
	Default string
	Type    string // what a value is, in a word
	Help    string
	// AllowEmpty: a variable that is set and empty is a value. Elsewhere it is
	// as good as unset, because a manifest has no other way to leave it out.
	AllowEmpty bool
	// Sensitive: a value may hold a password, and no error shows it.
	Sensitive bool

	set func(s *settings, value string) error
}

// settings are the values of all options, each of the shape it has to have.
type settings struct {
	node                                 string
	sharedRoot, root, kubelet, mountPath string
	namespaces                           []string // empty: all
	maxPerPod, maxPerNode                int
	healthPort                           int
	logLevel                             string
	events                               bool
	prefix, volume                       string
	owner                                beneath.Owner
	kubeconfig                           string
	sandboxed                            []string
	credentials, nfs                     bool
	nfsServers                           delivery.Servers
	nfsTimeout                           time.Duration
	git                                  gitSettings
	supervisor                           string // where it is
	buckets                              bucketSettings
	bridges                              bridgeSettings
	endpoint                             string // of the CSI driver, "" where it does not run
	gateway                              bool   // are served
}

// Options is the table of the agent's settings: the flags, the documentation and
// the tests are made from it.
func Options() []Option {
	return slices.Concat(nodeOptions(), limitOptions(), kindOptions(), gitOptions(), gitServerOptions(), bucketOptions(), bucketServerOptions(), bridgeOptions(), volumeOptions(), podOptions())
}

// selectOptions are the options of these flags.
func selectOptions(flags ...string) []Option {
	return slices.DeleteFunc(Options(), func(o Option) bool { return !slices.Contains(flags, o.Flag) })
}

// nodeOptions say where the agent is.
func nodeOptions() []Option {
	return []Option{
		{
			Flag: "node-id", Env: "NODE_ID", Type: "name",
			Help: "name of this node in the Kubernetes API (spec.nodeName); required",
			set:  func(s *settings, v string) error { return parseName(&s.node, v, 253) },
		},
		{
			Flag: "shared-root", Env: "DATALAYER_SHARED_FS_MOUNT_PATH", Default: nodeview.DefaultSharedRoot, Type: "path", AllowEmpty: true,
			Help: "where the shared claim with the folders to grant is mounted; empty: there is none, and nothing of it is served",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.sharedRoot, v) },
		},
		{
			Flag: "root", Env: "DATALAYER_NODE_MOUNT_GATEWAY_ROOT", Default: nodeview.DefaultRoot, Type: "path",
			Help: "the agent's own folder: trees and journal; a host path, propagated Bidirectional",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.root, v) },
		},
		{
			Flag: "kubelet-dir", Env: "DATALAYER_KUBELET_DIR", Default: "/var/lib/kubelet", Type: "path",
			Help: "kubelet's folder; a host path, propagated Bidirectional",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.kubelet, v) },
		},
		{
			Flag: "namespace", Env: "DATALAYER_RUNTIMES_NAMESPACE", Default: nodeview.DefaultNamespace, Type: "list", AllowEmpty: true,
			Help: "namespaces whose Pods are served, separated by commas; empty: all namespaces",
			set:  func(s *settings, v string) error { return optional(parseLabels, &s.namespaces, v) },
		},
	}
}

// limitOptions say how much the agent may do, and how it is watched.
func limitOptions() []Option {
	return []Option{
		{
			Flag: "max-mounts-per-pod", Env: "DATALAYER_MAX_MOUNTS_PER_POD", Default: strconv.Itoa(agent.DefaultMaxPerPod), Type: "number",
			Help: "how many mounts one Pod may have",
			set:  func(s *settings, v string) error { return parseInt(&s.maxPerPod, v, 1, grant.MaxEntries) },
		},
		{
			Flag: "max-mounts-per-node", Env: "DATALAYER_MAX_MOUNTS_PER_NODE", Default: strconv.Itoa(agent.DefaultMaxPerNode), Type: "number",
			Help: "how many mounts all Pods of this node may have together",
			set:  func(s *settings, v string) error { return parseInt(&s.maxPerNode, v, 1, maxPerNodeLimit) },
		},
		{
			Flag: "health-port", Env: "DATALAYER_LOCAL_CSI_HEALTH_PORT", Default: "9808", Type: "port",
			Help: "port of /healthz, /readyz, /metrics and /gateway; 0: none",
			set:  func(s *settings, v string) error { return parseInt(&s.healthPort, v, 0, 65535) },
		},
		{
			Flag: "log-level", Env: "DATALAYER_LOG_LEVEL", Default: "info", Type: "level",
			Help: "debug, info, warn or error",
			set:  func(s *settings, v string) error { s.logLevel = v; return telemetry.CheckLevel(v) },
		},
		{
			Flag: "events", Env: "DATALAYER_NODE_MOUNT_GATEWAY_EVENTS", Default: "true", Type: "true|false",
			Help: "write Kubernetes events on Pods when their mounts change; needs events: create, patch",
			set:  func(s *settings, v string) error { return parseBool(&s.events, v) },
		},
		{
			Flag: "kubeconfig", Env: "KUBECONFIG", Type: "path",
			Help: "kubeconfig to use outside a cluster; empty: the Pod's service account",
			set:  func(s *settings, v string) error { s.kubeconfig = v; return nil },
		},
	}
}

// podOptions say what the Pods it serves look like.
func podOptions() []Option {
	return []Option{
		{
			Flag: "annotation-prefix", Default: grant.DefaultPrefix, Type: "domain",
			Help: "domain of the annotations and the label",
			set:  func(s *settings, v string) error { return parseName(&s.prefix, v, 253) },
		},
		{
			Flag: "volume-name", Default: grant.DefaultVolumeName, Type: "name",
			Help: "name of the gateway volume in a Pod",
			set:  func(s *settings, v string) error { return parseLabel(&s.volume, v) },
		},
		{
			Flag: "mount-path", Default: grant.DefaultMountPath, Type: "path",
			Help: "where Pods are expected to mount the volume; shown by /gateway, each Pod's own path is what counts",
			set:  func(s *settings, v string) error { return parseAbsPath(&s.mountPath, v) },
		},
		{
			Flag: "owner", Default: "1000:100", Type: "uid:gid",
			Help: "who is given a home folder that the agent makes",
			set:  func(s *settings, v string) error { return parseOwner(&s.owner, v) },
		},
		{
			Flag: "sandboxed-runtimes", Default: strings.Join(grant.DefaultSandboxedRuntimes(), ","), Type: "list", AllowEmpty: true,
			Help: "runtime classes, by prefix, whose Pods are virtual machines, which the node's mounts do not reach",
			set:  func(s *settings, v string) error { s.sandboxed = splitList(v); return nil },
		},
	}
}

// maxPerNodeLimit is where a cap stops being one: the kernel's own limit for a
// mount namespace is 100,000 (fs.mount-max), and each grant is a mount in
// several.
const maxPerNodeLimit = 20000

// resolve gives every option its value. flag and env look one up.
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

// checkDependencies refuses settings that are of no use without others.
func (s settings) checkDependencies() error {
	switch {
	case s.buckets.enabled && s.supervisor == "":
		return usageError(errors.New("--buckets needs --supervisor"), "a bucket is a process, and the supervisor runs it: say where it is")
	case s.buckets.enabled && !s.credentials:
		return usageError(errors.New("--buckets needs --credentials"), "a bucket is read with the session in a Secret that its Pod owns")
	case s.bridges.enabled && (s.supervisor == "" || !s.credentials || s.bridges.relayHost == ""):
		return usageError(errors.New("--local-bridges needs --supervisor, --credentials and --relay-host"), "a folder of somebody's computer is a process, with a token in a Secret, over a relay")
	case s.endpoint != "" && (s.supervisor == "" || s.bridges.relayHost == ""):
		return usageError(errors.New("--endpoint needs --supervisor and --relay-host"), "a folder of somebody's computer is a process, over a relay")
	case s.endpoint == "" && !s.gateway:
		return usageError(errors.New("there is nothing to serve"), "leave out --gateway=false, or run the CSI driver (--endpoint)")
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

// checkNoOverlap refuses folders that lie in one another where that would mix what the
// agent mounts and removes with what belongs to users or to kubelet.
func checkNoOverlap(s settings) error {
	for _, c := range []struct{ inner, innerFlag, outer, outerFlag string }{
		{s.root, "root", s.sharedRoot, "shared-root"},
		{s.root, "root", s.kubelet, "kubelet-dir"},
		{s.sharedRoot, "shared-root", s.root, "root"},
		{s.kubelet, "kubelet-dir", s.root, "root"},
		{s.kubelet, "kubelet-dir", s.sharedRoot, "shared-root"},
	} {
		if c.outer != "" && (c.inner == c.outer || strings.HasPrefix(c.inner, c.outer+"/")) {
			return usageError(fmt.Errorf("--%s %s lies in --%s %s", c.innerFlag, c.inner, c.outerFlag, c.outer),
				"give the agent a folder of its own (--root) beside kubelet's and the claim")
		}
	}
	return nil
}

// Kubernetes' rules for names: a label is one part of a domain name.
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
		return errors.New("a path has no NUL")
	case filepath.Clean(v) == "/":
		return errors.New("want a folder, not the whole filesystem")
	}
	*to = filepath.Clean(v)
	return nil
}

func parseInt[T int | int64](to *T, v string, minimum, maximum T) error {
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

// optional reads a value that may be empty.
func optional[T any](read func(to *T, v string) error, to *T, v string) error {
	if v == "" {
		*to = *new(T)
		return nil
	}
	return read(to, v)
}

// parseOwner reads uid:gid. -1 and its unsigned spelling mean "unchanged" to chown
// and are no owner.
func parseOwner(to *beneath.Owner, v string) error {
	const most = 1<<31 - 1
	u, g, ok := strings.Cut(v, ":")
	var o beneath.Owner
	if !ok || parseInt(&o.UID, u, 0, most) != nil || parseInt(&o.GID, g, 0, most) != nil {
		return errors.New("want uid:gid in numbers, such as 1000:100")
	}
	*to = o
	return nil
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
