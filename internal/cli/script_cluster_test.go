package cli_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
	"github.com/datalayer/node-mounts/internal/node/kube"
	"github.com/datalayer/node-mounts/test/await"
)

const controllerCommand = "node-mounts-controller"

func controller() { os.Exit(controllercmd.Main("test", os.Args[1:], os.Stdout, os.Stderr)) }

// startController installs the CRDs and runs the real controller for all namespaces, without the kinds volume and image.
func startController(t *testing.T, admin *rest.Config) {
	t.Helper()
	_, err := envtest.InstallCRDs(admin, envtest.CRDInstallOptions{Paths: []string{"../../charts/node-mounts/files"}, ErrorIfPathMissing: true})
	must(t, err)
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, writeKubeconfig(admin, "default", kubeconfig))
	var log strings.Builder
	cmd := exec.Command(controllerCommand, "--namespace=", "--default-policy", "--workspaces", "--events=false", "--metrics-listen=0", "--health-listen=0", "--log-level=warn")
	cmd.Env, cmd.Stderr = append(os.Environ(), "KUBECONFIG="+kubeconfig), &log
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("the controller's log:\n%s", &log)
		}
	})
	await.Until(t, "the default policy has a status", func() bool {
		status, err := kubernetes.NewForConfigOrDie(admin).RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String(), "mountpolicies", "default").DoRaw(t.Context())
		return err == nil && strings.Contains(string(status), `"Ready"`)
	})
}

// agent NODE: a fake agent reports statuses on this node until the script ends.
func (w *world) agent(ts *testscript.TestScript, _ bool, args []string) {
	ts.Defer(w.startAgent(namespaceOf(ts), args[0], ts.MkAbs("store")))
}

func (w *world) startAgent(namespace, node, store string) (stop func()) {
	c, err := kube.New(kube.Config{
		Client: w.api, Node: node, Namespaces: []string{namespace}, Names: grant.NamesFor(""), Volume: grant.DefaultVolumeName,
		Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		panic(err) // a script could not handle it
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- c.Run(ctx, &fakeAgent{api: c, node: node, store: store, copies: map[string][]grant.Copy{}, lastRequests: map[string]grant.SaveResult{}})
	}()
	return func() {
		cancel()
		if err := <-ended; err != nil {
			panic(err)
		}
	}
}

// fakeAgent mounts nothing.
type fakeAgent struct {
	api         *kube.Controller
	node, store string // store is the workspace controller's directory

	mu           sync.Mutex              // guards the following
	copies       map[string][]grant.Copy // by the Pod's UID
	discarded    []grant.Copy
	lastID       int
	lastRequests map[string]grant.SaveResult // the last served save, by the ID of the copy
}

// fetching is the delay between the first status and the one with the fetched mounts.
const fetching = 500 * time.Millisecond

// Reconcile reports a status for the Pod's grant: a source with "missing" in its name fails, one with "penguns" is
// created, one with "fetched" is pending in the first status and mounted in the next, "busy" is held once it has been
// reset, and the others are mounted.
func (a *fakeAgent) Reconcile(ctx context.Context, uid string) (time.Duration, error) {
	p, ok := a.api.Pod(uid)
	if !ok || p.Finished || p.Terminating || p.Grant == nil && p.Ready == nil {
		return 0, nil
	}
	if p.Grant == nil {
		return 0, a.api.WriteStatus(ctx, p, nil)
	}
	set := grant.Decode(*p.Grant)
	st := grant.Status{Hash: set.Hash, State: grant.StateReady, Failed: map[string]grant.Code{}, Messages: map[string]string{}}
	fail := func(key string, code grant.Code, message string) {
		st.Failed[key], st.Messages[key] = code, message
		st.State = grant.StateDegraded
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.copies[uid] {
		if slices.Contains(grant.DecodeDiscards(ptr.Deref(p.Discards, "")), c.Discard()) {
			a.discarded = append(a.discarded, c)
		}
	}
	first, again := !hasStatus(p.Ready, set.Hash), time.Duration(0)
	var mounted []grant.Mount
	for _, m := range set.Mounts {
		switch {
		case first && strings.Contains(m.Source, "fetched"):
			fail(m.Target, grant.CodeNotReady, "the repository is being fetched")
			again = fetching
			continue
		case m.Workspace != "" && !a.openWorkspace(p, m):
			fail(m.Target, grant.CodeWorkspaceInUse, "another Pod has the workspace")
			again = retrying
			continue
		case strings.Contains(m.Source, "missing"):
			fail(m.Target, grant.CodeMountFailed, "the source does not exist: create it, or grant another one")
			continue
		case m.Source == "busy" && slices.ContainsFunc(a.discarded, func(c grant.Copy) bool { return c.Base == m.Base().String() }):
			fail(m.Target, grant.CodeHeld, "a process uses it")
		case strings.Contains(m.Source, "penguns"):
			st.Messages[m.Target] = "new, empty folder: did you mean datasets/penguins?"
		}
		mounted, st.Mounted = append(mounted, m), append(st.Mounted, m.Target)
	}
	a.updateCopies(uid, mounted)
	if pending, err := a.saveWorkspaces(ctx, p); err != nil {
		return 0, err
	} else if pending {
		again = retrying
	}
	st.Copies = a.copies[uid]
	for _, r := range set.Refused {
		fail(r.Key, r.Code, r.Message)
	}
	if set.Invalid != nil {
		fail(grant.WholeSet, set.Invalid.Code, set.Invalid.Message)
	}
	if len(st.Mounted) == 0 && len(st.Failed) > 0 {
		st.State = grant.StateFailed
	}
	text := st.Encode()
	if p.Ready != nil && *p.Ready == text {
		return again, nil
	}
	return again, a.api.WriteStatus(ctx, p, &text)
}

// updateCopies updates a Pod's copies. Their IDs count from 1.
func (a *fakeAgent) updateCopies(uid string, mounted []grant.Mount) {
	copies := slices.DeleteFunc(slices.Clone(a.copies[uid]), func(c grant.Copy) bool { return slices.Contains(a.discarded, c) })
	for i := range copies {
		copies[i].Mounted = false
	}
	for _, m := range mounted {
		if m.Mode != grant.CopyOnWrite {
			continue
		}
		snapshot, _ := grant.ParseObjectRef(m.Snapshot)
		i := slices.IndexFunc(copies, func(c grant.Copy) bool {
			return c.Target == m.Target && c.Workspace == m.Workspace && c.User == m.User && c.Base == m.Base().String() && c.SnapshotID == snapshot.ID
		})
		if i < 0 {
			a.lastID++
			i, copies = len(copies), append(copies, grant.Copy{ID: fmt.Sprintf("%016x", a.lastID), Target: m.Target, User: m.User, Base: m.Base().String(), SnapshotID: snapshot.ID})
		}
		copies[i].Mounted, copies[i].Size, copies[i].Key = true, m.Size, m.CopyKey()
	}
	a.copies[uid] = copies
}

// hasStatus reports whether a Pod has a status for the set.
func hasStatus(ready *string, hash string) bool {
	st, err := grant.DecodeStatus(ptr.Deref(ready, ""))
	return err == nil && st.Hash == hash
}
