package delivery

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// NFS configures how exports are mounted, and from which servers.
type NFS struct {
	Servers Servers
	// SoftTimeout is how long a call into a mount waits for a server before it
	// fails with EIO.
	SoftTimeout time.Duration
	// HostProc is /proc/<pid> of a host process whose network namespace the mounts use, or "" for
	// the agent's own.
	HostProc string
	// Resolve returns the addresses of a host name.
	Resolve func(ctx context.Context, host string) ([]netip.Addr, error)
}

// HostProc is the /proc directory of the node's init process, as an agent with hostPID sees it.
const HostProc = "/proc/1"

// serverError describes a problem with an NFS server or with the network path to it. reason completes the sentence
// "the NFS server NAME ...".
func serverError(host, reason string, cause error) *Error {
	return &Error{Code: grant.CodeMountFailed, Reason: "the NFS server " + host + " " + reason, Err: cause}
}

// All NFS versions use nfsPort. NFS 3 also needs mountd, whose port the client gets from the
// portmapper.
const (
	nfsPort        = 2049
	portmapperPort = 111
)

// retransmissions is the number of retransmissions within one soft timeout. Over TCP the kernel
// waits timeo for a reply, and another timeo after each retransmission (nfs_init_timeout_values).
const retransmissions = 2

// export is a parsed source of the form host:/path.
type export struct {
	host string // a name or an address, without brackets
	path string // absolute
}

// parseExport splits a source that package grant has already validated.
func parseExport(source string) (export, error) {
	i := strings.Index(source, ":/")
	if i <= 0 {
		return export{}, fmt.Errorf("the source %q is not an NFS export", source)
	}
	return export{host: strings.Trim(source[:i], "[]"), path: source[i+1:]}, nil
}

// resolve returns the allowed addresses of a server. The mount uses a checked address and never the
// name, because a second lookup could return a different address.
func (n NFS) resolve(ctx context.Context, host string, timeout time.Duration) ([]netip.Addr, error) {
	addresses, err := n.lookUp(ctx, host, timeout)
	if err != nil {
		return nil, err
	}
	var allowed []netip.Addr
	reason := "has no address"
	for _, a := range addresses {
		a = a.Unmap()
		if refusal := n.Servers.refusal(host, a); refusal != "" {
			reason = refusal
		} else if !slices.Contains(allowed, a) {
			allowed = append(allowed, a)
		}
	}
	if len(allowed) == 0 {
		return nil, refuseServer(host, reason)
	}
	return allowed, nil
}

// lookUp returns all addresses of a server, allowed or not. host may be an address itself.
func (n NFS) lookUp(ctx context.Context, host string, timeout time.Duration) ([]netip.Addr, error) {
	if address, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{address}, nil
	}
	if !n.Servers.mayResolve(host) {
		return nil, refuseServer(host, notAllowed)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	addresses, err := n.Resolve(ctx, host)
	if err != nil {
		return nil, serverError(host, "has no address: "+dnsReason(err), err)
	}
	return addresses, nil
}

// dnsReason describes a failed lookup without naming the node's resolver.
func dnsReason(err error) string {
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return "the name does not exist"
	}
	return "the name could not be looked up"
}

// refuseServer returns the error for a server that the node's settings do not allow.
func refuseServer(host, reason string) error {
	return &Error{Code: grant.CodeInvalidSource, Reason: serverError(host, reason, nil).Reason}
}

// version3 is tried last, and only for read-only grants. Its locks need rpcbind and statd on the
// node; without them two sandboxes could hold the same lock, which is harmless only if neither can
// write.
const version3 = "3"

// versions4 returns the minor versions of NFS 4, in the order in which they are tried.
func versions4() []string { return []string{"4.2", "4.1", "4.0"} }

// nfsRequest is one attempt to mount an export.
type nfsRequest struct {
	export    export
	addresses []netip.Addr // the allowed addresses of its server
	timeout   time.Duration
	readOnly  bool
	flags     mnt.Flags
}

