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

	"github.com/datalayer/node-mounts/internal/audit"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/secret"
)

// targetMode is that of the folder that a volume is mounted on.
const targetMode = 0o750

// statsTime is how long a folder may take to say how large it is.
const statsTime = 5 * time.Second

// NodePublishVolume implements [csi.NodeServer].
func (d *Driver) NodePublishVolume(ctx context.Context, q *csi.NodePublishVolumeRequest) (_ *csi.NodePublishVolumeResponse, err error) {
	defer func() {
		if err != nil {
			d.auditRefusal(q, err)
		}
	}()
	v, g, err := d.read(q)
	if err != nil {
		return nil, err
	}
	d.working.LockKey(v.Bridge)
	defer func() { _ = d.working.UnlockKey(v.Bridge) }()
	had, known := d.volumes.get(v.ID)
	switch {
	case ctx.Err() != nil: // kubelet may have taken it away while this waited
		return nil, status.FromContextError(ctx.Err()).Err()
	case known && !had.isSame(v):
		return nil, status.Error(codes.AlreadyExists, "this volume is published already, for another bridge, target or mode")
	case known && d.stands(had):
		return &csi.NodePublishVolumeResponse{}, nil
	case known:
		d.auditUnmounted(had)
		d.release(had)
		had.Ended = cmp.Or(had.Ended, "it was unmounted")
		if err := d.volumes.put(had); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
	}
	if err := d.publish(ctx, v, g); err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, nil
}

// publish mounts a bridge at the target of a volume.
func (d *Driver) publish(ctx context.Context, v volume, g delivery.Grant) error {
	in, name, err := d.place(v.Target)
	if err != nil {
		return err
	}
	defer in.Close()
	if err := d.clear(in, name); err != nil {
		return status.Errorf(codes.Internal, "a mount of an earlier driver stands at the target: %v", err)
	}
	made, err := d.make(ctx, v, g)
	if err != nil {
		return err
	}
	defer made.Close()
	if err = ctx.Err(); err == nil {
		v.Record, err = d.attach(made.Detached, in, name)
	}
	if err == nil {
		v.MountedAt = time.Now()
		err = d.volumes.put(v)
	}
	if made.Settle != nil {
		made.Settle(err == nil)
	}
	if err != nil {
		return status.Errorf(codes.Internal, "the folder could not be attached: %v", errors.Join(err, d.clear(in, name)))
	}
	d.refusals.Remove(v.ID)
	d.audit(audit.Mount, v, "")
	return nil
}

// make is another mount of a bridge that is mounted on this node, or the first one.
func (d *Driver) make(ctx context.Context, v volume, g delivery.Grant) (delivery.Mount, error) {
	if err := d.Bridges.CheckSandbox(ctx, g.Credential.Data, g.Credential.Ref); err != nil {
		code := codes.Unavailable
		if _, refused := errors.AsType[*secret.RefusedError](err); refused {
			code = codes.PermissionDenied
		}
		return delivery.Mount{}, status.Error(code, err.Error())
	}
	for _, other := range d.volumes.of(v.Bridge) {
		if other.ID == v.ID || !d.stands(other) {
			continue
		}
		if other.Key != v.Key {
			return delivery.Mount{}, invalid("the mount-token is not one of the bridge %s", v.Bridge)
		}
		if other.Sandbox != v.Sandbox { // the relay has verified only the first volume's token
			return delivery.Mount{}, status.Error(codes.PermissionDenied, "the bridge is bound to another sandbox than the mount-token: use the token that the relay issued")
		}
		if other.Mode != v.Mode {
			return delivery.Mount{}, invalid("the bridge %s is mounted %s on this node: a bridge has one mode", v.Bridge, other.Mode)
		}
		root, err := d.root(other)
		if err != nil {
			return delivery.Mount{}, status.Error(codes.Internal, err.Error())
		}
		defer root.Close()
		again, err := d.Table.Clone(root, g.Flags())
		if err != nil {
			return delivery.Mount{}, status.Error(codes.Internal, err.Error())
		}
		return delivery.Mount{Detached: again}, nil
	}
	made, err := d.process.Make(ctx, g)
	if err != nil {
		_, why := delivery.Explain(err)
		return made, status.Error(codes.Unavailable, why)
	}
	return made, nil
}

func (d *Driver) attach(made mnt.Detached, in *beneath.Dir, name string) (mnt.Record, error) {
	if err := in.Mkdir(name, targetMode); err != nil {
		return mnt.Record{}, err
	}
	target, err := in.OpenTarget(name)
	if err != nil {
		return mnt.Record{}, err
	}
	defer target.Close()
	return d.Table.Attach(made, target)
}

// place opens the folder that a target is in. kubelet has made it.
func (d *Driver) place(target string) (in *beneath.Dir, name string, err error) {
	at, err := filepath.Rel(d.Kubelet, target)
	if err != nil || !filepath.IsLocal(at) || !filepath.IsAbs(target) || !strings.Contains(at, "/") {
		return nil, "", invalid("the target path does not lie in kubelet's folder, %s", d.Kubelet)
	}
	root, err := beneath.OpenRoot(d.Kubelet)
	if err == nil {
		defer root.Close()
		in, err = root.Open(filepath.Dir(at))
	}
	if err != nil {
		return nil, "", status.Errorf(codes.Internal, "open the folder of the target: %v", err)
	}
	return in, filepath.Base(at), nil
}

