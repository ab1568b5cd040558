package system_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/test/ports"
)

const (
	snapshotRef = "deps@1"
	// tracedDir is the name of a directory that the tracer reports when it is opened.
	tracedDir = "traced"
	// From linux/fs.h.
	fiFreeze, fiThaw = 0xc0045877, 0xc0045878
)

// cowPod is the only Pod of a node that has the mode cow. It always has the copy "kept", with one file.
type cowPod struct {
	*pod
	t    *testing.T
	port string
	arm  string // see agentOptions
}

func scratch(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, Size: grant.MinSize}
}

// newCowPod starts an agent that dies at point, counted from the call of start.
func newCowPod(t *testing.T, c *cluster, point string) *cowPod {
	t.Helper()
	n := c.node(t)
	n.made = filepath.Join(n.SharedVolume, storedir.Reserved)
	p := &cowPod{pod: n.run("sandbox"), t: t, arm: filepath.Join(t.TempDir(), "arm")}
	p.startAgent(agentOptions{die: point, arm: p.arm, watch: true})
	p.grant(scratch("kept"))
	p.write("kept/file")
	return p
}

// copies returns those of the Pod's status, and false if it has none.
func (p *cowPod) copies() ([]grant.Copy, bool) {
	now, err := p.get()
	must(p.t, err)
	st, err := grant.DecodeStatus(now.Annotations[p.n.c.names.Ready])
	return st.Copies, err == nil
}

// copyAt returns the zero value if the status has no copy at target.
func (p *cowPod) copyAt(target string) (found grant.Copy) {
	copies, _ := p.copies()
	for _, c := range copies {
		if c.Target == target {
			found = c
		}
	}
	return found
}

// discard asks the agent to discard a copy, and returns a function that reports whether it has.
func (p *cowPod) discard(c grant.Copy) (done func() bool) {
	discards := grant.Discards{c.Discard()}
	p.annotate(map[string]*string{p.n.c.names.Discards: discards.Encode()})
	return func() bool {
		copies, reported := p.copies()
		return reported && len(discards.Pending(copies)) == 0
	}
}

func (p *cowPod) start() { must(p.t, os.WriteFile(p.arm, nil, 0o600)) }

func (p *cowPod) startAgent(o agentOptions) {
	p.port = ports.Reserve(p.t)
	o.config = append(o.config, agenttest.CopyOnWrite, agenttest.HealthPort(p.port))
	p.n.startAgent(o)
}

// write creates and syncs a file that contains its base name.
func (p *cowPod) write(path string) {
	p.t.Helper()
	path = filepath.Join(p.VolumePath(), path)
	must(p.t, os.MkdirAll(filepath.Dir(path), 0o755))
	f, err := os.Create(path)
	must(p.t, err)
	_, err = f.WriteString(filepath.Base(path))
	must(p.t, errors.Join(err, f.Sync(), f.Close()))
}

// mustFind checks whether the container has the file that write creates.
func (p *cowPod) mustFind(path string, want bool) {
	p.t.Helper()
	got, err := p.ctr.ReadFile(in + path)
	if want && string(got) != filepath.Base(path) || !want && !errors.Is(err, fs.ErrNotExist) {
		p.t.Errorf("%s has %q, %v; want it to exist: %v", path, got, err, want)
	}
}

// inStore returns the directory of the snapshot or workspace "NAME@ID".
func (p *cowPod) inStore(ref string) recordstest.Dir {
	return recordstest.Dir{Volume: p.n.SharedVolume, Namespace: p.n.namespace, Ref: ref}
}

// mountWorkspace creates a workspace, mounts it at "w", and writes the file "old" into its tracedDir.
func (p *cowPod) mountWorkspace() grant.Mount {
	p.t.Helper()
	must(p.t, p.inStore(workspaceRef).Create(p.t.Context(), records.KindWorkspace))
	m := scratch("w")
	m.Workspace = workspaceRef
	p.grant(scratch("kept"), m)
	p.write("w/" + tracedDir + "/old")
	return m
}

// takeSnapshot saves a new workspace, and acts as the controller. It returns the snapshot's digest.
func (p *cowPod) takeSnapshot() string {
	p.t.Helper()
	p.mountWorkspace()
	p.suspend()
	head, err := p.inStore(snapshotRef).CreateSnapshot(p.t.Context(), p.inStore(workspaceRef))
	must(p.t, err)
	return head.Newest().Root.String()
}

// mustBeIntact reads all that the store has of a snapshot or a workspace.
func (p *cowPod) mustBeIntact(ref string) {
	p.t.Helper()
	report, err := checkpoints.Check(p.t.Context(), checkpoints.Ref{Series: p.inStore(ref).Series()})
	if err != nil || !report.IsIntact() {
		p.t.Errorf("the check of %s has found %+v, %v", ref, report, err)
	}
}

