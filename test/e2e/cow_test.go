package e2e_test

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/loopdevices"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

const (
	copiesDir = agentRoot + "/cow/copies"
	appDir    = inPod + "/app"
	copySize  = 64 << 20
	// The tenants' IDs are not the default ones.
	tenantUID, tenantGID = 4321, 765
	// noDentryCache is the setting of docs/guides/runtimes.md.
	noDentryCache = `dcache = "0"`
)

// cowWorld is a world with a Git server, for mounts with the mode cow.
type cowWorld struct {
	*world
	server *gitserver.HTTPS
	repo   *gitserver.Repository
	commit string
}

// tenants are a Pod under runc and one under gVisor.
type tenants [2]*corev1.Pod

// TestCopyOnWriteMounts runs its subtests in order, on one node and mostly in the same two Pods.
//
//soak:only workspaces
func TestCopyOnWriteMounts(t *testing.T) {
	w := newCowWorld(t)
	if !t.Run("the guide works", func(t *testing.T) { followCopyGuide(t, w, firstMountManifest(t)) }) {
		return // it enables the mode
	}
	t.Run("the guides to workspaces, forks and exports work", func(t *testing.T) { followWorkspaceGuides(t, w, firstMountManifest(t)) })
	t.Run("the guides work under gVisor", func(t *testing.T) {
		w.configureGVisor(t, noDentryCache)
		followCopyGuide(t, w, gVisorManifest(t))
		followWorkspaceGuides(t, w, gVisorManifest(t))
	})
	pods := w.runTenants(t, "tenant", nil) // gVisor has its default cache, as on GKE
	run := func(name string, test func(*testing.T, *cowWorld, tenants)) {
		t.Run(name, func(t *testing.T) {
			for _, p := range pods {
				w.discardAll(t, p)
			}
			test(t, w, pods)
		})
	}
	run("git commits, fetches and pushes", gitWorksInACopy)
	run("a reset fails a process that is in the directory", resetUnderAProcess)
	run("gVisor's cache keeps no workspace", gVisorKeepsNoWorkspace)
	run("fscheck passes", fscheckPasses)
	run("a workspace and its snapshots equal a shadow copy", copiesEqualTheirShadows)
	run("databases and hard links see writes", inheritedFilesSeeWrites)
	run("writers continue when the agent is killed during a freeze", agentKilledWhileFrozen)
	run("the agent creates the nodes of new loop devices", moreCopiesThanLoopDevices)
	t.Run("reserved space survives a full disk", func(t *testing.T) { reservedSpaceSurvivesAFullDisk(t, w) })
	run("a node that is full of copies evicts nothing", aNodeFullOfCopiesEvictsNothing)
	run("a save completes when its controller is killed", controllerKilledDuringSave)
	run("changes survive a new agent", func(t *testing.T, w *cowWorld, pods tenants) {
		changesSurvive(t, w, pods, func() { w.replaceAgent(t) })
	})
	run("changes survive a reboot", changesSurviveAReboot)
	t.Run("deleted Pods leave nothing", func(t *testing.T) {
		for _, p := range pods {
			w.discardAll(t, p)
			w.mustGrant(t, p, w.app(), scratch("scratch"))
		}
		w.removeAll(t, pods[:]...)
	})
}

// newCowWorld installs the release with the controller.
func newCowWorld(t *testing.T) *cowWorld {
	w := newBareCowWorld(t, nil)
	w.offerGVisor(t)
	w.install(t, append(w.gitValues(), "profile=")...)
	return w
}

// gitValues are the chart's values that allow the Git server.
func (w *cowWorld) gitValues() []string {
	return []string{"kinds.git.caConfigMap=git-ca", "kinds.git.allow={" + w.server.ListenAddr.String() + "}"}
}

// newBareCowWorld installs nothing. change may be nil.
func newBareCowWorld(t *testing.T, change func(*node.Options)) *cowWorld {
	return withGitServer(t, newWorld(t, setup{bare: true, node: change}))
}

func withGitServer(t *testing.T, cluster *world) *cowWorld {
	w := &cowWorld{world: cluster}

	files := map[string]string{"README.md": "read me\n", "run.sh*": "#!/bin/sh\necho ran\n"}
	for i := range 54 { // with the names that package mutator uses, so that they collide
		name := fmt.Sprintf("%c/%c/%c/file%d", "abc"[i%3], "abc"[i/3%3], "abc"[i/9%3], i)
		files[name] = name
	}
	root := t.TempDir()
	w.repo = gitserver.NewRepository(t, root, "app.git")
	w.repo.Git("config", "http.receivepack", "true")
	w.commit = w.repo.CommitFiles("main", files)
	w.server = &gitserver.HTTPS{ListenAddr: netip.MustParseAddrPort(w.Address() + ":" + ports.Reserve(t))}
	w.server.Start(t, root)
	_, err := w.api.CoreV1().ConfigMaps(system).Create(within(t, time.Minute), &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: "git-ca"}, Data: map[string]string{"ca.crt": string(w.server.CA())},
	}, metav1.CreateOptions{})
	must(t, err)
	return w
}

