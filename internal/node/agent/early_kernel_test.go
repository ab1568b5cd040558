package agent_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// earlyPod returns a pooled Pod that is running before the agent has seen it.
func earlyPod(t *testing.T) (*agenttest.Node, *agenttest.Pod) {
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	n.API.Update(p.UID, func(api *plan.Pod) { api.Pooled = true })
	return n, p
}

func TestFilesWrittenBeforeTheAgentAreReportedAndNotHidden(t *testing.T) {
	t.Parallel()
	n, p := earlyPod(t)
	events := &recordedEvents{}
	n.Events = events
	n.Restart()
	must(t, p.Ctr.WriteFile(in+"notebook", []byte("unsaved"), 0o644))

	p.MustReport(grant.StateFailed, nil, codes("*", "VOLUME_NOT_EMPTY"))
	if !strings.Contains(events.String(), string(grant.CodeVolumeNotEmpty)) {
		t.Errorf("the events are %s", events)
	}
	p.Grant(home("h", "u"))
	p.MustReport(grant.StateFailed, nil, codes("*", "VOLUME_NOT_EMPTY"))
	must(t, p.Ctr.WriteFile(in+"notebook", []byte("still writable"), 0o644))

	must(t, p.Ctr.Remove(in+"notebook"))
	p.MustReport(grant.StateReady, []string{"u"}, nil)
}

func TestAnIdlePodLosesItsFailureOnceItsVolumeIsEmpty(t *testing.T) {
	t.Parallel()
	n, p := earlyPod(t)
	must(t, p.Ctr.Mkdir(in+"jovyan", 0o755)) // as a runtime does for the working directory
	p.MustReport(grant.StateFailed, nil, codes("*", "VOLUME_NOT_EMPTY"))
	must(t, p.Ctr.Remove(in+"jovyan"))
	p.Reconcile()
	if view := n.Agent.Views()[0]; p.Status() != nil || view.Status != nil || !view.Published {
		t.Errorf("the status is %+v, and the view %+v", p.Status(), view)
	}
}

func TestADeletedFileThatIsStillOpenIsNotHidden(t *testing.T) {
	t.Parallel()
	_, p := earlyPod(t)
	file, err := os.Create(filepath.Join(p.VolumePath(), "temp"))
	must(t, err)
	must(t, os.Remove(file.Name()))
	p.MustReport(grant.StateFailed, nil, codes("*", "VOLUME_NOT_EMPTY"))
	if names, err := os.ReadDir(p.VolumePath()); err != nil || len(names) != 0 {
		t.Errorf("the volume has %v, %v", names, err)
	}
	must(t, file.Close())
	p.Grant(home("h", "u"))
	p.MustReport(grant.StateReady, []string{"u"}, nil)
}

func TestAProcessInTheCoveredVolumeCannotWriteBeneathTheTree(t *testing.T) {
	t.Parallel()
	_, p := earlyPod(t)
	must(t, p.Ctr.Chdir(in))
	p.Grant(home("h", "u"))
	p.MustReport(grant.StateReady, []string{"u"}, nil)
	wants(t, "a write to the working directory", p.Ctr.WriteFile("notebook", nil, 0o644), unix.EROFS)
	must(t, p.Ctr.Chdir("/"))
}

func TestTheStatusFileHasOnlyTargetsAndCodes(t *testing.T) {
	t.Parallel()
	n, p := earlyPod(t)
	reads := func(want statusfile.Status) {
		t.Helper()
		p.Reconcile()
		text, err := p.Ctr.AsUser(userID, groupID).ReadFile(in + statusfile.Name)
		must(t, err)
		var got statusfile.Status
		must(t, json.Unmarshal(text, &got))
		if !reflect.DeepEqual(got, want) || strings.Contains(string(text), "private") {
			t.Errorf("the status file is %s, want %+v", text, want)
		}
	}
	reads(statusfile.Status{})
	p.Grant(home("private", "a"), withSecret(home("h", "b"), "private"))
	both := statusfile.Status{Mounted: []string{"a"}, Failed: codes("b", "SECRET_REFUSED"), Incomplete: map[string]string{"a": "b"}}
	reads(both)
	wants(t, "a write by the tenant", p.Ctr.WriteFile(in+statusfile.Name, nil, 0o644), unix.EROFS)
	n.Restart()
	reads(both)
	p.Annotate(nil)
	reads(statusfile.Status{})
}

// A runtime mounts a temporary directory on each VOLUME of an image.
func TestAHomeFolderThatAnImageVolumeCoversIsReported(t *testing.T) {
	t.Parallel()
	_, p := earlyPod(t)
	p.Grant(home("h", "jovyan"))
	p.MustReport(grant.StateReady, []string{"jovyan"}, nil)
	must(t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{ExtraBinds: map[string]string{t.TempDir(): in + "jovyan"}})
	if st := p.MustReport(grant.StateFailed, nil, codes("jovyan", "MOUNT_FAILED")); !strings.Contains(st.Messages["jovyan"], "VOLUME") {
		t.Errorf("the message is %q", st.Messages["jovyan"])
	}
}

// A container that waits for a failed mount exits, and readers ignore a stale status.
func TestAFailureStaysCurrentWhileNoContainerRuns(t *testing.T) {
	t.Parallel()
	n, p := earlyPod(t)
	running := func(ids ...string) grant.Status {
		n.API.Update(p.UID, func(api *plan.Pod) { api.Containers = ids })
		p.Reconcile()
		return *p.Status()
	}
	p.Grant(home("h", "a"), dataset("missing", "b"))
	running("containerd://1")
	if st := running(grant.NoContainer); st.IsStale([]string{grant.NoContainer}) {
		t.Errorf("the failure is stale: %+v", st)
	}
	p.Grant(home("h", "a"))
	running("containerd://2")
	if st := running(grant.NoContainer); !st.IsStale([]string{grant.NoContainer}) {
		t.Errorf("the ready status is current: %+v", st)
	}
}
