package delivery

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/netaddr"
)

// Servers is the allow list of NFS servers. It matters because a grant makes the node itself
// connect to the server, from a network that reaches more than a sandbox's network policy allows.
//
// An empty list allows every address except special ones, such as the node's own and link-local
// addresses. Otherwise only listed servers are allowed. A special address must always be listed as
// an address, because the owner of a name can point it anywhere.
type Servers struct {
	names    []string // in lower case, without a trailing dot
	prefixes []netip.Prefix
}

// ParseServers parses host names, addresses, and networks such as 10.0.0.0/8.
func ParseServers(list []string) (Servers, error) {
	var s Servers
	for _, text := range list {
		if a, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil && a.Zone() == "" {
			a = a.Unmap()
			s.prefixes = append(s.prefixes, netip.PrefixFrom(a, a.BitLen()))
			continue
		}
		if p, err := netip.ParsePrefix(text); err == nil {
			if p != p.Masked() {
				return Servers{}, errors.New("a network has bits set beyond its length, such as 10.0.0.1/8")
			}
			s.prefixes = append(s.prefixes, p)
			continue
		}
		name := canonical(text)
		if name == "" || strings.ContainsAny(name, "/:*[] ") {
			return Servers{}, errors.New("want host names, addresses, and networks such as 10.0.0.0/8")
		}
		s.names = append(s.names, name)
	}
	return s, nil
}

func canonical(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// unrestricted reports whether the list is empty.
func (s Servers) unrestricted() bool { return len(s.names)+len(s.prefixes) == 0 }

// mayResolve reports whether host is worth resolving: it is listed, or its addresses might be.
func (s Servers) mayResolve(host string) bool {
	return s.unrestricted() || len(s.prefixes) > 0 || slices.Contains(s.names, canonical(host))
}

// containsAddress reports whether the address is listed, directly or as part of a network.
func (s Servers) containsAddress(a netip.Addr) bool {
	return slices.ContainsFunc(s.prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// refusal returns the reason why host is not allowed at address a, or "" if it is allowed.
func (s Servers) refusal(host string, a netip.Addr) string {
	if s.containsAddress(a) {
		return ""
	}
	if reason := specialAddressRefusal(a); reason != "" {
		return reason
	}
	if s.unrestricted() || slices.Contains(s.names, canonical(host)) {
		return ""
	}
	return notAllowed
}

const (
	notAllowed   = "is not among the servers that this node allows (kinds.nfs.servers)"
	unlessListed = ": it is refused unless kinds.nfs.servers lists the address"
	isNodeItself = "is the node itself" + unlessListed
)

// specialAddressRefusal returns the reason for refusing a special address, or "" for an ordinary
// one.
func specialAddressRefusal(a netip.Addr) string {
	switch netaddr.Classify(a) {
	case netaddr.Ordinary:
		return ""
	case netaddr.Loopback:
		return isNodeItself
	case netaddr.LinkLocal:
		return "has a link-local address, like a metadata service" + unlessListed
	case netaddr.Metadata:
		return "has the address of a metadata service" + unlessListed
	case netaddr.Multicast:
		return "has a multicast or broadcast address" + unlessListed
	case netaddr.Zoned:
		return "has an address with a zone" + unlessListed
	}
	return "has an invalid address" + unlessListed
}
