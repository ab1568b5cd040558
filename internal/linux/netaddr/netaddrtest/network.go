// Package netaddrtest creates network namespaces for tests.
package netaddrtest

import (
	"fmt"
	"net/netip"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// NewNamespace creates a network namespace with one interface that has the given name and IPv4
// address. It returns the /proc directory of a thread in the namespace, which exists until the test
// ends. It requires root.
func NewNamespace(t testing.TB, name string, address netip.Addr) (proc string) {
	t.Helper()
	ready, stop := make(chan error, 1), make(chan struct{})
	go func() {
		ready <- thread.RunDisposable(func() error { // the namespace is destroyed with the thread
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return fmt.Errorf("create a network namespace: %w", err)
			}
			proc = fmt.Sprintf("/proc/self/task/%d", unix.Gettid())
			if err := configureLoopback(name, address); err != nil {
				return err
			}
			ready <- nil
			<-stop
			return nil
		})
	}()
	t.Cleanup(func() { close(stop) })
	if err := <-ready; err != nil {
		t.Fatal(err)
	}
	return proc
}

// SetLoopback brings the loopback interface of the calling thread's network namespace up or down.
// While it is down, packets get no response.
func SetLoopback(up bool) error {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_RUNNING)
	if up {
		lo.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	}
	return unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, lo)
}

// configureLoopback renames the loopback interface and assigns it the address. It is the only type
// of interface that every kernel has.
func configureLoopback(name string, address netip.Addr) error {
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	var rename struct{ oldName, newName, padding [unix.IFNAMSIZ]byte }
	copy(rename.oldName[:], "lo")
	copy(rename.newName[:], name)
	if name != "lo" {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(s), unix.SIOCSIFNAME, uintptr(unsafe.Pointer(&rename))); errno != 0 {
			return fmt.Errorf("rename the interface: %w", errno)
		}
	}
	request, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	ipv4 := address.As4()
	if err := request.SetInet4Addr(ipv4[:]); err != nil {
		return err
	}
	return unix.IoctlIfreq(s, unix.SIOCSIFADDR, request)
}
