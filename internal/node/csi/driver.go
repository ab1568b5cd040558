// Package csi implements the CSI driver local.csi.datalayer.io, which mounts a folder of a user's
// computer as an inline volume. It creates the mount like a local-bridge grant and attaches it at
// kubelet's target path.
package csi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"k8s.io/utils/clock"
	"k8s.io/utils/lru"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// Name is the driver name that Pods specify.
const Name = "local.csi.datalayer.io"

// Options configures a Driver.
type Options struct {
	Version, Node string
	Kubelet       string // kubelet's root directory, which contains all target paths
	File          string // state file that records the published volumes
	Table         mnt.Table
	Supervisor    delivery.Supervisor
	Bridges       *localbridge.Runner // reads no Secrets, because kubelet passes the token
	Owner         grant.Owner         // of the files; a CSI request does not name the Pod's user
	Log           *slog.Logger
}

// Driver is the CSI identity and node server.
type Driver struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedNodeServer
	Options

	// process runs one FUSE process per bridge, which all its volumes share.
	process *delivery.Process
	// bridgeLocks has a channel for each locked bridge, which is closed when it is unlocked.
	bridgeLocks sync.Map
	volumes     volumeStore
	budget      deadline.Budget
	// refusals has the last audited grant.Code by volume ID.
	refusals *lru.Cache
}

// New returns a Driver that has loaded the volumes published by an earlier one.
func New(o Options) (*Driver, error) {
	d := &Driver{Options: o, refusals: lru.New(maxRefusals)}
	if err := d.volumes.open(o.File, o.Log); err != nil {
		return nil, err
	}
	d.process = &delivery.Process{
		Owner: "csi", Table: o.Table, Supervisor: o.Supervisor, Runners: map[grant.Kind]delivery.Runner{grant.KindBridge: o.Bridges},
		Budget: &d.budget, Log: o.Log,
	}
	return d, nil
}

// Serve serves gRPC at endpoint, unix://PATH, until ctx is canceled. Published volumes stay
// mounted.
func (d *Driver) Serve(ctx context.Context, endpoint string) error {
	path := strings.TrimPrefix(endpoint, "unix://")
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove the socket of an earlier driver: %w", err)
	}
	listener, err := net.Listen("unix", path)
	if err != nil {
		return fmt.Errorf("listen for kubelet: %w", err)
	}
	d.process.Start(ctx, delivery.Host{
		Lifetime: ctx, Clock: clock.RealClock{}, Attachments: d.activeMounts,
		Enqueue:       func(bridge string) { go d.handleProcessExit(bridge) },
		ReportWarning: func(delivery.Attachment, string) {}, // the supervisor's log has it
		ReportDataLoss: func(a delivery.Attachment, reason string) {
			d.Log.Warn("writes to a volume were lost", "bridge", a.Pod.UID, "reason", reason)
		},
	})
	for _, a := range d.activeMounts() { // their processes may have exited while no driver ran
		go d.handleProcessExit(a.Pod.UID)
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(d.intercept))
	csi.RegisterIdentityServer(server, d)
	csi.RegisterNodeServer(server, d)
	defer context.AfterFunc(ctx, server.GracefulStop)()
	if err := server.Serve(listener); !errors.Is(err, grpc.ErrServerStopped) { // ctx may have ended before this call
		return err
	}
	return nil
}

// intercept recovers panics and logs failed calls. It never logs requests, because they contain
// tokens.
func (d *Driver) intercept(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (resp any, err error) {
	caught := panics.CatchAndLog(d.Log, func() error {
		resp, err = handle(ctx, req)
		return nil
	})
	if caught != nil {
		err = status.Error(codes.Internal, caught.Error())
	}
	if err != nil && status.Code(err) != codes.Unimplemented {
		d.Log.Warn("a CSI call failed", "call", info.FullMethod, "error", err)
	}
	return resp, err
}

// GetPluginInfo implements [csi.IdentityServer].
func (d *Driver) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: d.Version}, nil
}

// GetPluginCapabilities implements [csi.IdentityServer]. The driver has no controller service.
func (*Driver) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{}, nil
}

// Probe implements [csi.IdentityServer].
func (*Driver) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}

// NodeGetInfo implements [csi.NodeServer].
func (d *Driver) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: d.Node}, nil
}

// NodeGetCapabilities implements [csi.NodeServer].
func (*Driver) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	resp := &csi.NodeGetCapabilitiesResponse{}
	for _, capability := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS, csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH, volumeCondition,
	} {
		resp.Capabilities = append(resp.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: capability}},
		})
	}
	return resp, nil
}
