package snapshots

import (
	"cmp"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file has the conditions, Events and audit records that snapshots and workspaces have in common.

func truncate(message string) string { return fmt.Sprintf("%.*s", v1alpha1.MaxStatusMessage, message) }

func (r *shared) condition(o metav1.Object, kind string, status metav1.ConditionStatus, reason, message string) metav1.Condition {
	return metav1.Condition{
		Type: kind, Status: status, Reason: reason, Message: truncate(message),
		ObservedGeneration: o.GetGeneration(), LastTransitionTime: metav1.NewTime(r.clock.Now()),
	}
}

func (r *shared) warn(o client.Object, reason, message string) {
	if r.events != nil {
		r.events.Event(o, corev1.EventTypeWarning, reason, truncate(message))
	}
}

// audit logs what happened to an object. It is called before the change is made, so a line may repeat but is never lost.
func (r *shared) audit(action audit.Action, o client.Object) {
	record := recordOf(o)
	record.Action = action
	audit.Log(r.auditLog, record)
}

// auditRefusal is audit for an object that was refused.
func (r *shared) auditRefusal(o client.Object, code grant.Code) {
	record := recordOf(o)
	record.Action = audit.Refuse
	record.Code = code
	audit.Log(r.auditLog, record)
}

// auditDirectory is audit for a directory, whose object may be gone.
func (r *shared) auditDirectory(action audit.Action, dir directory) {
	base := dir.object.Origin.Base
	record := audit.Record{Action: action, Namespace: dir.namespace, Policy: dir.object.Policy, User: dir.object.Owner}
	record.Mount = grant.Mount{Kind: base.Kind, Source: base.Source, Revision: base.Revision, Mode: grant.CopyOnWrite, UID: dir.object.UID}
	ref := grant.ObjectRef{Name: dir.object.Name, ID: dir.id}.String()
	if dir.object.Kind == records.KindSnapshot {
		record.Mount.Snapshot = ref
	} else {
		record.Mount.Workspace = ref
	}
	audit.Log(r.auditLog, record)
}

// recordOf describes a snapshot or a workspace for the audit log.
func recordOf(o client.Object) audit.Record {
	owner := access.Of(o)
	record := audit.Record{Namespace: o.GetNamespace(), Policy: owner.PolicyName(), User: owner.UserName()}
	switch o := o.(type) {
	case *v1alpha1.MountSnapshot:
		record.Mount = entryOf(o)
		record.Copy = o.Status.CopyID
		record.Pod = cmp.Or(o.Status.PodName, o.Spec.Pod.Name)
		record.PodUID = string(cmp.Or(o.Status.PodUID, o.Spec.Pod.UID))
		if o.Spec.Workspace != nil {
			record.Mount.Workspace = o.Spec.Workspace.Name
		}
		if isOfCheckpoint(o) {
			record.Checkpoint = &o.Spec.Workspace.Checkpoint
		}
	case *v1alpha1.Workspace:
		record.Mount = v1alpha1.Mount{}.Resume(o)
		record.Copy = o.Status.Writer
		record.Pod = o.Status.PodName
		record.Node = o.Status.NodeName
	}
	return record
}

// codeOf returns the code in the audit log for a reason, or "" if it has none.
func codeOf(reason string) grant.Code { return cmp.Or(v1alpha1.Explain(reason).Codes...) }

// displaySize rounds bytes up to the largest binary unit of which they have at least ten, and at least to Ki.
func displaySize(bytes int64) *resource.Quantity {
	unit := int64(1 << 10)
	for bytes/unit >= 10<<10 {
		unit <<= 10
	}
	return resource.NewQuantity((bytes+unit-1)/unit*unit, resource.BinarySI)
}
