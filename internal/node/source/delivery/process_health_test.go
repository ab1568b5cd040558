package delivery

import (
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

func TestWhoHasAFolderOfAComputerIsToldThatItIsAway(t *testing.T) {
	for kind, want := range map[grant.Kind]string{
		grant.KindLocalBridge:  "the computer that shares the folder",
		grant.KindCloudStorage: "see whether its server runs",
	} {
		dev := mnt.Dev{Major: 1}
		d := &Process{processes: map[mnt.Dev]*process{dev: {kind: kind, adopted: true, probeErr: syscall.ENOTCONN}}}
		if err := d.Health(dev); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", kind, err)
		}
	}
}
