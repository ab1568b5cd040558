package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// targetMode is the mode of a volume's mount point.
const targetMode = 0o750

// statsTimeout limits statfs on a volume.
const statsTimeout = 5 * time.Second

// NodePublishVolume implements [csi.NodeServer].
func (d *Driver) NodePublishVolume(ctx context.Context, req *csi.NodePublishVolumeRequest) (_ *csi.NodePublishVolumeResponse, err error) {
	defer func() {
		if err != nil {
			d.auditRefusal(req, err)
		}
	}()
	v, g, err := d.parseRequest(req)
	if err != nil {
		return nil, err
	}
	unlock := d.lockBridge(v.Bridge)
	defer unlock()
	existing, known := d.volumes.get(v.ID)
	switch {
	case ctx.Err() != nil: // kubelet may have unpublished the volume while this call waited for the lock
		return nil, status.FromContextError(ctx.Err()).Err()
	case known && !existing.isSame(v):
		return nil, status.Error(codes.AlreadyExists, "this volume is already published with another bridge, target or mode")
	case known && d.isServed(existing):
		return &csi.NodePublishVolumeResponse{}, nil
	case known: // its mount or its process is gone, so it is published again
		d.auditUnmounted(existing)
		d.release(existing)
		existing.ExitReason = cmp.Or(existing.ExitReason, "it was unmounted")
		if err := d.volumes.put(existing); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
	}
	if err := d.publish(ctx, v, g); err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, nil
}

// lockBridge serializes changes to the mounts of one bridge. It is taken before volumeStore.mu. Each bridge has its
// own lock, because a publish holds it until the user's computer responds.
func (d *Driver) lockBridge(bridge string) (unlock func()) {
	unlocked := make(chan struct{})
	for {
		other, locked := d.bridgeLocks.LoadOrStore(bridge, unlocked)
		if !locked {
			return func() {
				d.bridgeLocks.Delete(bridge)
				close(unlocked)
			}
		}
		<-other.(chan struct{})
	}
}

// publish mounts a bridge at the target of a volume.
func (d *Driver) publish(ctx context.Context, v volume, g delivery.Grant) error {
	parent, name, err := d.openParent(v.Target)
	if err != nil {
		return err
	}
	defer parent.Close()
	if err := d.unmountAndRemove(parent, name); err != nil {
		return status.Errorf(codes.Internal, "unmount a stale mount at the target: %v", err)
	}
	mount, err := d.createMount(ctx, v, g)
	if err != nil {
		return err
	}
	defer mount.Close()
	v, err = d.attachAndRecord(ctx, v, mount.Detached, parent, name)
	if mount.Done != nil {
		mount.Done(err == nil)
	}
	if err != nil {
		undoErr := d.unmountAndRemove(parent, name)
		return status.Errorf(codes.Internal, "attach the volume: %v", errors.Join(err, undoErr))
	}
	d.refusals.Remove(v.ID)
	d.audit(audit.Mount, v, "")
	return nil
}

// createMount returns a detached mount of the bridge. It clones an existing mount on this node, or
// else starts the bridge's process.
func (d *Driver) createMount(ctx context.Context, v volume, g delivery.Grant) (delivery.Mount, error) {
	if err := d.Bridges.CheckSandbox(ctx, g.Credential.Data, g.Credential.Ref); err != nil {
		code := codes.Unavailable
		if _, refused := errors.AsType[*secret.RefusedError](err); refused {
			code = codes.PermissionDenied
		}
		return delivery.Mount{}, status.Error(code, err.Error())
	}
	for _, other := range d.volumes.ofBridge(v.Bridge) {
		if other.ID == v.ID || !d.isServed(other) {
			continue
		}
		if err := v.checkCanShare(other); err != nil {
			return delivery.Mount{}, err
		}
		clone, err := d.clone(other, g.Flags())
		if err != nil {
			return delivery.Mount{}, status.Error(codes.Internal, err.Error())
		}
		return delivery.Mount{Detached: clone}, nil
	}
	mount, err := d.process.Mount(ctx, g)
	if err != nil {
		_, message := delivery.Explain(err)
		return mount, status.Error(codes.Unavailable, message)
	}
	return mount, nil
}

