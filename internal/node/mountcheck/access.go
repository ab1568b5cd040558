package mountcheck

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/plan"
)

// NotWritableError means that a directory's permissions deny writes to the Pod's user.
type NotWritableError struct {
	user           int
	uid, gid, mode uint32 // of the directory
}

func (e *NotWritableError) Error() string {
	return fmt.Sprintf("the Pod's user %d cannot write to the directory, which has the owner %d:%d and the mode %04o: "+
		"change those on the storage, add the group to the Pod's supplementalGroups, or grant it ro", e.user, e.uid, e.gid, e.mode)
}

// Writable checks that user can create files in root. The directory's owner always passes, because it
// can change the mode itself.
//
// Writable may block indefinitely. It returns a *NotWritableError or the storage's error.
func Writable(root *beneath.Dir, user plan.User) error {
	var st unix.Stat_t
	err := beneath.IgnoringEINTR(func() error { return unix.Fstatat(root.Fd(), "", &st, unix.AT_EMPTY_PATH) })
	if err != nil || int(st.Uid) == user.UID {
		return err
	}
	err = root.CheckWritable(beneath.Owner(user.Owner), user.Groups...)
	if errors.Is(err, unix.EACCES) {
		return &NotWritableError{user: user.UID, uid: st.Uid, gid: st.Gid, mode: st.Mode & 0o7777}
	}
	return err
}
