package e2e_test

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// everySource is the spec of a busyPod's MountBinding. `share` adds the target thesis.
const everySource = `pods: {name: POD}, mounts: [
  {target: home, home: {path: home/users/POD}},
  {target: dataset, sharedFolder: {path: datasets/mnist}},
  {target: code, git: REPOSITORY},
  {target: bucket, bucket: {name: ` + bucketName + `, secretName: bucket}, readOnly: false},
  {target: models, bucket: {name: ` + bucketName + `, secretName: bucket}, readOnly: true},
  {target: keys, secret: {name: keys}},
  {target: volume, persistentVolumeClaim: {claimName: POD}, readOnly: false},
  {target: tools, image: {reference: "IMAGE"}},
  {target: scratch, empty: {}, copyOnWrite: {size: 64Mi}},
  {target: copy, git: REPOSITORY, copyOnWrite: {size: 64Mi}},
  {target: work, workspace: {name: WORKSPACE}}]`

// busyPod lists and reads a mount of every source. It appends to the writable ones, by name and through open files.
type busyPod struct {
	*workload
	on      *holderWorld
	folder  string             // on the laptop
	mounts  []string           // mountsNow at the start
	handles map[string]program // the writers with an open file, by target
	synced  map[string]int     // their records, after stopAll
}

func (c *upgradeWorld) runBusyPod(t *testing.T, on *cowWorld, name, class, workspace string) *busyPod {
	t.Helper()
	w := &holderWorld{cowWorld: on}
	w.createClaims(t, testClaim{name: name})
	w.seed(t, name)
	pod := w.run(t, w.here(pooled(t, name, func(r *client.Runtime) {
		withPullSecret(r)
		r.RuntimeClass, r.User, r.Group = class, tenantUID, tenantGID
		r.SkipWait, r.NodeMountsImage = false, previousImage // Helm does not upgrade Pod templates
	})))
	repository := fmt.Sprintf("{url: %q, commit: %q}", c.first.app().Source, c.first.commit)
	w.apply(t, fmt.Sprintf("{apiVersion: mounts.datalayer.io/v1alpha1, kind: Workspace, metadata: {name: %s, namespace: %s}, spec: {size: 64Mi, git: %s}}", workspace, runtimes, repository))
	w.applyBinding(t, name, strings.NewReplacer("POD", name, "REPOSITORY", repository, "IMAGE", c.tools.reference, "WORKSPACE", workspace).Replace(everySource))
	w.awaitBindingReady(t, name)

	l := *c.laptop
	l.dir = filepath.Join(t.TempDir(), "thesis")
	must(t, os.Mkdir(l.dir, 0o755))
	must(t, os.WriteFile(filepath.Join(l.dir, "chapter"), []byte("one\n"), 0o644))
	// On a busy machine, the relay's restart can outlast the default timeout.
	l.share(t, pod, "--writable", "--stall-timeout=5m")
	w.in(t, pod, "sh", "-ec", "cd "+inPod+"; echo mine | tee home/file scratch/file")

	p := &busyPod{on: w, folder: l.dir, handles: map[string]program{}, synced: map[string]int{}}
	var mounts []grant.Mount
	var reads []string
	for file, content := range map[string]string{
		"home/file": "mine", "dataset/data": "digits", "code/README.md": "read me", "bucket/data": "object", "models/data": "object", "keys/key": "secret",
		"volume/name": name, "tools/VERSION": "1.0", "scratch/file": "mine", "copy/README.md": "read me", "work/README.md": "read me", "thesis/chapter": "one",
	} {
		w.wantOutput(t, pod, "cat "+inPod+"/"+file, content+"\n")
		m := grant.Mount{Target: path.Dir(file), Mode: grant.ReadOnly}
		if !slices.Contains([]string{"dataset", "code", "models", "keys", "tools"}, m.Target) {
			m.Mode = grant.ReadWrite
			p.handles[m.Target] = w.begin(t, pod, "append-through", "-every=500ms", "-record=/dev/null", path.Join(inPod, m.Target, name+".open"))
		}
		mounts, reads = append(mounts, m), append(reads, inPod+"/"+file)
	}
	p.workload = w.startWorkload(t, pod, mounts, reads...)
	p.awaitProgress(t, 10)
	if p.mounts = p.mountsNow(t); len(p.mounts) != len(mounts) {
		t.Fatalf("%s has the mounts %q, want %d", name, p.mounts, len(mounts))
	}
	return p
}

// mountsNow returns the ID, device, root and flags of the Pod's mounts. It asks the node, because gVisor lists none.
func (p *busyPod) mountsNow(t *testing.T) (found []string) {
	t.Helper()
	info, err := p.on.MountInfo()
	must(t, err)
	for line := range strings.Lines(info) {
		if fields := strings.Fields(line); strings.HasPrefix(fields[4], p.on.mountPath(p.pod, "")) {
			found = append(found, strings.Join(fields[:6], " "))
		}
	}
	slices.Sort(found)
	return found
}

// stopAll stops the programs, none of which may have seen an error.
func (p *busyPod) stopAll(t *testing.T) {
	t.Helper()
	p.stop(t)
	p.wantNoErrorSince(t, time.Time{})
	for target, writer := range p.handles {
		seen := writer.endLoop(t)
		if seen.Error != "" {
			t.Errorf("the open file of %s in %s: %+v", p.pod.Name, target, seen)
		}
		p.synced[target] = seen.Done
	}
	operations, slowest := p.history(), map[string]time.Duration{}
	for _, op := range operations {
		slowest[op.target()] = max(slowest[op.target()], op.End.Sub(op.Start).Round(time.Millisecond))
	}
	t.Logf("%s: %d operations; the slowest took %v", p.pod.Name, len(operations), slowest)
}

// wantWritten checks that the two files of a target have exactly the acknowledged records, in their order.
func (p *busyPod) wantWritten(t *testing.T, target string, read func(name string) string) {
	t.Helper()
	want := map[string][]byte{}
	for record := range p.synced[target] {
		name := p.pod.Name + ".open"
		want[name] = fmt.Appendln(want[name], record)
	}
	for _, op := range p.history() {
		if name := path.Base(op.Path); op.target() == target && op.Record > 0 && op.Error == "" {
			want[name] = fmt.Appendln(want[name], op.Record)
		}
	}
	if len(want) != 2 {
		t.Errorf("%s has written %d files in %s, want 2", p.pod.Name, len(want), target)
	}
	for name, records := range want {
		if got := read(name); got != string(records) {
			t.Errorf("%s/%s has\n%q, want\n%q", target, name, got, records)
		}
	}
}