// ioctl acts on the filesystem of the workspace.
func (p *cowPod) ioctl(request uint) error {
	p.t.Helper()
	uppers, _ := filepath.Glob(filepath.Join(p.n.Root, "cow/copies/*/disk/upper", tracedDir))
	if len(uppers) != 1 {
		p.t.Fatalf("the copy is at %v", uppers)
	}
	dir, err := os.Open(uppers[0])
	must(p.t, err)
	defer dir.Close()
	return unix.IoctlSetInt(int(dir.Fd()), request, 0)
}

// isFrozen briefly freezes the workspace, so no save may be about to do that.
func (p *cowPod) isFrozen() bool {
	p.t.Helper()
	err := p.ioctl(fiFreeze)
	if errors.Is(err, unix.EBUSY) {
		return true
	}
	must(p.t, errors.Join(err, p.ioctl(fiThaw)))
	return false
}

// fetch returns a page of the agent, or "" while it does not respond.
func (p *cowPod) fetch(path string) string {
	r, err := http.Get("http://127.0.0.1:" + p.port + path)
	if err != nil {
		return ""
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(r.Body)
	return string(body)
}

func (p *cowPod) hasMetric(name string, value int64) bool {
	return strings.Contains(p.fetch("/metrics"), fmt.Sprintf("\ndatalayer_mount_gateway_%s %g\n", name, float64(value)))
}

// awaitCopies waits until the node has the directories, loop devices and budget of count copies, none of
// them above an unpacked layer, and nothing of any other.
func (p *cowPod) awaitCopies(count int) {
	p.t.Helper()
	root := filepath.Join(p.n.Root, "cow")
	eventually(p.t, fmt.Sprint(count, " copies"), func() string {
		dirs, _ := filepath.Glob(root + "/copies/*")
		devices, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
		devices = slices.DeleteFunc(devices, func(path string) bool {
			backing, _ := os.ReadFile(path)
			// The path lacks the node's directory if the agent's mount namespace has ended.
			return !strings.Contains(string(backing), p.UID)
		})
		mounts, err := p.n.Mounts()
		must(p.t, err)
		mounts = slices.DeleteFunc(mounts, func(m mnt.Mount) bool { return !mnt.Within(root, m.Point) })
		if len(dirs) != count || len(devices) != count || len(mounts) != 2*count {
			return fmt.Sprintf("the node has %v, %v and %v", dirs, devices, mounts)
		}
		return unless(p.hasMetric("cow_used_bytes", int64(count)*grant.MinSize), "another budget is used")
	})
}

func unless(ok bool, problem string) string {
	if ok {
		return ""
	}
	return problem
}

func copiesAreReported(t *testing.T, c *cluster) {
	p := newCowPod(t, c, "")
	must(t, p.n.ResizeDisk(1<<30, 1<<20))
	p.awaitCopies(1)
	if !strings.Contains(p.fetch("/metrics"), "\ndatalayer_mount_gateway_cow_budget_bytes ") {
		t.Errorf("the metrics lack the budget:\n%s", p.fetch("/metrics"))
	}
	var view nodeview.Node
	must(t, json.Unmarshal([]byte(p.fetch("/gateway")), &view))
	if got := view.CopyOnWrite; got == nil || got.Problem != "" || got.Used != grant.MinSize || got.Budget > 1<<30 || got.Budget < 1<<30-1<<20 {
		t.Errorf("/gateway has %+v", got)
	}
	p.delete()
	p.awaitCopies(0)
}

func killedWhileFrozen(t *testing.T, c *cluster) {
	// A first save reads the copy twice, and the second time it is frozen.
	p := newCowPod(t, c, "hang:"+opensTracedDir+":2")
	m := p.mountWorkspace()
	p.start()
	isSaved := p.requestSave(1)
	eventually(t, "the agent to hang", func() string { return unless(p.n.agent.calls()[armedCall+opensTracedDir] == 2, "it does not") })
	if !p.isFrozen() {
		t.Fatal("the copy is not frozen")
	}
	p.n.agent.Kill()
	eventually(t, "the copy to be thawed without an agent", func() string { return unless(!p.isFrozen(), "it is frozen") })
	p.write("w/new")

	// If the watchdog is killed too, the next agent thaws the copy.
	must(t, p.ioctl(fiFreeze))
	p.startAgent(agentOptions{})
	eventually(t, "the save", func() string { return unless(isSaved(), "it has no result") })
	p.mustHaveStored(m)
}