// runTenants starts two Pods that end with the test. change may be nil.
func (w *cowWorld) runTenants(t *testing.T, prefix string, change func(*client.Runtime)) (pods tenants) {
	t.Helper()
	for i, class := range []string{"", gvisor} {
		pods[i] = w.create(t, pooled(t, prefix+"-"+[]string{"runc", gvisor}[i], func(r *client.Runtime) {
			r.RuntimeClass, r.User, r.Group = class, tenantUID, tenantGID
			if change != nil {
				change(r)
			}
		}))
	}
	for i, p := range pods {
		pods[i] = w.waitReady(t, p)
	}
	return pods
}

// each runs a subtest for each Pod, concurrently, and waits for them.
func (pods tenants) each(t *testing.T, test func(t *testing.T, p *corev1.Pod)) {
	t.Run("in", func(t *testing.T) {
		for _, p := range pods {
			t.Run(p.Name, func(t *testing.T) {
				t.Parallel()
				test(t, p)
			})
		}
	})
}

// discardAll revokes a Pod's mounts, discards its copies, and waits until its workspaces are released.
func (w *cowWorld) discardAll(t *testing.T, p *corev1.Pod) {
	t.Helper()
	isWorkspace := func(c grant.Copy) bool { return c.Workspace != "" }
	if copies := slices.DeleteFunc(w.grant(t, p).Copies, isWorkspace); len(copies) > 0 {
		ctx := within(t, time.Minute)
		req, err := w.operator.Discard(ctx, client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}, copies...)
		must(t, err)
		_, err = w.operator.Wait(ctx, req)
		must(t, err)
	}
	w.awaitReady(t, p)
	must(t, node.Until(within(t, 2*time.Minute), "the final saves of "+p.Name, func(ctx context.Context) error {
		status, err := w.mountStatus(ctx, p)
		if err == nil && len(status.Copies) > 0 {
			err = fmt.Errorf("the status is %+v", status)
		}
		return err
	}))
}

// awaitReady waits for the state ready. Unlike awaitMounted, it waits until no mount is HELD any more.
func (w *cowWorld) awaitReady(t *testing.T, p *corev1.Pod) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), "the mounts of "+p.Name, func(ctx context.Context) error {
		status, err := w.mountStatus(ctx, p)
		for target := range status.Failed { // gVisor's dentry cache holds a mount until its path is accessed
			w.in(t, p, "sh", "-c", "ls "+inPod+"/"+target+" || true")
		}
		if err == nil && status.State != grant.StateReady {
			err = fmt.Errorf("the status is %+v", status)
		}
		return err
	}))
}

// removeAll deletes Pods, and checks that the node keeps nothing of them.
func (w *cowWorld) removeAll(t *testing.T, pods ...*corev1.Pod) {
	t.Helper()
	ctx := within(t, 3*time.Minute)
	for _, p := range pods {
		if err := w.api.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, *metav1.NewDeleteOptions(1)); !apierrors.IsNotFound(err) {
			must(t, err)
		}
	}
	for _, p := range pods {
		must(t, w.WaitDeleted(ctx, p.Namespace, p.Name))
		w.leftNothing(t, p)
	}
}

// app is a copy of the repository.
func (w *cowWorld) app() grant.Mount {
	return grant.Mount{
		Kind: grant.KindGit, Source: w.server.URL(w.repo.Name), Revision: w.commit, Target: "app", Mode: grant.CopyOnWrite, Size: copySize, AllowExec: true,
	}
}

func scratch(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, Size: grant.MinSize}
}

// copyDir returns the node's directory of a Pod's only copy.
func (w *cowWorld) copyDir(t *testing.T, p *corev1.Pod) string {
	t.Helper()
	found, err := filepath.Glob(w.Path(copiesDir, string(p.UID)+".*"))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s has the copies %q, %v", p.Name, found, err)
	}
	return found[0]
}

// wantOutput runs a script in a Pod and checks what it prints.
func (w *cowWorld) wantOutput(t *testing.T, p *corev1.Pod, script, want string) {
	t.Helper()
	if got := w.in(t, p, "sh", "-ec", script); got != want {
		t.Fatalf("in %s, %q prints %q, want %q", p.Name, script, got, want)
	}
}

// loopDevices returns the names of the loop devices that are attached to a Pod's copies.
func loopDevices(p *corev1.Pod) []string { return loopdevices.Of(string(p.UID)) }
