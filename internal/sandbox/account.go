package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"

	"github.com/moby/sys/user"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// account is the user as whom a command runs.
type account struct{ user.ExecUser }

// podAccount returns the user of this process.
func podAccount() account {
	return account{user.ExecUser{Uid: os.Getuid(), Gid: os.Getgid(), Home: "/"}}
}

// findAccount resolves USER or USER:GROUP with /etc/passwd and /etc/group, as a container runtime does. "" means
// the Pod's user, and never fails.
func findAccount(name string) (account, error) {
	own := podAccount()
	found, err := user.GetExecUserPath(name, &own.ExecUser, "/etc/passwd", "/etc/group")
	switch {
	case err != nil && name == "":
		return own, nil
	case err != nil:
		return account{}, cmdline.WithHint(err, "correct the name, or create that user in a command that runs as the user 0")
	case name == "":
		found.Gid = own.Gid // runAsGroup
	}
	return account{*found}, nil
}

// become changes the IDs of this process. It keeps the Pod's supplementary groups, such as fsGroup.
func (a account) become() error {
	groups, err := os.Getgroups()
	if err != nil {
		return err
	}
	groups = slices.DeleteFunc(groups, func(gid int) bool { return gid == os.Getgid() })
	groups = slices.Concat([]int{a.Gid}, a.Sgids, groups)
	slices.Sort(groups)
	groupsErr := syscall.Setgroups(slices.Compact(groups))
	if a.Uid == os.Getuid() && a.Gid == os.Getgid() {
		return nil // a Pod without the capability SETGID keeps its groups
	}
	a.takeStandardStreams()
	if err := errors.Join(groupsErr, syscall.Setgid(a.Gid), syscall.Setuid(a.Uid)); err != nil {
		return cmdline.WithHint(fmt.Errorf("run as %d:%d: %w", a.Uid, a.Gid, err),
			"the Pod needs runAsUser: 0 and the capabilities SETUID and SETGID; with hostUsers: false, IDs usually end at 65535")
	}
	return nil
}

// takeStandardStreams lets the user open its pipes or its terminal again, as `echo >/dev/stderr` does.
func (a account) takeStandardStreams() {
	null, _ := os.Stat(os.DevNull)
	for _, stream := range []*os.File{os.Stdin, os.Stdout, os.Stderr} {
		info, err := stream.Stat()
		if err == nil && info.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) != 0 && !os.SameFile(info, null) {
			_ = stream.Chown(a.Uid, -1) // the descriptor itself works regardless
		}
	}
}
