package e2e_test

import (
	"cmp"
	"context"
	"encoding/xml"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/storetest"
)

const (
	recoveryPage = "docs/reference/recovery.md"
	// listFiles prints a digest of each file beneath the working directory, in a Pod or in the lab. It skips .git, and
	// the files of the image, which the store does not hold.
	listFiles = `find . -type f | grep -Ev '^./(.git/|bin/|work/|VERSION)' | LC_ALL=C sort | xargs sha256sum`
)

// The blocks of commands in the page's section on replacing a store.
const (
	restoreBlock = iota
	upgradeBlock
	progressBlock
	rescueBlock
	deleteBlock
)

// drill is a cluster that loses its store. Each workspace is mounted at its name, by a MountBinding of that name.
type drill struct {
	twoNodes
	bucket        *bucketStore
	administrator reader
	// sandboxes are a Pod under runc and one under gVisor, on each node. leaving ends during the first outage.
	sandboxes [2][2]*place
	leaving   *place

	generation int
	keyID      string // of the credentials that the release uses
	backupURL  string

	mounted map[string]*place
	// files is the output of listFiles that each workspace must have, and backedUp what it was at the last backup.
	files, backedUp map[string]string
}

// TestALostStoreIsReplaced follows the recovery page twice while sandboxes run: into a new bucket, and then into the
// same one. Each subtest needs the ones before it.
//
//soak:only workspaces
func TestALostStoreIsReplaced(t *testing.T) {
	d := startDrill(t)
	defer d.logIfFailed(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"users work before the backup", d.workBeforeBackup},
		{"users work after the backup", d.workAfterBackup},
		{"the bucket is destroyed", d.destroyBucket},
		{"a new URL alone is refused", d.changeOnlyTheURL},
		{"a new generation saves the running workspaces", d.replaceWithNewBucket},
		{"idle workspaces continue from the backup", d.resumeIdleWorkspaces},
		{"copies without their base are rescued", d.rescueCopies},
		{"the store is replaced again at the same URL", d.replaceInPlace},
		{"all workspaces resume on the other node", d.resumeOnTheOtherNode},
	} {
		if !t.Run(step.name, step.run) {
			objects, _ := d.first.kubectl(t, "", "get", "workspaces", "-A", "-o", "yaml")
			t.Fatal(objects)
		}
	}
}

func startDrill(t *testing.T) *drill {
	d := &drill{twoNodes: startTwoNodes(t, nil), bucket: startBucketStore(t), mounted: map[string]*place{}, files: map[string]string{}}
	d.administrator = d.admin(t)
	startRegistries(t)
	forwardRegistry(t, d.second.Node, publicRegistryHost)
	for _, name := range []string{"old", "new", "backups"} {
		d.bucket.server.Do(t, http.MethodPut, "/"+name, nil)
	}
	d.replaceVolume(t, d.bucket)
	d.bucket.setSecret(t, d.first.world, d.newCredentials(t))
	d.first.install(t, append(d.values, "kinds.image.enabled=true", "store.url="+d.url("old"), "store.secretName="+storeSecret)...)
	for i, on := range []*cowWorld{d.first, d.second} {
		for j, class := range []string{"", gvisor} {
			p := pooled(t, cmp.Or(class, "runc")+"-"+on.Name(), func(r *client.Runtime) { r.RuntimeClass = class })
			d.sandboxes[i][j] = &place{on, on.run(t, on.here(p))}
		}
	}
	d.leaving = &place{d.second, d.second.run(t, d.second.here(pooled(t, "leaving", nil)))}
	return d
}

func (d *drill) workBeforeBackup(t *testing.T) {
	first, second := d.sandboxes[0], d.sandboxes[1]
	image := strings.Replace(pushTools(t, "tools", "1").reference, registryHost, publicRegistryHost, 1)
	d.create(t, "unchanged", "", first[0])
	d.create(t, "changed", d.gitBase(), second[1])
	d.create(t, "moved", d.gitBase(), first[1])
	d.create(t, "image", fmt.Sprintf("image: {reference: %q}", image), second[0])
	d.create(t, "ended", "", d.leaving)
	d.create(t, "fork", d.forkBase(t, "changed"), first[0])
	d.administrator.do(t, "node-mounts snapshot --workspace=changed early")
	d.create(t, "snapshot", "snapshot: {name: early}", first[1])
	d.create(t, "idle-since", "", second[0])
	d.create(t, "idle", d.gitBase(), second[0])
	d.unmount(t, "idle")
	d.backUp(t)
}

