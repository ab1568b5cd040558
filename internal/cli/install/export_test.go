package install

import (
	"time"

	"helm.sh/helm/v4/pkg/release/common"
)

// MarkPending leaves the release as an installation does that was killed so long ago.
func (h *Helm) MarkPending(ago time.Duration) error {
	last, err := h.lastRevision()
	if err != nil {
		return err
	}
	last.Info.Status, last.Info.LastDeployed = common.StatusPendingInstall, time.Now().Add(-ago)
	return h.cfg.Releases.Update(last)
}
