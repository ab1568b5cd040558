package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/node"
)

// countUntilCutOff writes the numbers from 1 on to an open file. Once that fails, it leaves in /tmp/written the last that
// it has written, and whether it can still read.
const countUntilCutOff = `(cd ` + appDir + `; exec 3>>numbers; set +e; n=0
while echo $((n+1)) >&3; do n=$((n+1)); touch /tmp/writing; done
cat numbers && n=readable
echo $n >/tmp/written) </dev/null >/dev/null 2>&1 &
until [ -e /tmp/writing ]; do sleep 0.1; done`

// gVisorKeepsNoWorkspace never looks at the path of an unmounted workspace, because that would empty gVisor's cache.
func gVisorKeepsNoWorkspace(t *testing.T, w *cowWorld, pods tenants) {
	other, p := pods[0], pods[1]
	do := func(args ...string) string { return w.ok(t, 0, append(args, "-n", runtimes)...) }
	mount := func(p *corev1.Pod, flags ...string) {
		do(append([]string{"grant", p.Name, "--workspace=cached", "--target=app", "--wait"}, flags...)...)
	}
	unmount := func(p *corev1.Pod) { do("revoke", p.Name, "app", "--wait") }

	mount(p, "--kind=git", "--source", w.app().Source, "--revision", w.commit, "--size=64Mi")
	w.in(t, p, "sh", "-ec", "cd "+appDir+"; echo first >notes; ls -lR")
	unmount(p)
	mount(p)
	w.wantOutput(t, p, "cat "+appDir+"/notes", "first\n")

	do("save", "cached")
	first := w.awaitWorkspace(t, "cached", func(*v1alpha1.Workspace) bool { return true }).Status.Checkpoint.Number
	w.in(t, p, "sh", "-ec", "cd "+appDir+"; echo second >notes; rm README.md")
	do("rewind", "cached", fmt.Sprint(first))
	w.wantOutput(t, p, "cd "+appDir+"; cat notes README.md", "first\nread me\n")

	w.in(t, p, "sh", "-ec", countUntilCutOff)
	unmount(p)
	written := w.in(t, p, "sh", "-ec", "until [ -s /tmp/written ]; do sleep 0.1; done; cat /tmp/written")
	mount(other)
	w.wantOutput(t, other, "seq "+strings.TrimSpace(written)+" | cmp - "+appDir+"/numbers", "")
	unmount(other)

	do("delete", "workspace", "cached")
	w.in(t, p, "sh", "-c", "ls "+appDir+" || true")
	must(t, node.Until(within(t, time.Minute), "the old loop devices to be detached", func(context.Context) error {
		if devices := loopDevices(p); len(devices) > 0 {
			return fmt.Errorf("the Pod has %q", devices)
		}
		return nil
	}))
}