func (d *drill) workAfterBackup(t *testing.T) {
	first, second := d.sandboxes[0], d.sandboxes[1]
	d.create(t, "new", "", first[1])
	d.create(t, "new-moved", d.gitBase(), second[0])
	d.create(t, "new-snapshot", "snapshot: {name: early}", second[1])
	d.create(t, "idle-new", "", first[0])
	d.move(t, "moved")
	d.move(t, "new-moved")
	for _, name := range []string{"changed", "moved", "idle-since"} {
		d.edit(t, name)
		d.save(t, name)
	}
	d.unmount(t, "idle-since")
	d.unmount(t, "idle-new")
	d.create(t, "without-pin", d.forkBase(t, "changed"), first[1])
	d.administrator.do(t, "node-mounts snapshot --workspace=changed late")
	d.create(t, "without-snapshot", "snapshot: {name: late}", d.leaving)
}

// destroyBucket also ends a Pod, for whose workspace another Pod then waits.
func (d *drill) destroyBucket(t *testing.T) {
	d.emptyBucket(t, "old")
	d.bucket.server.Do(t, http.MethodDelete, "/old", nil)
	d.workDuringOutage(t)
	d.administrator.do(t, "kubectl delete --wait=false pod/leaving mountbinding/ended")
	task{twoNodes: d.twoNodes, pod: d.leaving.pod}.wantTerminating(t)
	d.bind(t, "ended", d.sandboxes[0][0])
	d.revokeCredentials()
	d.follow(t, restoreBlock)
}

// changeOnlyTheURL applies the manifests without Helm's checks, as Argo CD does.
func (d *drill) changeOnlyTheURL(t *testing.T) {
	d.first.wantHelmToRefuse(t, "also set store.generation to 1", upgradeArgs("store.url="+d.url("new"))...)
	d.newCredentials(t)
	d.administrator.do(t, fmt.Sprintf(`kubectl create secret generic gitops -n %[1]s --from-env-file=store.env
helm get values node-mounts -n %[1]s -o yaml >values.yaml
helm template node-mounts charts/node-mounts -n %[1]s --kube-version 1.30.0 -f values.yaml --set 'store.url=%[2]s,store.secretName=gitops' \
  -s templates/daemonset.yaml -s templates/workspaces.yaml | kubectl apply --server-side --force-conflicts --field-manager=helm -f -
kubectl rollout status -n %[1]s deployment/%[3]s-workspaces --timeout=4m`, system, d.url("new"), release))
	for _, on := range []*cowWorld{d.first, d.second} {
		must(t, node.Until(within(t, 3*time.Minute), "the agent's advice", func(context.Context) error {
			if log := on.ContainerLogs("driver"); !strings.Contains(log, "also set store.generation to 1") {
				return fmt.Errorf("its log is:\n%s", lastLines(log))
			}
			return nil
		}))
	}
	d.administrator.until(t, "kubectl get workspace moved -o jsonpath='{.status.conditions}'", "store.generation")
	d.edit(t, "moved")
}

func (d *drill) replaceWithNewBucket(t *testing.T) {
	d.raiseGeneration(t)
	d.first.awaitBindingReady(t, "ended")
	d.wantSaved(t, slices.DeleteFunc(d.running(), func(name string) bool { return strings.HasPrefix(name, "without-") }))
	d.first.wantHelmToRefuse(t, "store.generation cannot be lowered", upgradeArgs("store.generation=0")...)
}

func (d *drill) resumeIdleWorkspaces(t *testing.T) {
	for name, wantLoss := range map[string]bool{"idle": false, "idle-since": true} {
		d.files[name] = d.backedUp[name]
		d.wantStored(t, name)
		d.mount(t, name, d.sandboxes[0][0])
		d.wantMounted(t, name)
		d.wantChangesLost(t, name, wantLoss)
		d.unmount(t, name)
	}
	d.administrator.awaitReason(t, "workspace/idle-new", v1alpha1.ReasonWorkspaceRefused)
	d.follow(t, deleteBlock, "WORKSPACE=idle-new")
}

// rescueCopies rescues one copy whose Pod runs, and one whose Pod has ended.
func (d *drill) rescueCopies(t *testing.T) {
	for _, name := range []string{"without-pin", "without-snapshot"} {
		d.administrator.awaitReason(t, "workspace/"+name, v1alpha1.ReasonWorkspaceRefused)
		if d.mounted[name] != d.leaving {
			d.wantMounted(t, name)
			d.edit(t, name)
		}
		d.follow(t, rescueBlock, "WORKSPACE="+name)
		d.wantFiles(t, name, "the archive", d.administrator.do(t, fmt.Sprintf("mkdir %[1]s; cd %[1]s; tar -xf ../%[1]s.tar; %s", name, listFiles)))
		d.administrator.do(t, "kubectl delete mountbinding --ignore-not-found "+name)
		delete(d.mounted, name)
		d.follow(t, deleteBlock, "WORKSPACE="+name)
	}
	must(t, d.first.WaitDeleted(within(t, 4*time.Minute), runtimes, d.leaving.pod.Name))
	d.second.leftNothing(t, d.leaving.pod)
}

