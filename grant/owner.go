package grant

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Owner is the numeric user and group ID of a file.
type Owner struct {
	UID, GID int
}

// ParseOwner parses "UID:GID". Both are decimal numbers from 0 to 2147483647, the range of a Pod's
// runAsUser and runAsGroup.
func ParseOwner(text string) (Owner, error) {
	user, group, _ := strings.Cut(text, ":")
	uid, uidErr := strconv.ParseUint(user, 10, 31)
	gid, gidErr := strconv.ParseUint(group, 10, 31)
	if uidErr != nil || gidErr != nil {
		return Owner{}, errors.New("want uid:gid in numbers, such as 1000:100")
	}
	return Owner{UID: int(uid), GID: int(gid)}, nil
}

// String returns "UID:GID".
func (o Owner) String() string { return fmt.Sprintf("%d:%d", o.UID, o.GID) }
