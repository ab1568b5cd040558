package main

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/test/await"
)

func TestTheAgentReportsTheCapacityOfEveryClaim(t *testing.T) {
	node, err := simnode.New(simnode.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	})
	for name, options := range map[string]string{"small": "size=1m,nr_inodes=100", "unlimited": "size=2m,nr_inodes=0"} {
		path := nodeview.SharedVolumePath(node.SharedVolume, name)
		if err := os.MkdirAll(path, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount(name, path, "tmpfs", 0, options); err != nil {
			t.Fatal(err)
		}
	}
	put(t, nodeview.SharedVolumePath(node.SharedVolume, "small")+"/f", strings.Repeat("x", 512<<10))
	_, config := cluster(t)
	a := start(t, node, config, func(c *agentconfig.Config) {
		c.SharedVolume.Extra = map[string]string{"missing": "a", "small": "b", "unlimited": "c"}
	})
	a.WaitForLog("watching the node's pods")
	var metrics string
	await.NoError(t, "the capacity is reported", func() error {
		_, metrics = a.get("/metrics")
		if !strings.Contains(metrics, `shared_volume_size_bytes{volume="default"}`) {
			return fmt.Errorf("the metrics are:\n%s", metrics)
		}
		return nil
	})
	for sample, want := range map[string]bool{
		`shared_volume_size_bytes{volume="small"} 1.048576e+06`: true, `shared_volume_free_bytes{volume="small"} 524288`: true,
		`shared_volume_inodes{volume="small"} 100`: true, `shared_volume_free_inodes{volume="small"} 98`: true,
		`bytes{volume="unlimited"}`: true, `inodes{volume="unlimited"}`: false, `{volume="missing"}`: false,
	} {
		if strings.Contains(metrics, sample) != want {
			t.Errorf("%s: want present=%v in\n%s", sample, want, metrics)
		}
	}
	var view nodeview.Node
	_, body := a.get("/gateway")
	if err := json.Unmarshal([]byte(body), &view); err != nil {
		t.Fatal(err)
	}
	if extra := view.Facts.ExtraVolumes; len(extra) != 3 || extra[0].Mounted || extra[1].Bytes.Free != 512<<10 || !strings.HasPrefix(view.Reason, "shared volume missing: ") {
		t.Errorf("/gateway: %s", body)
	}
}