// replaceInPlace loses the objects but not the bucket, so the release first sees an empty store.
func (d *drill) replaceInPlace(t *testing.T) {
	d.backUp(t)
	d.move(t, "moved")
	d.create(t, "newer", d.gitBase(), d.sandboxes[1][1])
	d.emptyBucket(t, "new")
	d.workDuringOutage(t)
	d.revokeCredentials()
	d.follow(t, restoreBlock)
	d.raiseGeneration(t)
	d.wantSaved(t, d.running())
	d.wantStored(t, "idle")
}

// resumeOnTheOtherNode stops the Git server, so that the bases must come from the store too.
func (d *drill) resumeOnTheOtherNode(t *testing.T) {
	d.first.server.BeginOutage()
	defer d.first.server.EndOutage()
	for _, name := range d.running() {
		d.move(t, name)
	}
	wantMatch(t, d.in(t, "image", "cat VERSION"), "^1$")
	d.first.ok(t, 0, "store", "check", d.url("new"))
	for _, at := range slices.Concat(d.sandboxes[0][:], d.sandboxes[1][:]) {
		at.wantSameContainers(t, at.pod, at.pod.Spec.Containers[0].Name)
	}
}

// url returns that of the store in a bucket.
func (d *drill) url(bucket string) string {
	return strings.Replace(d.bucket.location(), "s3://"+storetest.Bucket, "s3://"+bucket, 1)
}

// follow runs one block of the page's commands, with these further variables.
func (d *drill) follow(t *testing.T, block int, env ...string) string {
	t.Helper()
	r := d.administrator
	r.env = slices.Concat(env, []string{"BACKUP_URL=" + d.backupURL, "STORE_URL=" + d.url("new"), fmt.Sprint("GENERATION=", d.generation), "NAMESPACE=" + runtimes})
	return r.do(t, commandBlocks(t, recoveryPage, "Replace a lost store")[block])
}

func (d *drill) backUp(t *testing.T) {
	source := []string{"old", "new"}[d.generation]
	d.backupURL = d.url("backups/" + source)
	d.first.ok(t, 0, "store", "copy", d.url(source), d.backupURL)
	d.backedUp = maps.Clone(d.files)
}

func (d *drill) emptyBucket(t *testing.T, name string) {
	for {
		var listing struct {
			Keys []string `xml:"Contents>Key"`
		}
		must(t, xml.Unmarshal(d.bucket.server.Do(t, http.MethodGet, "/"+name+"?list-type=2", nil), &listing))
		if len(listing.Keys) == 0 {
			return
		}
		for _, key := range listing.Keys {
			d.bucket.server.Do(t, http.MethodDelete, "/"+name+"/"+key, nil)
		}
	}
}

// workDuringOutage also requests saves, so that the release notices the loss before the administrator acts.
func (d *drill) workDuringOutage(t *testing.T) {
	for _, name := range d.running() {
		if name != "unchanged" {
			d.edit(t, name)
		}
	}
	for _, name := range []string{"moved", "new"} {
		request := d.first.awaitWorkspace(t, name, (*v1alpha1.Workspace).Prepared).Spec.SaveRequest + 1
		d.first.mustKubectl(t, "patch", "workspace", name, "--type=merge", "-p", fmt.Sprintf(`{"spec": {"saveRequest": %d}}`, request))
		d.first.awaitWorkspace(t, name, func(w *v1alpha1.Workspace) bool {
			return !meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionSaved)
		})
	}
}

// newCredentials also writes them to the page's file.
func (d *drill) newCredentials(t *testing.T) map[string]string {
	credentials := d.bucket.server.Session(t, "")
	d.keyID = credentials["AWS_ACCESS_KEY_ID"]
	var lines []byte
	for name, value := range credentials {
		lines = fmt.Appendf(lines, "%s=%s\n", name, value)
	}
	must(t, os.WriteFile(filepath.Join(d.administrator.dir, "store.env"), lines, 0o600))
	return credentials
}

// revokeCredentials makes the release's requests hang, which is the worst case for its restart.
func (d *drill) revokeCredentials() {
	revoked := d.keyID
	d.bucket.front.SetFaults(func(r storetest.Request) storetest.Fault {
		if strings.Contains(r.Header.Get("Authorization"), revoked) {
			return storetest.Hang
		}
		return storetest.None
	})
}

func (d *drill) raiseGeneration(t *testing.T) {
	d.generation++
	d.newCredentials(t)
	d.follow(t, upgradeBlock)
}

func (d *drill) running() []string { return slices.Sorted(maps.Keys(d.mounted)) }

func (d *drill) gitBase() string {
	return fmt.Sprintf("git: {url: %q, commit: %q}", d.first.app().Source, d.first.commit)
}