// versions returns the NFS versions to try, in order.
func (r nfsRequest) versions() []string {
	if r.readOnly {
		return append(versions4(), version3)
	}
	return versions4()
}

// connect returns the first of the server's addresses that accepts a connection, and the node's
// address on that connection.
func (r nfsRequest) connect() (server, client netip.Addr, err error) {
	timeout := r.timeout / time.Duration(len(r.addresses))
	for _, server = range r.addresses {
		client, err = probePort(server, nfsPort, timeout)
		if err == nil {
			return server, client, nil
		}
	}
	reason := fmt.Sprintf("cannot be reached at %s, port %d: %s", server, nfsPort, errorText(err))
	return netip.Addr{}, netip.Addr{}, serverError(r.export.host, reason, err)
}

// mount returns a detached mount of the export.
func (n NFS) mount(table mnt.Table, r nfsRequest) (m mnt.Detached, err error) {
	err = thread.RunDisposable(func() (err error) {
		m, err = n.mountOnThread(table, r)
		return err
	})
	return m, err
}

// mountOnThread implements mount. It must run on a disposable thread, because it enters the node's
// network namespace.
func (n NFS) mountOnThread(table mnt.Table, r nfsRequest) (mnt.Detached, error) {
	if err := enterHostNamespaces(n.HostProc); err != nil {
		return nil, fmt.Errorf("entering the node's network: %w", err)
	}
	server, client, err := r.connect()
	if err != nil {
		return nil, err
	}
	if client == server && !n.Servers.containsAddress(server) {
		// Only the connection reveals that a non-loopback address belongs to the node.
		return nil, refuseServer(r.export.host, isNodeItself)
	}
	for _, version := range r.versions() {
		if version == version3 {
			if err := probePortmapper(server, r.export, r.timeout); err != nil {
				return nil, err
			}
		}
		fs := mnt.Filesystem{
			Type: fsType(version), Source: mountSource(server, r.export), Options: n.settings(server, client, version), ReadOnly: r.readOnly,
		}
		var m mnt.Detached
		m, err = table.Mount(fs, r.flags)
		if err == nil {
			return m, nil
		}
		// Try the next version only if the server or the kernel lacks this one.
		if !errors.Is(err, unix.EPROTONOSUPPORT) && !isUnknownVersion(err) {
			break
		}
	}
	return nil, explainMountError(r, err)
}

// probePortmapper connects to the portmapper, which the kernel contacts first for NFS 3: a firewall
// that drops packets would block the mount's thread. It leaves half the timeout for the mount.
func probePortmapper(server netip.Addr, e export, timeout time.Duration) error {
	_, err := probePort(server, portmapperPort, timeout/2)
	if err != nil {
		return serverError(e.host, fmt.Sprintf("%s, and its portmapper, which NFS 3 needs, cannot be reached at %s, port %d: %s",
			noCommonVersion(versions4()), server, portmapperPort, errorText(err)), err)
	}
	return nil
}

// fsType returns the kernel's filesystem type for an NFS version.
func fsType(version string) string {
	if version == version3 {
		return "nfs"
	}
	return "nfs4"
}

// mountSource returns the source string for the kernel, which also appears in the mount table.
func mountSource(server netip.Addr, e export) string {
	host := e.host
	if server.Is6() && strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	return host + ":" + e.path
}

