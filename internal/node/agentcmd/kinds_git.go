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
	"github.com/datalayer/node-mounts/internal/linux/netaddr"
	"github.com/datalayer/node-mounts/internal/node/source/checkout"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// gitSettings are the settings of the kind git. What is the same on every node, and what
// the agent finds out, checkoutConfig adds.
type gitSettings struct {
	checkout.Config

	enabled bool
	user    beneath.Owner
	caFile  string
}

// gitJobs is how many repositories are fetched at the same time.
const gitJobs = 4

// minGitMemory is what this program needs, with room to spare, to become git: the limit
// holds before it does.
const minGitMemory = 128 << 20

// MaxGitProcesses is how many processes of git there are at the most that may take memory.
// It is that of the agent's container: the limit of one process and this bound it.
const MaxGitProcesses = gitJobs * checkout.MaxGitProcesses

// gitOptions say whether repositories are fetched, and within which limits.
func gitOptions() []Option {
	return []Option{
		{
			Flag: "repositories", Env: "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", Default: "false", Type: "true|false",
			Help: "serve the kind git; needs git and, for ssh, OpenSSH's client",
			set:  func(s *settings, v string) error { return parseBool(&s.git.enabled, v) },
		},
		{
			Flag: "clone-timeout", Env: "DATALAYER_CLONE_TIMEOUT_SECONDS", Default: "300", Type: "seconds",
			Help: "how long a checkout may take before its grant fails",
			set: func(s *settings, v string) error {
				var seconds int
				err := parseInt(&seconds, v, 1, 86400)
				s.git.Limits.Timeout = time.Duration(seconds) * time.Second
				return err
			},
		},
		{
			Flag: "checkout-size", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_SIZE", Default: "2Gi", Type: "size",
			Help: "how much of the node's disk one checkout may take, its repository included",
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.Bytes, v, 1<<20) },
		},
		{
			Flag: "checkouts-kept", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUTS_KEPT", Default: "10Gi", Type: "size",
			Help: "how much checkouts that no Pod uses may take together before they are removed; 0: none is kept",
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.IdleBytes, v, 0) },
		},
		{
			Flag: "checkout-files", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUT_FILES", Default: "200000", Type: "number",
			Help: "how many files, folders and links one checkout may have, its repository included",
			set:  func(s *settings, v string) error { return parseInt(&s.git.Limits.Inodes, v, 100, 100_000_000) },
		},
		{
			Flag: "checkouts-total", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUTS_TOTAL", Default: "50Gi", Type: "size",
			Help: "how much all checkouts may take together, those in use included; beyond it nothing is fetched",
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.TotalBytes, v, 1<<20) },
		},
		{
			Flag: "checkouts-free", Env: "DATALAYER_NODE_MOUNT_GATEWAY_CHECKOUTS_FREE", Default: "10", Type: "percent",
			Help: "how much of the disk, in bytes and in files, checkouts leave free: less of it free, and nothing is fetched",
			set:  func(s *settings, v string) error { return parseInt(&s.git.Limits.MinFreePercent, v, 0, 90) },
		},
		{
			Flag: "git-memory", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_MEMORY", Default: "256Mi", Type: "size",
			Help: fmt.Sprintf("how much memory one process of git may take; there are up to %d at once, in the agent's container", MaxGitProcesses),
			set:  func(s *settings, v string) error { return parseSize(&s.git.Limits.Memory, v, minGitMemory) },
		},
		{
			Flag: "git-user", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_USER", Type: "uid:gid",
			Help: "who runs git: somebody in the image's /etc/passwd who owns nothing and is not --owner; empty: " + gitAccount + ", and nobody where there is none",
			set: func(s *settings, v string) error {
				err := optional(parseOwner, &s.git.user, v)
				if err == nil && v != "" && (s.git.user.UID == 0 || s.git.user.GID == 0) {
					return errors.New("git does not run as root")
				}
				return err
			},
		},
	}
}

// gitAccount is the account that the image has for git alone.
const gitAccount = "node-mounts-git"

// defaultGitUser is who runs git where no flag says it. nobody is whoever else on the node has
// no account of its own: what one of them is made to do, it may do to the others.
func defaultGitUser(log *slog.Logger) (user beneath.Owner, err error) {
	const nobody = 65534
	account, err := osuser.Lookup(gitAccount)
	if errors.As(err, new(osuser.UnknownUserError)) {
		log.Warn("git runs as nobody, which other programs of the node may be as well: use an image with the account " + gitAccount + ", or set --git-user")
		return beneath.Owner{UID: nobody, GID: nobody}, nil
	}
	if err == nil {
		err = parseOwner(&user, account.Uid+":"+account.Gid)
	}
	if err != nil {
		return user, fmt.Errorf("look for git's account: %w", err)
	}
	return user, nil
}

