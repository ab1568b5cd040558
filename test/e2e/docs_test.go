package e2e_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

// A new user pastes the commands of the pages, in their order, on an empty cluster with the usual storage class of kind
// and k3s. They run the quickstart, remove it, and then install by hand.
//
//soak:only operations
func TestDocumentedCommandsWork(t *testing.T) {
	n := startNode(t, nil)
	provision(t, n)
	r := newQuickstartReader(t, n)
	for range 2 {
		r.quickstart(t)
	}

	// On kind, the quickstart leaves these names and this file.
	r.nameImages(t, n)
	r.do(t, `cp "$KUBECONFIG" kubeconfig; test -x bin/node-mounts; test -s fix.patch`)
	out := r.follow(t, "README.md", "Mount a home folder")
	if last := out[strings.LastIndex(strings.TrimSpace(out), "\n")+1:]; !strings.HasSuffix(strings.TrimSpace(last), " ada") {
		t.Errorf("README ends with %q, not with the folder ada", last)
	}
	r.wantNoWarning(t)
	r.acceptsYAML(t)
	r.quickstartClean(t)
	must(t, os.RemoveAll(n.Path("/srv/shared"))) // as the reclaim policy Delete does

	if out := r.follow(t, "docs/getting-started/first-mount.md", ""); !strings.Contains(out, "\nhello\n") {
		t.Errorf("the read-only folder does not show the file:\n%s", out)
	}
	r.wantQuickstartRefused(t)
	r.wantNoWarning(t, "--probe")
	r.follow(t, "docs/guides/grant.md", "")
	movesAClaim(t, n, r)
	addsAClaim(t, n, r)
}

// wantNoWarning runs verify as the reader would, and fails on a warning about anything but this machine's disk.
func (r reader) wantNoWarning(t *testing.T, flags ...string) {
	t.Helper()
	out := r.do(t, "node-mounts verify -o json "+strings.Join(flags, " "))
	var report struct{ Results, Probe []row }
	// The probe's progress comes first, on the other stream.
	if err := json.Unmarshal([]byte(out[max(0, strings.Index(out, "{")):]), &report); err != nil || len(report.Results) == 0 {
		t.Fatalf("verify printed no results: %v\n%s", err, out)
	}
	for _, result := range slices.Concat(report.Results, report.Probe) {
		if result.Status == "warn" && !result.isLowOnSpace() {
			t.Errorf("verify warns: %s: %s", result.Check, result.Detail)
		}
	}
}

// tenantsClaim is a claim in the served namespace whose volume is deleted with it.
const tenantsClaim = `
{apiVersion: v1, kind: PersistentVolume, metadata: {name: homes}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], persistentVolumeReclaimPolicy: Delete, hostPath: {path: /srv/homes}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: datalayer-shared-fs, namespace: datalayer-runtimes}, spec: {
  volumeName: homes, storageClassName: "", accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}
`

// movesAClaim follows the page that rebinds a volume to a claim in the release's namespace.
func movesAClaim(t *testing.T, n *node.Node, r reader) {
	do := func(script, input string) string {
		t.Helper()
		out, err := r.run(t, script, input)
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return out
	}
	must(t, os.MkdirAll(n.Path("/srv/homes/old"), 0o755))
	must(t, os.WriteFile(n.Path("/srv/homes/old/thesis"), []byte("chapter one\n"), 0o644))
	do("kubectl apply -f - && kubectl wait -n "+runtimes+" --for=jsonpath='{.status.phase}'=Bound pvc/"+claimName, tenantsClaim)
	do("node-mounts grant sandbox -n "+runtimes+" --source home/users/ada --target ada --replace --wait", "")
	if out, err := r.run(t, upgradeCommand+"sharedVolume.claimName="+claimName, ""); err == nil || !strings.Contains(out, "off the claim shared in sharedVolume would strand") {
		t.Errorf("Helm changes the claim under a mount: %v\n%s", err, out)
	}
	do("node-mounts revoke sandbox -n "+runtimes+" --all --wait", "")
	r.follow(t, "docs/reference/recovery.md", "Move an existing claim")
	const volume = "{.spec.persistentVolumeReclaimPolicy} {.status.phase} {.spec.claimRef.namespace}"
	if got := do("kubectl get pv homes -o jsonpath='"+volume+"'", ""); got != "Retain Bound "+system {
		t.Errorf("the volume is %q", got)
	}
	do("node-mounts grant sandbox -n "+runtimes+" --kind sharedFolder --source old --target old --replace --wait", "")
	if got := do("kubectl exec sandbox -n "+runtimes+" -- cat /mnt/datalayer/old/thesis", ""); got != "chapter one\n" {
		t.Errorf("the Pod reads %q", got)
	}
}

