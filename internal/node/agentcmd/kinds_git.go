package agentcmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"net/url"
	"os"
	osuser "os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/netaddr"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// gitSettings are the settings of the kind git. checkoutConfig adds the fixed ones and those that
// are determined at run time.
type gitSettings struct {
	checkout.Config

	enabled bool
	user    beneath.Owner
	caFile  string
}

// gitJobs is the number of concurrent fetches.
const gitJobs = 4

// minGitMemory is enough, with a margin, for the agent's binary to exec git. The memory limit
// already applies before the exec.
const minGitMemory = 128 << 20

// MaxGitProcesses is the maximum number of concurrent git processes. Multiplied by --git-memory, it
// gives git's peak memory in the agent's container.
const MaxGitProcesses = gitJobs * checkout.MaxGitProcesses

// gitOptions returns the options that enable and limit git checkouts.
func gitOptions() []Option {
	return []Option{
		{
			Flag: "repositories", Env: "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", Default: "false", Type: "true|false",
			Help: "enable the kind git; requires git and, for ssh, the OpenSSH client",
			set:  func(s *settings, v string) error { return parseBool(&s.git.enabled, v) },
		},
		{
			Flag: "clone-timeout", Env: "DATALAYER_CLONE_TIMEOUT_SECONDS", Default: "300", Type: "seconds",
			Help: "timeout of a checkout, after which its grant fails",
			set: func(s *settings, v string) error {
				var seconds int
				err := parseInt(&seconds, v, 1, 86400)
				s.git.Limits.Timeout = time.Duration(seconds) * time.Second
				return err
			},
		},
		{
			Flag: "checkout-size", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_SIZE", Default: "2Gi", Type: "size",
			Help: "maximum disk usage of one checkout, including its repository",
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.Bytes, v, 1<<20) },
		},
		{
			Flag: "checkouts-kept", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUTS_KEPT", Default: "10Gi", Type: "size",
			Help: "maximum disk usage of cached checkouts that no Pod uses; 0 disables the cache",
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.IdleBytes, v, 0) },
		},
		{
			Flag: "checkout-files", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_FILES", Default: "200000", Type: "number",
			Help: "maximum number of files, directories and links in one checkout, including its repository",
			set:  func(s *settings, v string) error { return parseInt(&s.git.Limits.Inodes, v, 100, 100_000_000) },
		},
		{
			Flag: "git-memory", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_MEMORY", Default: "256Mi", Type: "size",
			Help: fmt.Sprintf("memory limit of one git process; up to %d run at once in the agent's container", MaxGitProcesses),
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.Memory, v, minGitMemory) },
		},
		{
			Flag: "git-user", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_USER", Type: "uid:gid",
			Help: "user that git runs as; must be in the image's /etc/passwd, own no files and differ from --owner; empty means " + gitAccount + ", or 65534 if that account is missing",
			set: func(s *settings, v string) error {
				err := optional(parseOwner, &s.git.user, v)
				if err == nil && v != "" && (s.git.user.UID == 0 || s.git.user.GID == 0) {
					return errors.New("git must not run as root")
				}
				return err
			},
		},
	}
}

// gitAccount is the image's dedicated account for git.
const gitAccount = "node-mounts-git"

// defaultGitUser returns gitAccount, or else the overflow user 65534. That is only a fallback:
// other processes on the node may share it, and a compromised one could attack git.
func defaultGitUser(log *slog.Logger) (user beneath.Owner, err error) {
	const overflowID = 65534
	account, err := osuser.Lookup(gitAccount)
	if errors.As(err, new(osuser.UnknownUserError)) {
		log.Warn("git runs as uid 65534, which other processes on the node may share: use an image with the account " + gitAccount + ", or set --git-user")
		return beneath.Owner{UID: overflowID, GID: overflowID}, nil
	}
	if err == nil {
		err = parseOwner(&user, account.Uid+":"+account.Gid)
	}
	if err != nil {
		return user, fmt.Errorf("look up git's account: %w", err)
	}
	return user, nil
}

// gitServerOptions returns the options for connecting to git servers.
func gitServerOptions() []Option {
	return []Option{
		{
			Flag: "git-ca-file", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_CA_FILE", Type: "path",
			Help: "PEM certificates that git trusts in addition to the system's; read at startup",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.git.caFile, v) },
		},
		{
			Flag: "git-proxy", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_PROXY", Type: "url", Sensitive: true,
			Help: "proxy for https repositories, http:// or https://; the proxy resolves host names and must filter addresses itself",
			set:  func(s *settings, v string) error { return parseProxy(&s.git.Proxy, v) },
		},
		{
			Flag: "git-allow", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_ALLOW", Type: "list",
			Help: "address:port of git servers that are allowed although their network is denied",
			set:  func(s *settings, v string) error { return parseAddrPorts(&s.git.Network.Allow, v) },
		},
		{
			Flag: "git-deny", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_DENY", Type: "list",
			Help: "addresses and CIDRs that git may not connect to, in addition to loopback, link-local, metadata services, the API server and the node",
			set:  func(s *settings, v string) error { return parseNetworks(&s.git.Network.Deny, v) },
		},
	}
}

