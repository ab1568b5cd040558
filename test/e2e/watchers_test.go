package e2e_test

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

// startWatchers runs watchfiles and Node.js's fs.watch, which print the names that change.
const startWatchers = `cd ` + inPod + `/thesis
python3 -uc '
import os, watchfiles
for changes in watchfiles.watch(".", yield_on_timeout=True, rust_timeout=500):
    print("python ready")
    for change, path in changes: print("python", change.name, os.path.basename(path))
' >>/tmp/events 2>&1 &
node -e '
fs.readdirSync("src")
fs.watch("src", (event, name) => console.log("node", event, name))
fs.watch("src/saved", () => console.log("node file saved"))
console.log("node ready")
' >>/tmp/events 2>&1 &`

//soak:only filesystems
func TestFileWatchersInAPodSeeTheLaptopsChanges(t *testing.T) {
	w := newWorld(t, setup{bare: true})
	importImage(t, w.Node, assets.Path(t, "jupyter-watchers", "image.tar"))
	port := ports.Reserve(t)
	l := &laptop{world: w, relay: net.JoinHostPort(w.Address(), port)}
	w.install(t, "profile=", "controller.replicas=1", "credentials=true", "kinds.bridge.enabled=true", "relay.deploy=true", "relay.stateSize=",
		"relay.extraArgs={--url=ws://"+l.relay+"}", "relay.host="+w.Address(), "relay.port="+port, "relay.allowInsecure=true")
	w.supervisorPod(within(t, 2*time.Minute), t)
	w.offerGVisor(t)
	l.ingress(t)
	for name, flags := range map[string][]string{"notified": nil, "polled": {"--poll"}, "userns": nil, gvisor: nil} {
		t.Run(name, func(t *testing.T) { l.watchersReact(t, name, flags) })
	}
}

func (l *laptop) watchersReact(t *testing.T, name string, flags []string) {
	l.dir = filepath.Join(t.TempDir(), "thesis")
	onLaptop := func(script string) {
		must(t, exec.Command("sh", "-ec", `mkdir -p "$0/src"; cd "$0/src"; `+script, l.dir).Run())
	}
	onLaptop("echo one | tee ../chapter edited saved removed; touch -d yesterday *")
	p := l.run(t, pooled(t, name, func(r *client.Runtime) {
		r.Image, r.Command, r.UserNamespace = jupyterImage, []string{"busybox", "sleep", "1d"}, name == "userns"
		if name == gvisor {
			inGVisor(r)
		}
	}))
	l.share(t, p, append([]string{"--writable"}, flags...)...)
	if name == gvisor { // its inotify is its own, and reports nothing that happens on the node
		l.in(t, p, "sh", "-c", "export WATCHFILES_FORCE_POLLING=1; "+startWatchers)
	} else {
		l.in(t, p, "sh", "-c", startWatchers)
	}
	l.awaitLines(t, p, "python ready", "node ready")
	onLaptop("echo two >>edited; echo two >.tmp; mv .tmp saved; echo two >new; rm removed")
	events := l.awaitLines(t, p, "python modified edited", "saved", "python added new", "python deleted removed")
	if name != gvisor {
		l.awaitLines(t, p, "python added saved", "node change edited", "node rename saved", "node file saved", "node rename new", "node rename removed")
	} else if strings.Contains(events, "node change") {
		t.Error("gVisor now passes events on: update the guide")
	}
	l.remove(t, p)
	l.leftNothing(t, p)
}

// awaitLines waits until the watchers have printed these lines, and returns their output.
func (l *laptop) awaitLines(t *testing.T, p *corev1.Pod, lines ...string) (output string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the watchers", func(context.Context) error {
		output = l.in(t, p, "sh", "-c", ": >>/tmp/events; cat /tmp/events")
		for _, line := range lines {
			if !strings.Contains(output, line+"\n") {
				return fmt.Errorf("no %q in %q", line, output)
			}
		}
		return nil
	}))
	return output
}