// gitServerOptions say which servers git reaches, and how.
func gitServerOptions() []Option {
	return []Option{
		{
			Flag: "git-ca-file", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_CA_FILE", Type: "path",
			Help: "certificates in PEM that git trusts beside the system's; read when the agent starts",
			set:  func(s *settings, v string) error { return optional(parseAbsPath, &s.git.caFile, v) },
		},
		{
			Flag: "git-proxy", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_PROXY", Type: "url", Sensitive: true,
			Help: "proxy for https repositories, http:// or https://; it looks names up, and decides which addresses may be reached",
			set:  func(s *settings, v string) error { return parseProxy(&s.git.Proxy, v) },
		},
		{
			Flag: "git-allow", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_ALLOW", Type: "list",
			Help: "address:port of servers that may be fetched from although they are on a network that is refused",
			set:  func(s *settings, v string) error { return parseAddrPorts(&s.git.Network.Allow, v) },
		},
		{
			Flag: "git-deny", Env: "DATALAYER_NODE_MOUNT_GATEWAY_GIT_DENY", Type: "list",
			Help: "addresses and networks that nothing is fetched from, beside loopback, link-local, metadata services, the API server and the node",
			set:  func(s *settings, v string) error { return parseNetworks(&s.git.Network.Deny, v) },
		},
	}
}

// parseSize reads bytes, with Ki, Mi, Gi or Ti as in Kubernetes.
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

// parseProxy never repeats what it was given: a proxy's address may hold a password.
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

// lookupTimeout bounds the look-up of the API server's name.
const lookupTimeout = 10 * time.Second

// clusterAddresses are the addresses of the API server, which every container of a cluster
// is told, and of the node, by the chart. Nothing that a tenant names is sent there, so
// where they cannot be told, nothing is sent at all. Some clusters name the API server:
// its addresses are those of now.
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
			return nil, fmt.Errorf("the agent must know the addresses that tenants may not have it connect to, and %s (%q) is none and cannot be looked up: %w", name, host, err)
		}
		for _, a := range found {
			a = a.WithZone("").Unmap()
			all = append(all, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return all, nil
}

// checkoutOpener opens the store that git's checkouts are kept in, nil where none are
// served.
func (s settings) checkoutOpener(boot string, log *slog.Logger) func(context.Context) (delivery.Checkouts, error) {
	if !s.git.enabled {
		return nil
	}
	return func(ctx context.Context) (delivery.Checkouts, error) {
		c, err := s.checkoutConfig(ctx, boot, log)
		if err != nil {
			return nil, err
		}
		return checkout.Open(ctx, c)
	}
}

func (s settings) checkoutConfig(ctx context.Context, boot string, log *slog.Logger) (checkout.Config, error) {
	c := s.git.Config
	c.Root, c.BootID, c.Log = filepath.Join(s.root, "checkouts"), boot, log
	c.Owner = checkout.Owner(s.owner)
	// One is left to the others where a server stalls.
	c.Limits.Jobs, c.Limits.PerHost = gitJobs, gitJobs-1
	// What of the node this container has: git needs none of it, and a kernel
	// without Landlock would let it look.
	c.Hide = []string{"/var/run/secrets", s.kubelet, filepath.Join(s.root, "pods"), filepath.Join(s.root, "journal")}
	if s.sharedRoot != "" {
		c.Hide = append(c.Hide, s.sharedRoot)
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
			Class: checkout.Failed, Message: "the node does not know yet which addresses it must not fetch from: the agent goes on trying", Detail: err.Error(), Err: err, Internal: true,
		}
	}
	c.Network.Deny = slices.Concat(c.Network.Deny, denied)
	if _, err := netaddr.InterfaceAddrs(delivery.HostProc); err == nil {
		c.Network.LocalProcDirs = []string{delivery.HostProc}
	} else {
		log.Warn("of the node's own addresses only NODE_IP is known, and repositories may be asked for at the others: let the agent see the node's processes (hostPID), or list them in --git-deny", "error", err)
	}
	if s.git.caFile != "" {
		if c.CA, err = os.ReadFile(s.git.caFile); err != nil {
			return c, fmt.Errorf("read --git-ca-file: %w", err)
		}
	}
	return c, nil
}
