package mountcheck

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/plan"
)

// NotWritableError means that a directory's permissions deny writes to the Pod's user.
type NotWritableError struct {
	user           int
	uid, gid, mode int // of the directory
}

func (e *NotWritableError) Error() string {
	return fmt.Sprintf("the Pod's user %d cannot write to the directory, which has the owner %d:%d and the mode %04o: "+
		"change those on the storage, add the group to the Pod's supplementalGroups, or grant it ro", e.user, e.uid, e.gid, e.mode)
}

// Writable checks that user can create files in root. The directory's owner always passes, because it
// can change the mode itself. ids is the mapping of the user's namespace, for which root was mounted.
//
// Writable may block indefinitely. It returns a *NotWritableError or the storage's error.
func Writable(root *beneath.Dir, user plan.User, ids mnt.IDMap) error {
	var st unix.Stat_t
	err := beneath.IgnoringEINTR(func() error { return unix.Fstatat(root.Fd(), "", &st, unix.AT_EMPTY_PATH) })
	if err != nil {
		return err
	}
	isOwner := int(st.Uid) == ids.UID+user.UID
	// Root in a user namespace has capabilities there that the check below would lack, and no server
	// squashes it.
	isNamespaceRoot := user.UID == 0 && !ids.IsZero()
	if isOwner || isNamespaceRoot {
		return nil
	}
	var groups []int
	for _, gid := range user.Groups {
		groups = append(groups, ids.GID+gid)
	}
	err = root.CheckWritable(beneath.Owner{UID: ids.UID + user.UID, GID: ids.GID + user.GID}, groups...)
	if errors.Is(err, unix.EACCES) {
		return &NotWritableError{user: user.UID, uid: inPod(st.Uid, ids.UID), gid: inPod(st.Gid, ids.GID), mode: int(st.Mode & 0o7777)}
	}
	return err
}

// inPod converts an ID of the node to that in a user namespace whose range starts at first. A lower ID is
// returned unchanged: an idmapped mount shows unmapped owners as the overflow ID, on the node and in the Pod.
func inPod(id uint32, first int) int {
	if int(id) < first {
		return int(id)
	}
	return int(id) - first
}
