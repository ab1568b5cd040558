package tree

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"

	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// ReadIDMap returns the mapping that kubelet has allocated to a Pod with hostUsers: false. kubelet writes it before
// the Pod's first process starts, outside every volume, and keeps it across reboots until the Pod ends.
func (t *Tree) ReadIDMap(ctx context.Context) (mnt.IDMap, error) {
	content, err := deadline.Do(ctx, t.node.Budget, localTimeout, func() ([]byte, error) {
		return os.ReadFile(path.Join(t.node.Kubelet, "pods", t.uid, "userns"))
	}, nil, t.volumeKey())
	if err != nil {
		return mnt.IDMap{}, err
	}
	var file struct { // userNamespace in kubelet's userns_manager.go
		UIDMappings, GIDMappings []struct{ HostID, ContainerID, Length uint32 }
	}
	if err := json.Unmarshal(content, &file); err != nil {
		return mnt.IDMap{}, fmt.Errorf("decode: %w", err)
	}
	const minLength = 1 << 16 // kubelet's minimum, which includes the user nobody
	if uids, gids := file.UIDMappings, file.GIDMappings; len(uids) == 1 && len(gids) == 1 {
		u, g := uids[0], gids[0]
		if u.ContainerID == 0 && g.ContainerID == 0 && u.HostID > 0 && g.HostID > 0 && u.Length == g.Length && u.Length >= minLength {
			return mnt.IDMap{UID: int(u.HostID), GID: int(g.HostID), Size: int(u.Length)}, nil
		}
	}
	return mnt.IDMap{}, errors.New("it is not a single range")
}