// parseSize parses a number of bytes with an optional suffix Ki, Mi, Gi or Ti.
func parseSize(to *int64, v string, minimum int64) error {
	number, unit := v, int64(1)
	for suffix, u := range map[string]int64{"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40} {
		if n, found := strings.CutSuffix(v, suffix); found {
			number, unit = n, u
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64/unit || n*unit < minimum {
		return fmt.Errorf("want bytes, such as 512Mi or 2Gi, at least %d", minimum)
	}
	*to = n * unit
	return nil
}

// parseProxy validates a proxy URL. Its error omits the value, which may contain a password.
func parseProxy(to *string, v string) error {
	*to = v
	if v == "" {
		return nil
	}
	u, err := url.Parse(v)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return errors.New("want a URL such as http://proxy.example.org:3128")
	}
	return nil
}

func parseAddrPorts(to *[]netip.AddrPort, v string) error {
	*to = nil
	for _, text := range splitList(v) {
		a, err := netip.ParseAddrPort(text)
		if err != nil || a.Port() == 0 || a.Addr().Zone() != "" {
			return errors.New("want addresses with a port, such as 10.0.0.7:443 or [fd00::7]:443")
		}
		*to = append(*to, netip.AddrPortFrom(a.Addr().Unmap(), a.Port()))
	}
	return nil
}

func parseNetworks(to *[]netip.Prefix, v string) error {
	*to = nil
	for _, text := range splitList(v) {
		p, err := netip.ParsePrefix(text)
		if a, aerr := netip.ParseAddr(text); aerr == nil && a.Zone() == "" {
			p, err = netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen()), nil
		}
		if err != nil {
			return errors.New("want addresses and networks, such as 10.0.0.7 or 10.0.0.0/8")
		}
		*to = append(*to, p.Masked())
	}
	return nil
}

func lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

// lookupTimeout limits resolving the API server's host name.
const lookupTimeout = 10 * time.Second

// clusterAddresses returns the addresses of the API server (from kubelet's environment variable)
// and of the node (from the chart's). Tenants must not make the agent connect to them, so callers
// fail closed on an error. A host name is resolved once, at the time of the call.
func clusterAddresses(ctx context.Context, lookup func(context.Context, string) ([]netip.Addr, error)) (all []netip.Prefix, err error) {
	ctx, stop := context.WithTimeout(ctx, lookupTimeout)
	defer stop()
	for _, name := range []string{"KUBERNETES_SERVICE_HOST", "NODE_IP"} {
		host := os.Getenv(name)
		if host == "" {
			continue
		}
		if bare, ok := strings.CutPrefix(host, "["); ok {
			host = strings.TrimSuffix(bare, "]")
		}
		found := []netip.Addr{}
		if a, err := netip.ParseAddr(host); err == nil {
			found = append(found, a)
		} else if found, err = lookup(ctx, host); err != nil {
			return nil, fmt.Errorf("determine the addresses that tenants may not connect to: %s (%q) is not an IP address and cannot be resolved: %w", name, host, err)
		}
		for _, a := range found {
			a = a.WithZone("").Unmap()
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return all, nil
}

// checkoutOpener returns a function that opens the checkout store, or nil if git is disabled.
func (s settings) checkoutOpener(boot string, disk *diskspace.Disk, log *slog.Logger) func(context.Context) (delivery.Checkouts, error) {
	if !s.git.enabled {
		return nil
	}
	return func(ctx context.Context) (delivery.Checkouts, error) {
		c, err := s.checkoutConfig(ctx, boot, log)
		if err != nil {
			return nil, err
		}
		c.Disk = disk
		return checkout.Open(ctx, c)
	}
}

func (s settings) checkoutConfig(ctx context.Context, boot string, log *slog.Logger) (checkout.Config, error) {
	c := s.git.Config
	c.Root, c.BootID, c.Log = filepath.Join(s.root, "checkouts"), boot, log
	c.Owner = checkout.Owner(s.owner)
	// A stalled server must leave one job free for other servers.
	c.Limits.Jobs, c.Limits.PerHost = gitJobs, gitJobs-1
	// Hide the node's directories from git. It needs none of them, and could read them on a kernel
	// without Landlock.
	c.Hide = []string{"/var/run/secrets", s.kubelet, filepath.Join(s.root, "pods"), filepath.Join(s.root, "journal")}
	if s.sharedRoot != "" {
		c.Hide = append(c.Hide, s.sharedRoot)
	}
	if dir := s.extraClaimsDir(); dir != "" {
		c.Hide = append(c.Hide, dir)
	}
	user := s.git.user
	if user == (beneath.Owner{}) {
		var err error
		if user, err = defaultGitUser(log); err != nil {
			return c, err
		}
	}
	c.User, c.Group = user.UID, user.GID
	denied, err := clusterAddresses(ctx, lookupHost)
	if err != nil {
		return c, &checkout.Error{
			Class: checkout.Failed, Message: "the node has not yet determined which addresses git may not connect to: the agent keeps retrying", Detail: err.Error(), Err: err, Internal: true,
		}
	}
	c.Network.Deny = slices.Concat(c.Network.Deny, denied)
	if _, err := netaddr.InterfaceAddrs(delivery.HostProc); err == nil {
		c.Network.LocalProcDirs = []string{delivery.HostProc}
	} else {
		log.Warn("only NODE_IP is known of the node's addresses, so git may connect to the others: enable hostPID, or list them in --git-deny", "error", err)
	}
	if s.git.caFile != "" {
		if c.CA, err = os.ReadFile(s.git.caFile); err != nil {
			return c, fmt.Errorf("read --git-ca-file: %w", err)
		}
	}
	return c, nil
}