// settings returns the options for the kernel's NFS client. nosharecache gives every grant its own
// superblock, for two reasons. The mount table shows "/" as the root of every NFS mount, so only
// the device distinguishes two of them. And a writable grant must not share the superblock of a
// read-only one.
//
// For NFS 3 the kernel also contacts the portmapper and mountd. The options pin both to the
// server's address; the kernel uses only the port from the portmapper's reply.
func (n NFS) settings(server, client netip.Addr, version string) []mnt.Option {
	proto := "tcp"
	if server.Is6() {
		proto = "tcp6"
	}
	deciseconds := max(1, int(n.SoftTimeout/(retransmissions+1)/(100*time.Millisecond)))
	settings := []mnt.Option{
		{Key: "addr", Value: server.String()},
		{Key: "proto", Value: proto},
		{Key: "vers", Value: version},
		{Key: "soft"},
		{Key: "timeo", Value: strconv.Itoa(deciseconds)},
		{Key: "retrans", Value: strconv.Itoa(retransmissions)},
		{Key: "nosharecache"},
	}
	if version != version3 {
		return append(settings, mnt.Option{Key: "clientaddr", Value: client.String()})
	}
	return append(settings,
		mnt.Option{Key: "port", Value: strconv.Itoa(nfsPort)}, // otherwise the kernel queries the portmapper
		mnt.Option{Key: "mountaddr", Value: server.String()},
		mnt.Option{Key: "mountproto", Value: proto},
		mnt.Option{Key: "nolock"})
}

// isUnknownVersion reports whether the node's kernel has rejected the option that selects the version.
func isUnknownVersion(err error) bool {
	k, ok := errors.AsType[*mnt.KernelError](err)
	return ok && k.Step == "vers"
}

// isModuleMissing reports whether the kernel, rather than the server, lacks a version. Both cause
// EPROTONOSUPPORT, but only the former comes with this message.
func isModuleMissing(err error) bool {
	k, ok := errors.AsType[*mnt.KernelError](err)
	return ok && strings.Contains(k.Message, "Version unavailable")
}

// noCommonVersion returns a reason for serverError.
func noCommonVersion(versions []string) string {
	return fmt.Sprintf("and this node have none of NFS %s in common", strings.Join(versions, ", "))
}

const enableNFS4 = "turn NFS 4 on at the server"

// versionAdvice returns the reason, with a remedy, for a server with which no version worked.
func versionAdvice(r nfsRequest, err error) string {
	noVersion4 := noCommonVersion(versions4())
	moduleMissing := isModuleMissing(err)
	switch {
	case moduleMissing && r.readOnly:
		return noVersion4 + ", and this node's kernel has no NFS 3: load its module (modprobe nfsv3), or " + enableNFS4
	case moduleMissing:
		return noVersion4 + ": load the module of this node's kernel (modprobe nfsv4)"
	case !r.readOnly:
		return noVersion4 + ", and NFS 3 is for read-only grants only, because its locks do not hold between sandboxes: grant it read-only, or " + enableNFS4
	}
	return noCommonVersion(r.versions()) + ": " + enableNFS4
}

// explainMountError converts the error of an NFS mount call into an Error with a specific
// reason.
func explainMountError(r nfsRequest, err error) error {
	e := r.export
	detail := ""
	if k, ok := errors.AsType[*mnt.KernelError](err); ok && k.Message != "" {
		detail = " (" + k.Message + ")"
	}
	refused := func(format string, args ...any) error {
		return serverError(e.host, fmt.Sprintf(format, args...)+detail, err)
	}
	switch {
	case errors.Is(err, mnt.ErrNoFilesystem):
		return &Error{
			Code: grant.CodeMountFailed, Err: err,
			Reason: "this node's kernel has no NFS client: load its modules (modprobe nfsv4), after installing their package if they are missing",
		}
	case errors.Is(err, unix.ENOENT):
		return refused("has no export %s for this node", e.path)
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return refused("does not let this node mount %s", e.path)
	case errors.Is(err, unix.EPROTONOSUPPORT), isUnknownVersion(err):
		return refused("%s", versionAdvice(r, err))
	case errors.Is(err, unix.EOPNOTSUPP):
		return refused("has only NFS 3 for this node, and no mountd is registered with its portmapper: start mountd with version 3, or %s", enableNFS4)
	case errors.Is(err, unix.ETIMEDOUT):
		return refused("accepts connections but does not respond: check that its NFS service is running")
	case errors.Is(err, unix.ENOTDIR):
		return refused("exports %s, which is not a directory", e.path)
	}
	return refused("could not be mounted from: %s", errorText(err))
}
