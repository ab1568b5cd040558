package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// network is SOCK_SEQPACKET, which preserves message boundaries and ties file descriptors to their
// message.
const network = "unixpacket"

// Listen creates the supervisor's socket, replacing a stale one. It creates the parent directory if
// necessary and restricts it to root.
func Listen(path string) (*net.UnixListener, error) {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return nil, err
	}
	address := &net.UnixAddr{Name: path, Net: network}
	if err := removeStaleSocket(address); err != nil {
		return nil, err
	}
	l, err := net.ListenUnix(network, address)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

// removeStaleSocket removes the socket of a supervisor that has exited. It fails if anything else is at the address.
func removeStaleSocket(address *net.UnixAddr) error {
	path := address.Name
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode().Type() != fs.ModeSocket {
		return fmt.Errorf("%s exists and is not a socket: remove it", path)
	}
	if c, err := net.DialUnix(network, nil, address); err == nil {
		_ = c.Close()
		return fmt.Errorf("another supervisor listens at %s", path)
	}
	return os.Remove(path)
}

// DialSocket returns a dialer for the supervisor's socket at the absolute path. Other users may be
// able to create directories along the path, so it must contain no symlinks, and root must own the
// socket and its directory.
func DialSocket(path string) func(ctx context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) {
		dir, name := filepath.Split(filepath.Clean(path))
		root, err := beneath.OpenRoot("/")
		if err != nil {
			return nil, err
		}
		defer root.Close()
		parent, err := root.Open(strings.Trim(dir, "/"))
		if err != nil {
			return nil, err
		}
		defer parent.Close()
		if err := checkRootOwned(parent, name); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		// Dial through the descriptor, because paths under kubelet's directory exceed the 108 bytes
		// of sun_path.
		c, err := new(net.Dialer).DialContext(ctx, network, fmt.Sprintf("/proc/self/fd/%d/%s", parent.Fd(), name))
		if err != nil {
			return nil, err
		}
		u, ok := c.(*net.UnixConn)
		if !ok {
			_ = c.Close()
			return nil, fmt.Errorf("a connection of type %T", c)
		}
		if uid, err := peerUID(u); err != nil || uid != 0 {
			_ = c.Close()
			return nil, errors.Join(fmt.Errorf("%s: the listener is user %d, not root", path, uid), err)
		}
		return c, nil
	}
}

// checkRootOwned verifies that root owns the socket and that only root can write to its directory,
// so that no other user can replace the socket.
func checkRootOwned(parent *beneath.Dir, name string) error {
	var st unix.Stat_t
	if err := unix.Fstatat(parent.Fd(), "", &st, unix.AT_EMPTY_PATH); err != nil {
		return os.NewSyscallError("stat the directory", err)
	}
	if st.Uid != 0 || st.Mode&0o022 != 0 {
		return fmt.Errorf("its directory belongs to user %d and has mode %#o: only root may write there", st.Uid, st.Mode&0o7777)
	}
	if err := unix.Fstatat(parent.Fd(), name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return os.NewSyscallError("stat", err)
	}
	if st.Uid != 0 || st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return fmt.Errorf("not a socket owned by root (user %d, mode %#o)", st.Uid, st.Mode)
	}
	return nil
}
