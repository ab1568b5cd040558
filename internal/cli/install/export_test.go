package install

import (
	"time"

	"helm.sh/helm/v4/pkg/release/common"
)

// Killed leaves the release as an installation does that was killed so long ago.
func (h *Helm) Killed(ago time.Duration) error {
	last, err := h.newest()
	if err != nil {
		return err
	}
	last.Info.Status, last.Info.LastDeployed = common.StatusPendingInstall, time.Now().Add(-ago)
	return h.cfg.Releases.Update(last)
}