// checkCanShare returns a gRPC error unless v may use the mount of other, a volume of the same bridge.
func (v volume) checkCanShare(other volume) error {
	if other.Key != v.Key {
		return invalid("the mount-token does not belong to the bridge %s", v.Bridge)
	}
	if other.Sandbox != v.Sandbox { // the relay has verified only the first volume's token
		return status.Error(codes.PermissionDenied, "the bridge is bound to another sandbox than the mount-token: use the token that the relay issued")
	}
	if other.Mode != v.Mode {
		return invalid("the bridge %s is mounted %s on this node: all its volumes must use the same mode", v.Bridge, other.Mode)
	}
	return nil
}

// clone returns a detached bind mount of a published volume.
func (d *Driver) clone(v volume, flags mnt.Flags) (mnt.Detached, error) {
	root, err := d.openRoot(v)
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return d.Table.Clone(root, flags)
}

// attachAndRecord attaches mount at name in parent, and returns the volume as it has recorded it. After
// an error, the mount may be attached.
func (d *Driver) attachAndRecord(ctx context.Context, v volume, mount mnt.Detached, parent *beneath.Dir, name string) (volume, error) {
	if err := ctx.Err(); err != nil {
		return v, err
	}
	record, err := d.attach(mount, parent, name)
	if err != nil {
		return v, err
	}
	v.Record = record
	v.MountedAt = time.Now()
	return v, d.volumes.put(v)
}

// attach creates the mount point name in parent, and attaches mount there.
func (d *Driver) attach(mount mnt.Detached, parent *beneath.Dir, name string) (mnt.Record, error) {
	if err := parent.Mkdir(name, targetMode); err != nil {
		return mnt.Record{}, err
	}
	target, err := parent.OpenTarget(name)
	if err != nil {
		return mnt.Record{}, err
	}
	defer target.Close()
	return d.Table.Attach(mount, target)
}

// openParent opens the parent directory of target, which kubelet has created, and returns target's
// base name.
func (d *Driver) openParent(target string) (parent *beneath.Dir, name string, err error) {
	rel, err := filepath.Rel(d.Kubelet, target)
	isInside := err == nil && filepath.IsAbs(target) && filepath.IsLocal(rel)
	hasParent := strings.Contains(rel, "/")
	if !isInside || !hasParent {
		return nil, "", invalid("the target path is not inside kubelet's directory %s", d.Kubelet)
	}
	root, err := beneath.OpenRoot(d.Kubelet)
	if err != nil {
		return nil, "", status.Errorf(codes.Internal, "open kubelet's directory: %v", err)
	}
	defer root.Close()
	parent, err = root.Open(filepath.Dir(rel))
	if err != nil {
		return nil, "", status.Errorf(codes.Internal, "open the parent directory of the target: %v", err)
	}
	return parent, filepath.Base(rel), nil
}

