package checkout

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/netaddr"
)

// AddressPolicy restricts the addresses that git may connect to. A tenant chooses the host and git
// runs in the node's network, so it must not reach services that only the node can reach.
// Special-purpose addresses (see netaddr.Classify) are denied by default.
type AddressPolicy struct {
	// Allow lists address and port pairs that are exempt from all other rules. Tests allow a
	// loopback port; an administrator may allow a server on the node's network.
	Allow []netip.AddrPort
	// Deny lists additional networks to deny, such as those of the API server and the nodes.
	Deny []netip.Prefix
	// LocalProcDirs lists /proc directories, such as "/proc/1" for the node. The interface
	// addresses in those processes' network namespaces are denied too, and are read again for every
	// lookup. This process's own addresses are always denied.
	LocalProcDirs []string
	// Resolve resolves a host name. If nil, the system resolver is used.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)
}

// denies reports whether the policy forbids connecting to a and port. own holds the local interface
// addresses.
func (p AddressPolicy) denies(a netip.Addr, port uint16, own []netip.Prefix) bool {
	equivalents := netaddr.Equivalents(a)
	for _, allowed := range p.Allow {
		if allowed.Port() == port && slices.Contains(equivalents, allowed.Addr()) {
			return false
		}
	}
	return netaddr.Classify(a) != netaddr.Ordinary || netaddr.Within(p.Deny, a) || netaddr.Within(own, a)
}

// resolve resolves the host once and returns the allowed addresses. The caller must pin them,
// because a second lookup could return others (DNS rebinding).
func (p AddressPolicy) resolve(ctx context.Context, r remote) ([]netip.Addr, error) {
	found, err := p.lookUp(ctx, r)
	if err != nil || len(found) == 0 {
		return nil, &Error{Class: Unreachable, Message: "the server's host name cannot be resolved", Err: err}
	}
	var own []netip.Prefix
	for _, proc := range append([]string{"/proc/thread-self"}, p.LocalProcDirs...) {
		addrs, err := netaddr.InterfaceAddrs(proc)
		if err != nil {
			return nil, storageError("list its own IP addresses", err)
		}
		own = append(own, addrs...)
	}
	var usable []netip.Addr
	for _, a := range found {
		if !p.denies(a, r.port, own) {
			usable = append(usable, a.Unmap())
		}
	}
	if len(usable) == 0 {
		return nil, newError(AddressRefused, "the server's address is not allowed on this node: "+
			"an administrator can add its IP address and port to the Helm value kinds.git.allow")
	}
	return usable, nil
}

// lookUp returns all addresses of the host, allowed or not.
func (p AddressPolicy) lookUp(ctx context.Context, r remote) ([]netip.Addr, error) {
	if a, ok := r.literal(); ok {
		return []netip.Addr{a}, nil
	}
	if p.Resolve != nil {
		return p.Resolve(ctx, r.host)
	}
	return net.DefaultResolver.LookupNetIP(ctx, "ip", r.host)
}
