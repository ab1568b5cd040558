package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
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
		path := nodeview.ClaimPath(node.Claim, name)
		if err := os.MkdirAll(path, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount(name, path, "tmpfs", 0, options); err != nil {
			t.Fatal(err)
		}
	}
	put(t, nodeview.ClaimPath(node.Claim, "small")+"/f", strings.Repeat("x", 512<<10))
	_, config := cluster(t)
	a := start(t, node, config, func(c *agentconfig.Config) {
		c.SharedClaim.Extra = map[string]string{"missing": "a", "small": "b", "unlimited": "c"}
	})
	a.WaitForLog("watching the node's pods")
	var metrics string
	if err := wait.PollUntilContextTimeout(t.Context(), 10*time.Millisecond, timeout, true, func(context.Context) (bool, error) {
		_, metrics = a.get("/metrics")
		return strings.Contains(metrics, `claim_size_bytes{claim="default"}`), nil
	}); err != nil {
		t.Fatalf("%v:\n%s", err, metrics)
	}
	for sample, want := range map[string]bool{
		`claim_size_bytes{claim="small"} 1.048576e+06`: true, `claim_free_bytes{claim="small"} 524288`: true,
		`claim_inodes{claim="small"} 100`: true, `claim_free_inodes{claim="small"} 98`: true,
		`bytes{claim="unlimited"}`: true, `inodes{claim="unlimited"}`: false, `{claim="missing"}`: false,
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
	if extra := view.Facts.ExtraClaims; len(extra) != 3 || extra[0].Mounted || extra[1].Bytes.Free != 512<<10 || !strings.HasPrefix(view.Reason, "claim missing: ") {
		t.Errorf("/gateway: %s", body)
	}
}

// usageCommand returns the usage command, with a standard input that stays open.
func usageCommand(t *testing.T, tmp string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", append([]string{"usage"}, args...)...)
	cmd.Env = append(os.Environ(), agentEnv+"=1", "TMPDIR="+tmp)
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	return cmd
}

func TestUsagePrintsEachFolderAndThenFinishes(t *testing.T) {
	claim := t.TempDir()
	put(t, filepath.Join(claim, "users/ada/f"), "x")
	out, err := usageCommand(t, t.TempDir(), "--claim="+claim, "--ignore-missing=true", "--", "users", "teams").CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte(`"source":"users/ada"`)) || !bytes.HasSuffix(out, []byte(`{"done":1,"total":1,"files":1,"finished":true}`+"\n")) {
		t.Errorf("%v:\n%s", err, out)
	}
}

func TestAUsageScanOfAHungClaimExcludesOthersAndStopsWithItsClient(t *testing.T) {
	// A FUSE filesystem without a server blocks every lookup.
	claim, tmp := t.TempDir(), t.TempDir()
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("hung", claim, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", device.Fd())); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(device.Close(), unix.Unmount(claim, unix.MNT_DETACH)); err != nil {
			t.Error(err)
		}
	})
	scan := usageCommand(t, tmp, "--claim="+claim, "users")
	stdin, client, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close()
	var stderr strings.Builder
	scan.Stdin, scan.Stderr = stdin, &stderr
	stdout, err := scan.StdoutPipe()
	if err := errors.Join(err, scan.Start()); err != nil {
		t.Fatal(err)
	}
	var update nodeview.UsageUpdate
	if err := json.NewDecoder(stdout).Decode(&update); err != nil || update.Finished {
		t.Fatalf("%+v, %v", update, err)
	}
	if out, err := usageCommand(t, tmp, "--claim="+tmp, ".").CombinedOutput(); err == nil || !bytes.Contains(out, []byte("another scan is running")) {
		t.Errorf("a second scan: %v: %s", err, out)
	}
	client.Close()
	if err := scan.Wait(); err == nil || !strings.Contains(stderr.String(), "standard input was closed") {
		t.Errorf("%v: %s", err, stderr.String())
	}
}