// clear takes away what is mounted at a target, and the folder itself.
func (d *Driver) clear(in *beneath.Dir, name string) error {
	for {
		err := d.Table.Unmount(in, name, true)
		if errors.Is(err, mnt.ErrNotMounted) {
			break
		}
		if err != nil {
			return err
		}
	}
	if err := in.Rmdir(name); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

// root opens the folder of a volume that stands.
func (d *Driver) root(v volume) (*beneath.Dir, error) {
	in, name, err := d.place(v.Target)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	return in.Open(name)
}

// isMounted says whether the mount that was made for a volume is at its target.
func (d *Driver) isMounted(v volume) bool {
	root, err := d.root(v)
	if err != nil {
		return false
	}
	defer root.Close()
	is, err := d.Table.At(root)
	return err == nil && is.MountRoot && is.Dev == v.Record.Dev
}

// stands says whether a volume is mounted, and its bridge has a process.
func (d *Driver) stands(v volume) bool { return d.isMounted(v) && !d.process.Ended(v.Record.Dev) }

// NodeUnpublishVolume implements [csi.NodeServer]. The process of a bridge ends with its last volume.
func (d *Driver) NodeUnpublishVolume(_ context.Context, q *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if q.GetVolumeId() == "" || q.GetTargetPath() == "" {
		return nil, invalid("the volume id or the target path is missing")
	}
	v, known := d.volumes.get(q.GetVolumeId())
	if known {
		d.working.LockKey(v.Bridge)
		defer func() { _ = d.working.UnlockKey(v.Bridge) }()
	}
	in, name, err := d.place(q.GetTargetPath())
	if err != nil && status.Code(err) != codes.Internal { // else kubelet has removed the folder
		return nil, err
	}
	if err == nil {
		defer in.Close()
		if err := d.clear(in, name); err != nil {
			return nil, status.Errorf(codes.Internal, "unmount the volume: %v", err)
		}
	}
	if known {
		if err := d.volumes.drop(v.ID); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		d.auditUnmounted(v)
		d.release(v)
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

// release ends the process of a volume that has gone, unless others are of it.
func (d *Driver) release(gone volume) {
	for _, other := range d.volumes.of(gone.Bridge) {
		if other.ID != gone.ID && other.Ended == "" && other.Record.Dev == gone.Record.Dev {
			return
		}
	}
	d.process.Release(gone.standing(), false)
}

// heard is that the process of a bridge may have ended: its volumes are unmounted then, so that
// nothing old is read, and remembered until kubelet takes them away.
func (d *Driver) heard(bridge string) {
	d.working.LockKey(bridge)
	defer func() { _ = d.working.UnlockKey(bridge) }()
	for _, v := range d.volumes.of(bridge) {
		if v.Ended != "" || !d.process.Ended(v.Record.Dev) {
			continue
		}
		d.auditUnmounted(v)
		v.Ended = "its process has ended"
		if why := d.process.Fault(v.Record.Dev); why != nil {
			v.Ended = strings.TrimSuffix(why.Error(), ": another one is started") // here kubelet has to ask for one
		}
		in, name, err := d.place(v.Target)
		if err == nil {
			err = d.clear(in, name)
			in.Close()
		}
		if err = errors.Join(err, d.volumes.put(v)); err != nil {
			d.Log.Error("unmounting a volume whose bridge has ended", "volume", v.ID, "error", err)
		}
	}
	for _, v := range d.volumes.of(bridge) {
		if v.Ended != "" {
			d.release(v)
		}
	}
}

// NodeGetVolumeStats implements [csi.NodeServer].
func (d *Driver) NodeGetVolumeStats(ctx context.Context, q *csi.NodeGetVolumeStatsRequest) (*csi.NodeGetVolumeStatsResponse, error) {
	if q.GetVolumeId() == "" || q.GetVolumePath() == "" {
		return nil, invalid("the volume id or the volume path is missing")
	}
	v, known := d.volumes.get(q.GetVolumeId())
	if !known || v.Target != q.GetVolumePath() {
		return nil, status.Error(codes.NotFound, "no such volume is published there")
	}
	usage, err := d.usage(ctx, v)
	a := &csi.NodeGetVolumeStatsResponse{Usage: usage}
	if err != nil {
		setCondition(a, true, err.Error())
	} else {
		setCondition(a, false, "the folder is there")
	}
	return a, nil
}

// usage is how large the disk of a folder is. An error says what is wrong with the volume.
func (d *Driver) usage(ctx context.Context, v volume) ([]*csi.VolumeUsage, error) {
	if v.Ended != "" {
		return nil, fmt.Errorf("bridge disconnected: %s", v.Ended)
	}
	if !d.isMounted(v) {
		return nil, errors.New("target path is not mounted")
	}
	root, err := d.root(v)
	if err != nil {
		return nil, errors.New("target path is not mounted")
	}
	is, err := deadline.Do(ctx, &d.budget, statsTime, func() (is unix.Statfs_t, err error) {
		defer root.Close()
		return is, unix.Fstatfs(root.Fd(), &is)
	}, nil, deadline.Key{Name: v.Bridge, Limit: 1})
	d.process.Asked(v.Record.Dev, err)
	if err != nil {
		return nil, errors.New("bridge disconnected: the computer that has the folder cannot be reached")
	}
	size := int64(is.Bsize) //nolint:unconvert // arm64 has fewer bits
	return []*csi.VolumeUsage{
		{Unit: csi.VolumeUsage_BYTES, Total: int64(is.Blocks) * size, Available: int64(is.Bavail) * size, Used: int64(is.Blocks-is.Bfree) * size},
		{Unit: csi.VolumeUsage_INODES, Total: int64(is.Files), Available: int64(is.Ffree), Used: int64(is.Files - is.Ffree)},
	}, nil
}
