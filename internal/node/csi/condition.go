package csi

import (
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

// NodeGetVolumeHealth implements [csi.NodeServer]. kubelet calls it since Kubernetes 1.37.
func (d *Driver) NodeGetVolumeHealth(ctx context.Context, req *csi.NodeGetVolumeHealthRequest) (*csi.NodeGetVolumeHealthResponse, error) {
	if req.GetVolumeId() == "" {
		return nil, invalid("the volume id is missing")
	}
	v, known := d.volumes.get(req.GetVolumeId())
	if !known {
		return nil, status.Error(codes.NotFound, "no such volume is published")
	}
	health := &csi.VolumeHealth{VolumeId: v.ID}
	if _, err := d.usage(ctx, v); err != nil {
		health.HealthStatuses = []*csi.VolumeHealth_VolumeHealthEntry{{
			Status: csi.VolumeHealthErrorType_INACCESSIBLE, Reason: "BridgeDisconnected", Message: err.Error(),
		}}
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// volumeCondition is the VOLUME_CONDITION capability, which older kubelets check before reading the
// condition in a volume's stats. Newer CSI specifications have removed it.
const volumeCondition csi.NodeServiceCapability_RPC_Type = 4

// setCondition encodes the removed VolumeCondition message for older kubelets. It is field 2 of the
// response, and has the fields abnormal (1) and message (2).
// problem is why the volume is unhealthy, or nil.
func setCondition(resp *csi.NodeGetVolumeStatsResponse, problem error) {
	var condition []byte
	message := "the volume is healthy"
	if problem != nil {
		message = problem.Error()
		condition = protowire.AppendTag(condition, 1, protowire.VarintType)
		condition = protowire.AppendVarint(condition, 1)
	}
	condition = protowire.AppendTag(condition, 2, protowire.BytesType)
	condition = protowire.AppendString(condition, message)
	field := protowire.AppendTag(nil, 2, protowire.BytesType)
	field = protowire.AppendBytes(field, condition)
	resp.ProtoReflect().SetUnknown(field)
}
