package buckets

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestADaemonsLaterWarningsReachThePod(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	events := &eventLog{}
	w.Events = events
	w.restart()
	var p *agenttest.Pod
	var pid int
	start := func(name string) {
		p, _ = w.granted(name, bucketName, grant.ReadWrite, w.s3.Key())
		pid = w.supervisor.PID(p.UID + "/data")
	}
	warn := func(text string) {
		must(t, os.WriteFile(fmt.Sprintf("/proc/%d/fd/2", pid), []byte("warning: "+text+"\n"), 0))
	}
	count := func(text string) int { return strings.Count(events.String(), agent.ReasonWarning+" data: "+text+"\n") }
	reported := func(text string) { await.Until(w.t, text, func() bool { return count(text) > 0 }) }
	inStatus := func(text string) {
		p.AwaitEnqueuedStatus(func(st *grant.Status) bool { return isReady(st) && st.Messages["data"] == "warning: "+text })
		reported(text)
	}
	kill := func() {
		must(t, unix.Kill(pid, unix.SIGKILL))
		await.Until(w.t, "the daemon exits", func() bool { return len(w.supervisor.Children()) == 0 })
	}

	start("job")
	warn("while it runs")
	inStatus("while it runs")
	w.restart()
	w.StopAgent()
	warn("without an agent")
	w.restart()
	inStatus("without an agent")
	if n := count("while it runs"); n != 1 {
		t.Errorf("a warning has %d Events after a restart", n)
	}
	warn("just before the Pod is gone")
	w.API.Delete(p.UID)
	p.Reconcile()
	reported("just before the Pod is gone")

	start("revoked")
	must(t, unix.Kill(pid, unix.SIGSTOP)) // as if it were still uploading
	await.Until(w.t, "the daemon stops", func() bool { return strings.Contains(read(t, fmt.Sprintf("/proc/%d/stat", pid)), ") T ") })
	p.Grant()
	p.AwaitStatus(isReady)
	w.StopAgent()
	warn("after the revocation")
	kill()
	w.restart()
	reported("after the revocation")
	if !strings.Contains(events.String(), agent.ReasonContentLost+" data ") {
		t.Errorf("the exit is not reported:\n%s", events.String())
	}

	start("crashed")
	w.StopAgent()
	warn("before a crash")
	kill()
	w.restart()
	reported("before a crash")
}
