package catalog

import (
	"cmp"
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// This file writes the conditions, Events and audit records of Workspaces and MountSnapshots.

// Truncate cuts a message to the length that a status accepts.
func Truncate(message string) string { return fmt.Sprintf("%.*s", v1alpha1.MaxStatusMessage, message) }

// FindCondition returns an object's condition of a type, or the zero value.
func FindCondition(o v1alpha1.Checked, conditionType string) metav1.Condition {
	conditions, _ := o.CheckStatus()
	if found := meta.FindStatusCondition(*conditions, conditionType); found != nil {
		return *found
	}
	return metav1.Condition{}
}

// SetCondition sets a condition for an object's present generation. now is the time of its transition, if it is one.
func SetCondition(o v1alpha1.Checked, now time.Time, condition metav1.Condition) {
	condition.Message = Truncate(condition.Message)
	condition.ObservedGeneration = o.GetGeneration()
	condition.LastTransitionTime = metav1.NewTime(now)
	conditions, _ := o.CheckStatus()
	meta.SetStatusCondition(conditions, condition)
}

// WritePlaceholderConditions writes the conditions of an object that cannot be decoded. The other fields of its status
// stay, because they name its stored files, and cannot be computed again.
func (c *Catalog) WritePlaceholderConditions(ctx context.Context, placeholder v1alpha1.Checked) error {
	conditions, _ := placeholder.CheckStatus()
	err := informers.UpdatePlaceholderStatus(ctx, c.Reader, c.Writer, placeholder, func(status map[string]any) {
		status["conditions"] = *conditions
	})
	return client.IgnoreNotFound(err)
}

// OptionalTime returns a time as the API server stores it, or nil for the zero time.
func OptionalTime(t time.Time) *metav1.Time {
	if t.IsZero() {
		return nil
	}
	return new(metav1.NewTime(t).Rfc3339Copy())
}

// DisplaySize rounds a size up to the largest binary unit that fits into it ten times, and at least to Ki.
func DisplaySize(bytes int64) *resource.Quantity {
	unit := int64(1 << 10)
	for bytes/unit >= 10<<10 {
		unit <<= 10
	}
	return resource.NewQuantity((bytes+unit-1)/unit*unit, resource.BinarySI)
}

// Warn emits an Event of the type Warning.
func (c *Catalog) Warn(o client.Object, reason, message string) {
	if c.Events != nil {
		c.Events.Event(o, corev1.EventTypeWarning, reason, Truncate(message))
	}
}

// Inform emits an Event of the type Normal.
func (c *Catalog) Inform(o client.Object, reason, message string) {
	if c.Events != nil {
		c.Events.Event(o, corev1.EventTypeNormal, reason, message)
	}
}

// Audit logs a record. Callers log before they make the change, so a line may repeat but is never lost.
func (c *Catalog) Audit(entry audit.Record) { audit.Log(c.AuditLog, entry) }

// AuditRecord describes an action on a Workspace or a MountSnapshot.
func AuditRecord(action audit.Action, o client.Object) audit.Record {
	owner := access.Of(o)
	entry := audit.Record{Action: action, Namespace: o.GetNamespace(), Policy: owner.PolicyName(), User: owner.UserName()}
	switch o := o.(type) {
	case *v1alpha1.MountSnapshot:
		entry.Mount = SnapshotEntry(o)
		if from := o.Spec.Workspace; from != nil {
			entry.Mount.Workspace = from.Name
			if from.Checkpoint > 0 {
				entry.Checkpoint = &from.Checkpoint
			}
		}
	case *v1alpha1.Workspace:
		entry.Mount = v1alpha1.Mount{}.Resume(o)
		entry.Copy = o.Status.Writer
		entry.Pod = o.Status.PodName
		entry.Node = o.Status.NodeName
	}
	return entry
}

// RefusalRecord describes the refusal of a Workspace or a MountSnapshot.
func RefusalRecord(o client.Object, code grant.Code) audit.Record {
	entry := AuditRecord(audit.Refuse, o)
	entry.Code = code
	return entry
}

// CodeOf returns the code under which the audit log shows a reason, or "" if the reason is no refusal.
func CodeOf(reason string) grant.Code { return cmp.Or(v1alpha1.Explain(reason).Codes...) }

// AuditRecord describes an action on a directory, whose object may be gone.
func (d Directory) AuditRecord(action audit.Action) audit.Record {
	stored := d.Head.Object
	base := stored.Origin.Base
	entry := audit.Record{Action: action, Namespace: d.Namespace, Policy: stored.Policy, User: stored.Owner}
	entry.Mount = grant.Mount{Kind: base.Kind, Source: base.Source, Revision: base.Revision, Mode: grant.CopyOnWrite, UID: stored.UID}
	ref := grant.ObjectRef{Name: stored.Name, ID: d.ID}.String()
	if stored.Kind == records.KindSnapshot {
		entry.Mount.Snapshot = ref
	} else {
		entry.Mount.Workspace = ref
	}
	return entry
}