func (d *drill) forkBase(t *testing.T, parent string) string {
	saved := d.save(t, parent)
	return fmt.Sprintf("fork: {workspace: %s, checkpoint: %d, digest: %q}", parent, saved.Number, saved.Digest)
}

// create mounts, edits and saves a new workspace. It has no periodic saves, which could hide a missing full save.
func (d *drill) create(t *testing.T, name, base string, at *place) {
	t.Helper()
	d.first.apply(t, workspaceManifest(name, "ada", fmt.Sprintf("saveIntervalSeconds: %d, %s", noPeriodicSaves, base)))
	d.mount(t, name, at)
	d.edit(t, name)
	d.save(t, name)
	if base == d.gitBase() {
		d.first.awaitWorkspace(t, name, func(w *v1alpha1.Workspace) bool { return w.Status.Base.IsStored() })
	}
}

func (d *drill) bind(t *testing.T, name string, at *place) {
	t.Helper()
	d.first.applyBinding(t, name, fmt.Sprintf("user: ada, pods: {name: %s}, mounts: [{target: %[2]s, workspace: {name: %[2]s}}]", at.pod.Name, name))
	d.mounted[name] = at
}

func (d *drill) mount(t *testing.T, name string, at *place) {
	t.Helper()
	d.bind(t, name, at)
	d.first.awaitBindingReady(t, name)
	d.first.awaitWorkspace(t, name, func(w *v1alpha1.Workspace) bool { return w.Status.PodName == at.pod.Name })
}

func (d *drill) unmount(t *testing.T, name string) {
	t.Helper()
	d.first.mustKubectl(t, "delete", "mountbinding", name)
	d.first.awaitWorkspace(t, name, func(w *v1alpha1.Workspace) bool { return w.Status.Writer == "" })
	delete(d.mounted, name)
}

// move continues a workspace under runc on the other node, and checks its files.
func (d *drill) move(t *testing.T, name string) {
	t.Helper()
	to := d.sandboxes[0][0]
	if d.mounted[name].Name() == to.Name() {
		to = d.sandboxes[1][0]
	}
	d.unmount(t, name)
	d.mount(t, name, to)
	d.wantMounted(t, name)
}

func (d *drill) save(t *testing.T, name string) client.Checkpoint {
	t.Helper()
	saved, err := d.first.workspaces().Save(within(t, 3*time.Minute), runtimes, name, "", nil)
	must(t, err)
	return saved
}

func (d *drill) in(t *testing.T, name, script string) string {
	t.Helper()
	at := d.mounted[name]
	return at.in(t, at.pod, "sh", "-ec", "cd "+inPod+"/"+name+"; "+script)
}

// edit changes, adds and deletes a file. Later edits keep the added file, whose chunks may be only in the lost store.
func (d *drill) edit(t *testing.T, name string) {
	t.Helper()
	const script = `echo edited >>settings; n=$(wc -l <settings); head -c 100000 /dev/urandom >kept-$n; rm -f README.md last-*; touch last-$n; `
	d.files[name] = d.in(t, name, script+listFiles)
}

// wantSaved waits as the page describes, and then expects the present content in the store at once.
func (d *drill) wantSaved(t *testing.T, names []string) {
	t.Helper()
	for _, name := range names {
		done := regexp.MustCompile(fmt.Sprintf(` %s +%s +%d +True `, name, d.mounted[name].pod.Name, d.generation))
		must(t, node.Until(within(t, 3*time.Minute), "the full save of "+name, func(context.Context) error {
			if table := d.follow(t, progressBlock); !done.MatchString(table) {
				return fmt.Errorf("the workspaces are:\n%s", table)
			}
			return nil
		}))
		d.wantStored(t, name)
		d.wantMounted(t, name)
		d.wantChangesLost(t, name, false)
	}
}

func (d *drill) wantStored(t *testing.T, name string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	d.first.ok(t, 0, "store", "extract", d.url("new"), runtimes+"/"+name, dir)
	d.wantFiles(t, name, "the store", d.administrator.do(t, "cd "+dir+"; "+listFiles))
}

func (d *drill) wantMounted(t *testing.T, name string) {
	t.Helper()
	d.wantFiles(t, name, "its Pod", d.in(t, name, listFiles))
}

func (d *drill) wantFiles(t *testing.T, name, where, got string) {
	t.Helper()
	if got != d.files[name] {
		t.Errorf("the files of %s in %s:\n%s\nwant:\n%s", name, where, got, d.files[name])
	}
}

func (d *drill) wantChangesLost(t *testing.T, name string, want bool) {
	t.Helper()
	conditions := d.first.awaitWorkspace(t, name, (*v1alpha1.Workspace).Prepared).Status.Conditions
	if meta.IsStatusConditionTrue(conditions, v1alpha1.ConditionChangesLost) != want {
		t.Errorf("%s: want ChangesLost to be %t: %+v", name, want, conditions)
	}
}