// upgradeCommand, followed by NAME=VALUE, is how the pages change a value.
const upgradeCommand = "helm upgrade node-mounts charts/node-mounts -n node-mounts-system --reset-then-reuse-values --wait --set "

// releasedImage is the chart's default image.
const releasedImage = "ghcr.io/datalayer/node-mounts:0.1.0"

// reader is a user who follows the docs with a shell and a cluster.
type reader struct {
	dir, kubeconfig string
	env             []string
	timeout         time.Duration // of one script; 10 minutes by default
}

// follow runs all commands of a page, or of one of its sections, and returns what they
// print.
func (r reader) follow(t *testing.T, page, section string) string {
	t.Helper()
	out, err := r.run(t, strings.Join(commandBlocks(t, page, section), ""), "")
	if err != nil {
		t.Fatalf("who follows %s comes to an error: %v\n%s", page, err, out)
	}
	t.Logf("%s:\n%s", page, out)
	return out
}

// commandBlocks returns the blocks of commands of a page, or of one of its sections.
func commandBlocks(t *testing.T, page, section string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", page))
	must(t, err)
	rest := string(text)
	if section != "" {
		_, rest, _ = strings.Cut(rest, "\n## "+section+"\n")
		rest, _, _ = strings.Cut(rest, "\n## ")
	}
	for _, block := range strings.Split(rest, "\n```sh\n")[1:] {
		commands, _, _ := strings.Cut(block, "\n```")
		blocks = append(blocks, commands+"\n")
	}
	if len(blocks) == 0 {
		t.Fatalf("%s, %q has no commands", page, section)
	}
	return blocks
}

