package hostinfo

import (
	"net"
	"net/netip"
	"strings"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Backing infers what serves a filesystem from its type and source. A CSI driver's FUSE process, or
// a tunnel to an NFS server, may run in a Pod. Replacing that Pod then breaks every mount of the
// shared volume.
//
// virtiofs counts as kernel-backed, because its process runs outside the machine.
func Backing(m mnt.Mount) nodeview.Backing {
	family, _, _ := strings.Cut(m.FSType, ".")
	switch family {
	case "fuse", "fuseblk":
		return nodeview.BackedByProcess
	case "nfs", "nfs4":
		// A server on loopback is a tunnel: amazon-efs-utils mounts 127.0.0.1:/ and forwards it
		// through stunnel or its own proxy.
		return byServer(nfsServer(m.Source))
	case "cifs", "smb3":
		host, _, _ := strings.Cut(strings.TrimLeft(m.Source, "/"), "/")
		return byServer(host)
	case "9p":
		// With the virtio transport the source is a tag. With a file descriptor or a socket it is
		// arbitrary, and the per-mount options do not show the transport.
		if strings.HasPrefix(m.Source, "/") || loopback(m.Source) {
			return nodeview.BackedByProcess
		}
		return nodeview.BackingUnknown
	case "overlay", "autofs", "":
		return nodeview.BackingUnknown // depends on the underlying filesystem
	}
	if strings.HasPrefix(m.Source, "/dev/nbd") {
		return nodeview.BackedByProcess // nbd-client, rbd-nbd
	}
	return nodeview.BackedByKernel
}

func byServer(host string) nodeview.Backing {
	if loopback(host) {
		return nodeview.BackedByProcess
	}
	return nodeview.BackedByKernel
}

// nfsServer returns the server of "server:/export". An IPv6 address is in brackets.
func nfsServer(source string) string {
	if rest, ok := strings.CutPrefix(source, "["); ok {
		host, _, _ := strings.Cut(rest, "]")
		return host
	}
	host, _, _ := strings.Cut(source, ":/")
	return host
}

func loopback(host string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.ToLower(host), ".")
	switch host {
	case "localhost", "localhost.localdomain", "localhost6", "ip6-localhost":
		return true
	}
	addr, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil && addr.Unmap().IsLoopback()
}
