package csi

import (
	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// maxRefusals limits the cache of refused volumes, because kubelet may never unpublish them.
const maxRefusals = 1024

// podOf returns the Pod that kubelet publishes a volume for.
func podOf(req *csi.NodePublishVolumeRequest) plan.Ref {
	attributes := req.GetVolumeContext()
	return plan.Ref{UID: attributes[kubeletPrefix+"pod.uid"], Namespace: attributes[kubeletPrefix+"pod.namespace"], Name: attributes[kubeletPrefix+"pod.name"]}
}

func (d *Driver) audit(action audit.Action, v volume, code grant.Code) {
	audit.Log(d.Log, audit.Record{
		Action: action, Node: d.Node, Namespace: v.Pod.Namespace, Pod: v.Pod.Name, PodUID: v.Pod.UID, Code: code, MountedAt: v.MountedAt,
		Mount: grant.Mount{UID: v.ID, Kind: grant.KindBridge, Source: v.Bridge, Target: v.Target, Mode: v.Mode},
	})
}

// auditUnmounted logs an unmount, unless it was already logged when the bridge's process exited.
func (d *Driver) auditUnmounted(v volume) {
	if v.ExitReason == "" {
		d.audit(audit.Unmount, v, "")
	}
}

// auditRefusal logs a failed publish once, however often kubelet retries it.
func (d *Driver) auditRefusal(req *csi.NodePublishVolumeRequest, err error) {
	code := refusalCode(err)
	if last, _ := d.refusals.Get(req.GetVolumeId()); last == code {
		return
	}
	d.refusals.Add(req.GetVolumeId(), code)
	v := volume{ID: req.GetVolumeId(), Target: req.GetTargetPath(), Pod: podOf(req)}
	attributes := req.GetVolumeContext()
	m, cleanErr := grant.Clean(grant.Mount{
		Kind: grant.KindBridge, Source: attributes[attributeBridge], Target: "volume", Mode: grant.Mode(attributes[attributeMode]),
	})
	if cleanErr == nil { // attributes that are invalid stay out of the audit trail
		v.Bridge, v.Mode = m.Source, m.Mode
	}
	d.audit(audit.Refuse, v, code)
}

// refusalCode returns the code that the audit trail has for a gRPC error of NodePublishVolume.
func refusalCode(err error) grant.Code {
	switch status.Code(err) {
	case codes.PermissionDenied:
		return grant.CodeSecretRefused
	case codes.InvalidArgument, codes.FailedPrecondition, codes.AlreadyExists:
		return grant.CodeInvalidGrant
	default:
		return grant.CodeMountFailed
	}
}
