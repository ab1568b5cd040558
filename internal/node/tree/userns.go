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
		return mnt.IDMap{}, fmt.Errorf("reading kubelet's ID mappings: %w", err)
	}
	var file struct { // userNamespace in kubelet's userns_manager.go
		UIDMappings, GIDMappings []idRange
	}
	if err := json.Unmarshal(content, &file); err != nil {
		return mnt.IDMap{}, fmt.Errorf("decoding kubelet's ID mappings: %w", err)
	}
	if len(file.UIDMappings) != 1 || len(file.GIDMappings) != 1 {
		return mnt.IDMap{}, errNotOneRange
	}
	uids, gids := file.UIDMappings[0], file.GIDMappings[0]
	bothComplete := uids.isComplete() && gids.isComplete()
	if !bothComplete || uids.Length != gids.Length {
		return mnt.IDMap{}, errNotOneRange
	}
	return mnt.IDMap{UID: int(uids.HostID), GID: int(gids.HostID), Size: int(uids.Length)}, nil
}

var errNotOneRange = errors.New("kubelet's ID mappings are not a single range")

// idRange is one mapping of user or group IDs in kubelet's file.
type idRange struct{ HostID, ContainerID, Length uint32 }

// isComplete reports whether the range maps all IDs of the Pod, from root to nobody, to unprivileged IDs of the node.
func (r idRange) isComplete() bool {
	const minLength = 1 << 16 // kubelet's minimum
	return r.ContainerID == 0 && r.HostID > 0 && r.Length >= minLength
}
