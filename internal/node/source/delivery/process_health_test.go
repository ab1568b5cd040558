package delivery

import (
	"strings"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

type explainingRunner struct{ Runner }

func (explainingRunner) ExplainOutage() string { return "the runner's own message" }

func TestARunnerCanReplaceTheGenericMessageForAnOutage(t *testing.T) {
	for kind, want := range map[grant.Kind]string{
		grant.KindBridge: "the runner's own message",
		grant.KindBucket: "check that the server is running",
	} {
		dev := mnt.Dev{Major: 1}
		d := &Process{processes: map[mnt.Dev]*process{dev: {kind: kind, adopted: true, probeErr: syscall.ENOTCONN}}}
		d.Runners = map[grant.Kind]Runner{grant.KindBridge: explainingRunner{}}
		if err := d.Health(dev); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", kind, err)
		}
	}
}
