package csi

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// The only accepted volume attributes. None of them can name a path on the node.
const (
	attributeBridge  = "bridge-uid"
	attributeSandbox = "sandbox-uid"
	attributeMode    = "mount-mode"
	attributeRelay   = "relay-url"
)

// kubeletPrefix is the prefix of the attributes that kubelet adds.
const kubeletPrefix = "csi.storage.k8s.io/"

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, format, args...)
}

// parseRequest validates a request and converts it to a volume and a grant.
func (d *Driver) parseRequest(req *csi.NodePublishVolumeRequest) (volume, delivery.Grant, error) {
	refuse := func(err error) (volume, delivery.Grant, error) { return volume{}, delivery.Grant{}, err }
	attributes := req.GetVolumeContext()
	switch {
	case req.GetVolumeId() == "" || req.GetTargetPath() == "":
		return refuse(invalid("the volume id or the target path is missing"))
	case req.GetVolumeCapability().GetMount() == nil:
		return refuse(invalid("block volumes are not supported: volume_capability.mount is missing"))
	case attributes[kubeletPrefix+"ephemeral"] != "true":
		return refuse(status.Error(codes.FailedPrecondition, "the driver serves only inline volumes: declare it as `csi` under the Pod's `volumes`"))
	}
	known := []string{attributeBridge, attributeSandbox, attributeMode, attributeRelay}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		if !strings.HasPrefix(name, kubeletPrefix) && !slices.Contains(known, name) {
			return refuse(invalid("unknown attribute %.64q: the attributes are %s, %s, %s and %s", name, attributeBridge, attributeSandbox, attributeMode, attributeRelay))
		}
	}
	mode := grant.Mode(attributes[attributeMode])
	switch {
	case mode != grant.ReadOnly && mode != grant.ReadWrite:
		return refuse(invalid("%s is neither ro nor rw", attributeMode))
	case req.GetReadonly() != (mode == grant.ReadOnly):
		return refuse(invalid("%s is %s, but the volume's readOnly is %t: make them agree", attributeMode, mode, req.GetReadonly()))
	case strings.ContainsAny(attributes[attributeSandbox], `/\%`):
		return refuse(invalid("%s must be a sandbox's uid, not a path", attributeSandbox))
	}
	relay, problem := d.Bridges.ParseRelayURL(attributes[attributeRelay], attributes[attributeBridge])
	if problem != "" {
		return refuse(invalid("%s %s", attributeRelay, problem))
	}
	desired, err := grant.Clean(grant.Mount{Kind: grant.KindBridge, Source: attributes[attributeBridge], Target: "volume", Mode: mode, AllowExec: true})
	if err != nil {
		return refuse(invalid("%s: %v", attributeBridge, err))
	}
	token := strings.TrimSpace(req.GetSecrets()[admin.KeyMountToken])
	if token == "" {
		return refuse(invalid("%s is missing: set nodePublishSecretRef to a Secret that contains it", admin.KeyMountToken))
	}
	_, key, err := conn.SplitToken(token)
	if err != nil {
		return refuse(invalid("%s: %v", admin.KeyMountToken, err))
	}
	sandbox := conn.Sandbox(token)
	if named := attributes[attributeSandbox]; sandbox != "" && named != "" && named != path.Base(sandbox) {
		return refuse(status.Errorf(codes.PermissionDenied, "the bridge is bound to another sandbox than %s: use that sandbox's bridge, or correct the attribute", attributeSandbox))
	}
	policy := plan.Policy{Owner: d.Owner, EnabledKinds: map[grant.Kind]bool{grant.KindBridge: true}}
	v := volume{
		ID: req.GetVolumeId(), Target: req.GetTargetPath(), Pod: podOf(req),
		Bridge: desired.Source, Mode: mode, Sandbox: sandbox, Key: fmt.Sprintf("%x", sha256.Sum256(key)),
	}
	return v, delivery.Grant{
		Mount: plan.Build(grant.Set{Mounts: []grant.Mount{desired}}, policy).Mounts[0],
		Pod:   plan.Ref{UID: desired.Source}, // the process belongs to the bridge, not to a Pod
		Credential: delivery.Credential{
			Ref:  secret.Ref{Namespace: v.Pod.Namespace, PodName: v.Pod.Name, PodUID: v.Pod.UID, Name: "nodePublishSecretRef"},
			Data: secret.NewData(map[string][]byte{admin.KeyMountToken: []byte(token), admin.KeyRelayURL: []byte(relay)}),
		},
	}, nil
}
