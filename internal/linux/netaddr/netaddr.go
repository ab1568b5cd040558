// Package netaddr classifies IP addresses that a tenant chose and the node would connect to. The
// node can reach more than a sandbox can, so an unchecked address would allow server-side request
// forgery.
package netaddr

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// Class is the special purpose of an address, if it has one.
type Class string

// The address classes. Ordinary covers every address that a remote server may have.
const (
	Ordinary  Class = ""
	Zoned     Class = "zoned"      // has an IPv6 zone: a different host on each link
	Reserved  Class = "reserved"   // invalid, unspecified, "this network" or reserved
	Loopback  Class = "loopback"   // the node itself, or the agent's Pod
	LinkLocal Class = "link-local" // link-local or site-local; most metadata services
	Multicast Class = "multicast"  // multicast and broadcast
	Metadata  Class = "metadata"   // cloud metadata services at other addresses
)

// specialRanges returns the special-purpose ranges for which netip has no predicate.
func specialRanges() map[netip.Prefix]Class {
	return map[netip.Prefix]Class{
		netip.MustParsePrefix("255.255.255.255/32"): Multicast,
		netip.MustParsePrefix("0.0.0.0/8"):          Reserved,
		netip.MustParsePrefix("240.0.0.0/4"):        Reserved,
		netip.MustParsePrefix("fec0::/10"):          LinkLocal, // site-local, the predecessor of fc00::/7
		netip.MustParsePrefix("100.100.100.200/32"): Metadata,  // Alibaba
		netip.MustParsePrefix("168.63.129.16/32"):   Metadata,  // Azure
		netip.MustParsePrefix("192.0.0.192/32"):     Metadata,  // Oracle
		netip.MustParsePrefix("fd00:ec2::254/128"):  Metadata,  // AWS
		netip.MustParsePrefix("fd20:ce::254/128"):   Metadata,  // Google
	}
}

// Classify returns the first class other than Ordinary among the Equivalents of a, or Ordinary if
// there is none.
func Classify(a netip.Addr) Class {
	if a.Zone() != "" {
		return Zoned
	}
	for _, m := range Equivalents(a) {
		if k := classOf(m); k != Ordinary {
			return k
		}
	}
	return Ordinary
}

func classOf(a netip.Addr) Class {
	switch {
	case !a.IsValid(), a.IsUnspecified():
		return Reserved
	case a.IsLoopback():
		return Loopback
	case a.IsLinkLocalUnicast():
		return LinkLocal
	case a.IsMulticast():
		return Multicast
	}
	// The longest prefix wins: the broadcast address is inside a reserved range.
	best, kind := -1, Ordinary
	for prefix, k := range specialRanges() {
		if prefix.Contains(a) && prefix.Bits() > best {
			best = prefix.Bits()
			kind = k
		}
	}
	return kind
}

// Equivalents returns a and the IPv4 addresses that the kernel or a translator on the path may
// convert it to. For an IPv4-mapped IPv6 address it returns only the IPv4 address.
func Equivalents(a netip.Addr) []netip.Addr {
	if a.Is4() || a.Is4In6() || !a.IsValid() {
		return []netip.Addr{a.Unmap()}
	}
	all := []netip.Addr{a}
	if a.IsLoopback() || a.IsUnspecified() {
		return all
	}
	b := a.As16()
	last := netip.AddrFrom4([4]byte(b[12:16]))
	switch {
	case netip.MustParsePrefix("::/96").Contains(a), // IPv4-compatible, the predecessor of ::ffff:0:0/96
		netip.MustParsePrefix("::ffff:0:0:0/96").Contains(a), // IPv4-translated
		netip.MustParsePrefix("64:ff9b::/96").Contains(a):    // NAT64
		all = append(all, last)
	case netip.MustParsePrefix("2002::/16").Contains(a): // 6to4
		all = append(all, netip.AddrFrom4([4]byte(b[2:6])))
	case netip.MustParsePrefix("2001::/32").Contains(a): // Teredo
		all = append(all, netip.AddrFrom4([4]byte{^b[12], ^b[13], ^b[14], ^b[15]}))
	case netip.MustParsePrefix("64:ff9b:1::/48").Contains(a):
		all = append(all, localNAT64Equivalents(b)...)
	}
	return all
}

// localNAT64Equivalents returns the IPv4 addresses that a local-use NAT64 address (RFC 8215) may
// embed. Only the translator knows the prefix length, so every position in RFC 6052 is tried,
// skipping the reserved zero octet. Candidates that start with 0 are dropped.
func localNAT64Equivalents(b [16]byte) (all []netip.Addr) {
	for _, m := range [][4]byte{
		{b[6], b[7], b[9], b[10]}, {b[7], b[9], b[10], b[11]}, {b[9], b[10], b[11], b[12]}, {b[12], b[13], b[14], b[15]},
	} {
		if m[0] != 0 {
			all = append(all, netip.AddrFrom4(m))
		}
	}
	if len(all) == 0 {
		return []netip.Addr{netip.IPv4Unspecified()}
	}
	return all
}

// Within reports whether any of the Equivalents of a is in one of the networks.
func Within(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(Equivalents(a), func(m netip.Addr) bool {
		return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(m) })
	})
}

// InterfaceAddrs returns the interface addresses, as single-address prefixes, in the network
// namespace of a process or thread. proc is its /proc directory, such as "/proc/1", or
// "/proc/thread-self" for the caller's namespace.
func InterfaceAddrs(proc string) (all []netip.Prefix, err error) {
	err = thread.RunDisposable(func() (err error) {
		all, err = interfaceAddrsIn(proc)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the addresses in the network namespace of %s: %w", proc, err)
	}
	return all, nil
}

// ipvsInterface is where kube-proxy in IPVS mode assigns the address of every Service. Those
// addresses lead to Pods, not to the node.
const ipvsInterface = "kube-ipvs0"

func interfaceAddrsIn(proc string) (all []netip.Prefix, err error) {
	if err := thread.Enter(proc+"/ns/net", unix.CLONE_NEWNET); err != nil {
		return nil, err
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, i := range interfaces {
		if i.Name == ipvsInterface {
			continue
		}
		found, err := i.Addrs()
		if err != nil {
			return nil, err
		}
		for _, f := range found {
			network, ok := f.(*net.IPNet)
			if !ok {
				continue
			}
			if addr, ok := netip.AddrFromSlice(network.IP); ok {
				addr = addr.Unmap()
				all = append(all, netip.PrefixFrom(addr, addr.BitLen()))
			}
		}
	}
	return all, nil
}
