package vm_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/hostinfo"
	"github.com/datalayer/node-mounts/internal/telemetry"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/vm"
)

// factsOn are what an agent finds out about a node with that kernel. The node has
// kubelet's folder, as every node does.
func factsOn(t *testing.T, kernel string) nodeview.Facts {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	kubelet := t.TempDir()
	if err := os.Mkdir(filepath.Join(kubelet, "pods"), 0o750); err != nil {
		t.Fatal(err)
	}
	kernelDir := assets.Path(t, "kernels", kernel)
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	got, err := vm.Machine{
		Kernel:  kernelDir,
		Files:   map[string]string{"/bin/guest": self, kubeletDir: kubelet},
		Command: []string{"/bin/guest", "facts"},
	}.Run(ctx)
	if err != nil {
		t.Fatal(err)
	}
	var f nodeview.Facts
	if err := json.Unmarshal([]byte(got.Output), &f); err != nil {
		t.Fatalf("%v:\n%s", err, got.Output)
	}
	return f
}

const kubeletDir = "/var/lib/kubelet"

// printFacts runs in the machine.
func printFacts() error {
	table := &mnt.Kernel{}
	mounts, err := table.List()
	if err != nil {
		return err
	}
	dir, err := beneath.OpenRoot(kubeletDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	f := hostinfo.Gather(context.Background(), hostinfo.Node{Table: table, Mounts: mounts, Probe: dir, Root: kubeletDir, Kubelet: kubeletDir, Budget: &deadline.Budget{}})
	f.Kernel = telemetry.KernelRelease()
	return json.NewEncoder(os.Stdout).Encode(f)
}

// A kernel older than 5.12 has no mount_setattr.
//
//soak:only versions
func TestOldKernelIsDetected(t *testing.T) {
	for kernel, want := range map[string]verify.Status{"5.10": verify.Fail, "6.1": verify.OK} {
		f := factsOn(t, kernel)
		if f.MountSetattr != (want == verify.OK) || !strings.HasPrefix(f.Kernel, kernel+".") || !f.KubeletFound {
			t.Errorf("%s: %+v", kernel, f)
		}
		for _, r := range rowsAbout(f) {
			if r.Check != "Kernel supports mount_setattr (5.12+)" && r.Status != verify.OK || r.Check == "Kernel supports mount_setattr (5.12+)" && r.Status != want {
				t.Errorf("%s: %+v", kernel, r)
			}
		}
	}
}

// rowsAbout returns verify's rows about the kernel, the mounts and SELinux, of a cluster whose only agent reports these
// facts.
func rowsAbout(f nodeview.Facts) []verify.Result {
	var rows []verify.Result
	for _, r := range verify.Evaluate(verify.Facts{Responses: verify.Fetched[[]agentclient.Response]{Value: []agentclient.Response{{
		Agent: agentclient.Agent{Node: "old"}, View: &nodeview.Node{Node: "old", KubeletDir: "/var/lib/kubelet", Root: "/var/lib/datalayer/node-mount-gateway", Facts: f},
	}}}}) {
		switch r.Check {
		case "Kernel supports mount_setattr (5.12+)", "Mount propagation (rshared)", "Nodes report no problem":
			rows = append(rows, r)
		}
	}
	return rows
}
