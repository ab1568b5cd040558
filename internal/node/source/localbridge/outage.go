package localbridge

import "github.com/datalayer/node-mounts/internal/node/source/delivery"

var _ delivery.OutageExplainer = (*Runner)(nil)

// ExplainOutage implements delivery.OutageExplainer.
func (*Runner) ExplainOutage() string {
	return "the computer that shares the folder cannot be reached: the mount recovers when it reconnects"
}
