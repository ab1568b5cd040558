package confined

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// dropPrivileges irreversibly switches the calling thread to an unprivileged user with no
// supplementary groups and no capabilities.
func dropPrivileges(uid, gid int) error {
	if uid <= 0 || gid <= 0 {
		return fmt.Errorf("invalid uid:gid %d:%d: want a user and group other than root", uid, gid)
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	if err := dropBoundingSet(); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0); err != nil {
		return fmt.Errorf("clear ambient capabilities: %w", err)
	}
	if err := unix.Setgroups(nil); err != nil {
		return fmt.Errorf("clear supplementary groups: %w", err)
	}
	if err := unix.Setresgid(gid, gid, gid); err != nil {
		return fmt.Errorf("set gid %d: %w", gid, err)
	}
	if err := unix.Setresuid(uid, uid, uid); err != nil {
		return fmt.Errorf("set uid %d: %w", uid, err)
	}
	var none [2]unix.CapUserData
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if err := unix.Capset(&head, &none[0]); err != nil {
		return fmt.Errorf("drop capabilities: %w", err)
	}
	return nil
}

// dropBoundingSet empties the capability bounding set, if the thread has the CAP_SETPCAP that this
// requires. Skipping it otherwise is safe: with no_new_privs set, execve never grants capabilities.
func dropBoundingSet() error {
	var caps [2]unix.CapUserData
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if err := unix.Capget(&head, &caps[0]); err != nil {
		return fmt.Errorf("read the capabilities: %w", err)
	}
	if caps[0].Effective&(1<<unix.CAP_SETPCAP) == 0 {
		return nil
	}
	for c := range uintptr(unix.CAP_LAST_CAP + 1) {
		// An older kernel returns EINVAL for capabilities that it does not have.
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("drop capability %d: %w", c, err)
		}
	}
	return nil
}

// setParentDeathSignal makes the kernel kill this process when its parent exits. A change of
// credentials clears the setting, so it must be called after dropPrivileges. A parent that has
// already exited triggers no signal; that case is detected by the hangup on sock.
func setParentDeathSignal(sock *os.File) error {
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return fmt.Errorf("set the parent-death signal: %w", err)
	}
	poll := []unix.PollFd{{Fd: int32(sock.Fd())}}
	_, err := unix.Poll(poll, 0)
	for errors.Is(err, unix.EINTR) { // signals of the Go runtime
		_, err = unix.Poll(poll, 0)
	}
	if err != nil {
		return fmt.Errorf("poll the socket to the parent: %w", err)
	}
	if poll[0].Revents != 0 {
		return errors.New("the parent process has exited")
	}
	return nil
}
