package workspaces

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// maxRecovered bounds what a user can store by takeovers, because recovered changes are never refused.
	maxRecovered = 4
	// maxListedRecovered is the CRD's limit on status.recovered.
	maxListedRecovered = 64
)

// planRecovered lists the recovered changes in the status, and deletes those that spec.discard names.
func (p *planner) planRecovered() {
	if p.recoveredNumbers == nil {
		return
	}
	p.w.Status.Recovered = p.recovered[:min(len(p.recovered), maxListedRecovered)]
	for _, writer := range p.w.Spec.Discard {
		if _, exists := p.recoveredNumbers[writer]; exists {
			p.discarded = append(p.discarded, writer)
		}
	}
	if len(p.discarded) > 0 && p.ownsHead() {
		p.require(discardRecovered)
	}
}

// setTakeover sets what the next Pod may continue without: a writer's unsaved changes, or damaged files.
func (p *planner) setTakeover() {
	spec, status := p.w.Spec, &p.w.Status
	isRequested := status.Writer != "" && spec.Takeover == status.Writer
	mayRecoverMore := len(status.Recovered) < maxRecovered || p.w.DeletionTimestamp != nil
	switch {
	case p.node.isLost(), isRequested && mayRecoverMore:
		status.Takeover = status.Writer
	case isRequested:
		status.Takeover = ""
		p.block(access.Problemf(v1alpha1.ReasonLimitExceeded, "the workspace has %d sets of recovered changes: add one to spec.discard before the next takeover", len(status.Recovered)))
	default:
		status.Takeover = spec.AcceptDamage
	}
}

// setChangesLost sets the condition ChangesLost until the user accepts the loss.
func (p *planner) setChangesLost() {
	// Each loss gets another message, because that names its writer or its record.
	message := describeLoss(p.w, p.head)
	hasChanged := message != catalog.FindCondition(p.w, v1alpha1.ConditionChangesLost).Message
	if hasChanged { // also for a new transition time
		meta.RemoveStatusCondition(&p.w.Status.Conditions, v1alpha1.ConditionChangesLost)
	}
	if message == "" {
		return
	}
	if hasChanged {
		p.auditRecords = append(p.auditRecords, catalog.AuditRecord(audit.TakeOverWorkspace, p.w))
		p.warn(v1alpha1.ReasonChangesLost, message)
	}
	p.setCondition(v1alpha1.ConditionChangesLost, metav1.ConditionTrue, v1alpha1.ReasonChangesLost, message)
}

// describeLoss describes the last loss of changes, or returns "" if there is none or the user has accepted it.
func describeLoss(w *v1alpha1.Workspace, head records.Record) string {
	if lost := w.Status.LostRecord; lost != "" && !slices.Contains(w.Spec.AcceptLoss, lost) {
		return "the workspace's directory in the store was emptied or replaced by an older one: status.recovered lists what a node still had; to clear this condition, add " + lost + " to spec.acceptLoss"
	}
	if len(head.Takeovers) == 0 {
		return ""
	}
	last := head.Takeovers[len(head.Takeovers)-1]
	if slices.Contains(w.Spec.AcceptLoss, last.From.ID) {
		return ""
	}
	from := "its base"
	if last.Checkpoint.Exists() {
		from = "the save of " + last.Checkpoint.SavedAt.UTC().Format(time.RFC3339)
	}
	loss := fmt.Sprintf(", without any later changes: the Pod %s on the node %s (writer %s) did not store them; if its node returns, status.recovered lists them", last.From.Pod, last.From.Node, last.From.ID)
	if last.Failed {
		loss = fmt.Sprintf(", without any later changes: the filesystem of its copy on the node %s was damaged; status.recovered lists what that node can still read, "+
			"and it keeps the copy until that is stored or spec.discard lists %s", last.From.Node, last.From.ID)
	}
	if last.Damage.Exists() {
		loss = fmt.Sprintf(" without %d damaged files, such as %.500s", last.Damage.Count, strings.Join(last.Damage.Files, ", "))
	}
	return catalog.Truncate(fmt.Sprintf("the workspace has continued from %s%s; to clear this condition, add %s to spec.acceptLoss", from, loss, last.From.ID))
}