func (r reader) run(t *testing.T, script, input string) (string, error) {
	t.Helper()
	repository, err := filepath.Abs("../..")
	must(t, err)
	if r.dir != "" { // the pages' commands run in a checkout
		_ = os.Symlink(repository+"/charts", r.dir+"/charts") // it may exist
	}
	path := strings.Join([]string{imageCommands(), installed("kubernetes"), installed("helm", "bin"), os.Getenv("PATH")}, ":")
	venv := assets.Path(t, "python-client")
	cmd := exec.CommandContext(within(t, cmp.Or(r.timeout, 10*time.Minute)), "bash", "-euc", script)
	cmd.Dir, cmd.Stdin = r.dir, strings.NewReader(input)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+r.kubeconfig, "PATH="+path, "REPOSITORY="+repository, "VENV="+venv)
	cmd.Env = append(cmd.Env, r.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// runtimeClass is of the Pods of docs/guides/runtimes.md, and has to be there before them.
const runtimeClass = `{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: gvisor}, handler: runsc}`

// acceptsYAML fails unless the API server, with the chart's policies, takes every YAML
// of the pages.
func (r reader) acceptsYAML(t *testing.T) {
	definitions := slices.DeleteFunc(sandboxes(t), func(file string) bool { return !strings.Contains(file, "agents.x-k8s.io_") })
	if out, err := r.run(t, "kubectl apply -f - && kubectl apply --server-side -f $REPOSITORY/charts/node-mounts/files -f "+strings.Join(definitions, " -f ")+"; kubectl wait --for=condition=Established crd --all; kubectl create namespace jhub; kubectl config set-context --current --namespace=datalayer-runtimes", runtimeClass); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	// The Go client's template has a privileged init container, and docs/guides/go.md says that its namespace must admit it.
	r.do(t, "kubectl label namespace "+runtimes+" pod-security.kubernetes.io/enforce-")
	must(t, filepath.WalkDir("../../docs", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(file) != ".md" {
			return err
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		for i, block := range strings.Split(string(text), "\n```yaml\n")[1:] {
			block, _, _ = strings.Cut(block, "\n```")
			if strings.Contains("\n"+block, "\nservices:\n") { // the chart's tests render these values
				continue
			}
			whole, err := manifest(block)
			if err != nil {
				return fmt.Errorf("%s, YAML %d: %w", file, i+1, err)
			}
			if out, err := r.run(t, "kubectl apply --dry-run=server -f -", whole); err != nil {
				t.Errorf("%s, YAML %d: %v: %s", file, i+1, err, out)
			}
		}
		return nil
	}))
}

// manifest is an object of Kubernetes made of what a page shows: an object, or the
// template of a Pod.
func manifest(text string) (string, error) {
	var shown struct {
		APIVersion string
		Spec       *corev1.PodSpec
	}
	if err := yaml.Unmarshal([]byte(text), &shown); err != nil {
		return "", err
	}
	switch {
	case shown.APIVersion != "":
		return text, nil
	case shown.Spec != nil:
		if !strings.HasPrefix(text, "metadata:") {
			text = "metadata:\n" + text
		}
		return "apiVersion: v1\nkind: Pod\n" + strings.Replace(text, "metadata:", "metadata:\n  name: shown", 1), nil
	}
	return "", fmt.Errorf("this test does not know what it is:\n%s", text)
}

// provision is the provisioner of kind and k3s: once the scheduler has chosen the node
// of a claim's first Pod, a folder of that node becomes the claim's volume.
func provision(t *testing.T, n *node.Node) {
	t.Helper()
	api := n.Client()
	_, err := api.StorageV1().StorageClasses().Create(t.Context(), &storagev1.StorageClass{
		ObjectMeta:  metav1.ObjectMeta{Name: "standard", Annotations: map[string]string{"storageclass.kubernetes.io/is-default-class": "true"}},
		Provisioner: "example.org/local", VolumeBindingMode: ptr.To(storagev1.VolumeBindingWaitForFirstConsumer),
	}, metav1.CreateOptions{})
	must(t, err)
	claims, err := api.CoreV1().PersistentVolumeClaims("").Watch(t.Context(), metav1.ListOptions{})
	must(t, err)
	ended := make(chan struct{})
	t.Cleanup(func() { claims.Stop(); <-ended })
	go func() {
		defer close(ended)
		for event := range claims.ResultChan() {
			c, ok := event.Object.(*corev1.PersistentVolumeClaim)
			if !ok || c.Spec.VolumeName != "" || c.Annotations["volume.kubernetes.io/selected-node"] == "" {
				continue
			}
			_, err := api.CoreV1().PersistentVolumes().Create(t.Context(), &corev1.PersistentVolume{
				ObjectMeta: metav1.ObjectMeta{Name: "pvc-" + string(c.UID)},
				Spec: corev1.PersistentVolumeSpec{
					Capacity: c.Spec.Resources.Requests, AccessModes: c.Spec.AccessModes, StorageClassName: *c.Spec.StorageClassName,
					ClaimRef: &corev1.ObjectReference{Kind: "PersistentVolumeClaim", APIVersion: "v1", Namespace: c.Namespace, Name: c.Name, UID: c.UID},
					PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{
						Path: "/srv/" + c.Name, Type: ptr.To(corev1.HostPathDirectoryOrCreate),
					}},
				},
			}, metav1.CreateOptions{})
			if err != nil && !apierrors.IsAlreadyExists(err) {
				t.Errorf("the volume of the claim %s: %v", c.Name, err)
			}
		}
	}()
}

// tag gives an image of the node another name.
func tag(t *testing.T, n *node.Node, image, name string) {
	t.Helper()
	_, err := n.Run(within(t, time.Minute), "ctr", "-n", "k8s.io", "images", "tag", image, name)
	must(t, err)
}