// unmountAndRemove unmounts everything at the target and removes the mount point.
func (d *Driver) unmountAndRemove(parent *beneath.Dir, name string) error {
	for {
		err := d.Table.Unmount(parent, name, true)
		if errors.Is(err, mnt.ErrNotMounted) {
			break
		}
		if err != nil {
			return err
		}
	}
	if err := parent.Rmdir(name); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

// unmountVolume unmounts everything at a volume's target, and removes the mount point.
func (d *Driver) unmountVolume(v volume) error {
	parent, name, err := d.openParent(v.Target)
	if err != nil {
		return err
	}
	defer parent.Close()
	return d.unmountAndRemove(parent, name)
}

// openRoot opens the target path of a volume.
func (d *Driver) openRoot(v volume) (*beneath.Dir, error) {
	parent, name, err := d.openParent(v.Target)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	return parent.Open(name)
}

// isMounted reports whether the recorded mount of a volume is at its target.
func (d *Driver) isMounted(v volume) bool {
	root, err := d.openRoot(v)
	if err != nil {
		return false
	}
	defer root.Close()
	st, err := d.Table.Stat(root)
	return err == nil && st.MountRoot && st.Dev == v.Record.Dev
}

// isServed reports whether a volume is mounted and its bridge's process is running.
func (d *Driver) isServed(v volume) bool { return d.isMounted(v) && !d.process.HasExited(v.Record.Dev) }

// NodeUnpublishVolume implements [csi.NodeServer]. A bridge's process is stopped with its last
// volume.
func (d *Driver) NodeUnpublishVolume(_ context.Context, req *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if req.GetVolumeId() == "" || req.GetTargetPath() == "" {
		return nil, invalid("the volume id or the target path is missing")
	}
	v, known := d.volumes.get(req.GetVolumeId())
	if known {
		unlock := d.lockBridge(v.Bridge)
		defer unlock()
	}
	parent, name, err := d.openParent(req.GetTargetPath())
	switch {
	case status.Code(err) == codes.Internal: // kubelet has already removed the parent
	case err != nil:
		return nil, err
	default:
		defer parent.Close()
		if err := d.unmountAndRemove(parent, name); err != nil {
			return nil, status.Errorf(codes.Internal, "unmount the volume: %v", err)
		}
	}
	if known {
		if err := d.volumes.remove(v.ID); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		d.auditUnmounted(v)
		d.release(v)
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

// release stops the process of a removed volume, unless another volume uses it.
func (d *Driver) release(removed volume) {
	for _, other := range d.volumes.ofBridge(removed.Bridge) {
		if other.ID != removed.ID && other.ExitReason == "" && other.Record.Dev == removed.Record.Dev {
			return
		}
	}
	if err := d.process.Release(removed.activeMount(), false); err != nil {
		d.Log.Warn("releasing a bridge's process", "bridge", removed.Bridge, "error", err)
	}
}

// handleProcessExit checks whether a bridge's process has exited. If so, it unmounts the bridge's
// volumes, so that no stale data is read, and keeps their records until kubelet unpublishes them.
func (d *Driver) handleProcessExit(bridge string) {
	unlock := d.lockBridge(bridge)
	defer unlock()
	for _, v := range d.volumes.ofBridge(bridge) {
		if v.ExitReason != "" || !d.process.HasExited(v.Record.Dev) {
			continue
		}
		d.auditUnmounted(v)
		v.ExitReason = "its process has exited"
		if err := d.process.Health(v.Record.Dev); err != nil {
			v.ExitReason = err.Error()
		}
		unmountErr := d.unmountVolume(v)
		recordErr := d.volumes.put(v)
		if err := errors.Join(unmountErr, recordErr); err != nil {
			d.Log.Error("unmounting a volume after its process exited failed", "volume", v.ID, "error", err)
		}
	}
	for _, v := range d.volumes.ofBridge(bridge) {
		if v.ExitReason != "" {
			d.release(v)
		}
	}
}

// NodeGetVolumeStats implements [csi.NodeServer].
func (d *Driver) NodeGetVolumeStats(ctx context.Context, req *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if req.GetVolumeId() == "" || req.GetVolumePath() == "" {
		return nil, invalid("the volume id or the volume path is missing")
	}
	v, known := d.volumes.get(req.GetVolumeId())
	if !known || v.Target != req.GetVolumePath() {
		return nil, status.Error(codes.NotFound, "no such volume is published there")
	}
	usage, problem := d.usage(ctx, v)
	resp := &csi.NodeGetVolumeStatsResponse{Usage: usage}
	setCondition(resp, problem)
	return resp, nil
}

// usage returns the capacity and usage of the shared folder's filesystem. An error describes why
// the volume is unhealthy.
func (d *Driver) usage(ctx context.Context, v volume) ([]*csi.VolumeUsage, error) {
	if v.ExitReason != "" {
		return nil, fmt.Errorf("bridge disconnected: %s", v.ExitReason)
	}
	if !d.isMounted(v) {
		return nil, errors.New("target path is not mounted")
	}
	root, err := d.openRoot(v)
	if err != nil {
		return nil, errors.New("target path is not mounted")
	}
	defer root.Close()
	var st unix.Statfs_t
	err = deadline.DoWithDup(ctx, &d.budget, statsTimeout, root, func(root *beneath.Dir) error {
		return unix.Fstatfs(root.Fd(), &st)
	}, deadline.Key{Name: v.Bridge, Limit: 1})
	d.process.RecordProbe(v.Record.Dev, err)
	if err != nil {
		return nil, errors.New("bridge disconnected: the computer that shares the folder is unreachable")
	}
	size := int64(st.Bsize) //nolint:unconvert // arm64 has fewer bits
	return []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: int64(st.Blocks) * size, Available: int64(st.Bavail) * size, Used: int64(st.Blocks-st.Bfree) * size},
		{Unit: csi.VolumeUsage_INODES, Total: int64(st.Files), Available: int64(st.Ffree), Used: int64(st.Files - st.Ffree)},
	}, nil
}
