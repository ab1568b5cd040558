package e2e_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
)

const (
	// Names of test/node/images/fusecsi. The last two declare attachRequired; the release allows the last one.
	fuseDriver, diskDriver, allowedDriver = "fuse.test", "disk.test", "allowed.test"

	// Paths in the machine.
	volumesDir      = "/srv/volumes" // has a directory for each volume
	programsInNode  = "/opt/programs"
	registrarImage  = "registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.15.0"
	csiDriverObject = `{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: %s}, spec: {attachRequired: %t}}`
)

// programsDir has the programs that tools/testimages builds.
func programsDir() string { return installed("test-images", "programs") }

const driverDaemonSet = `
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: DRIVER, namespace: kube-system}
spec:
  selector: {matchLabels: {driver: DRIVER}}
  template:
    metadata: {labels: {driver: DRIVER}}
    spec:
      containers:
      - name: plugin
        image: ` + sandboxImage + `
        command: [/programs/fusecsi, driver, DRIVER, NODE, /csi/csi.sock, /volumes]
        securityContext: {privileged: true, runAsUser: 0, runAsGroup: 0}
        volumeMounts:
        - {name: programs, mountPath: /programs}
        - {name: volumes, mountPath: /volumes}
        - {name: socket, mountPath: /csi}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
      - name: registrar
        image: ` + registrarImage + `
        args: [--csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/DRIVER/csi.sock]
        volumeMounts: [{name: socket, mountPath: /csi}, {name: registration, mountPath: /registration}]
      volumes:
      - {name: programs, hostPath: {path: ` + programsInNode + `}}
      - {name: volumes, hostPath: {path: ` + volumesDir + `, type: DirectoryOrCreate}}
      - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/DRIVER, type: DirectoryOrCreate}}
      - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
      - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry}}
`

// apply runs kubectl apply.
func (w *world) apply(t *testing.T, manifests ...string) {
	t.Helper()
	if out, err := w.kubectl(t, "---\n"+strings.Join(manifests, "\n---\n"), "apply", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// deployDriver starts the test CSI driver under a name, and does not wait for it.
func (w *holderWorld) deployDriver(t *testing.T, name string, attachRequired bool) {
	t.Helper()
	w.apply(t, fmt.Sprintf(csiDriverObject, name, attachRequired), strings.NewReplacer("DRIVER", name, "NODE", w.Name()).Replace(driverDaemonSet))
}

func (w *holderWorld) awaitDriver(t *testing.T, name string) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), "the driver "+name, func(ctx context.Context) error {
		n, err := w.api.StorageV1().CSINodes().Get(ctx, w.Name(), metav1.GetOptions{})
		if err == nil && !slices.ContainsFunc(n.Spec.Drivers, func(d storagev1.CSINodeDriver) bool { return d.Name == name }) {
			err = errors.New("it is not registered")
		}
		return err
	}))
}

// testClaim describes a claim and its volume, which have the same name.
type testClaim struct {
	name   string
	driver string // "" for a local volume
	node   string // of a local volume; "" for the test's node
	class  string // "" binds the claim at once
	access string // "" for ReadWriteOnce
}

// createClaims creates claims in the served namespace with empty volumes, and waits for those that bind at once.
func (w *holderWorld) createClaims(t *testing.T, claims ...testClaim) {
	t.Helper()
	var manifests []string
	for _, c := range claims {
		must(t, os.MkdirAll(w.backing(c.name), 0o755))
		source := fmt.Sprintf("csi: {driver: %s, volumeHandle: %s}", c.driver, c.name)
		if c.driver == "" {
			source = fmt.Sprintf("local: {path: %s/%s}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: "+
				"[{key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}}", volumesDir, c.name, cmp.Or(c.node, w.Name()))
		}
		common := fmt.Sprintf("storageClassName: %q, accessModes: [%s]", c.class, cmp.Or(c.access, "ReadWriteOnce"))
		manifests = append(manifests,
			fmt.Sprintf("{apiVersion: v1, kind: PersistentVolume, metadata: {name: %[1]s, labels: {name: %[1]s}}, spec: {%s, capacity: {storage: 1Gi}, %s}}",
				c.name, common, source),
			fmt.Sprintf("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %[1]s, namespace: %s}, spec: {%s, "+
				"resources: {requests: {storage: 1Gi}}, selector: {matchLabels: {name: %[1]s}}}}", c.name, runtimes, common))
	}
	w.apply(t, manifests...)
	for _, c := range claims {
		if c.class == "" {
			w.awaitBound(t, c.name)
		}
	}
}

func (w *holderWorld) awaitBound(t *testing.T, name string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the claim "+name, func(ctx context.Context) error {
		c, err := w.api.CoreV1().PersistentVolumeClaims(runtimes).Get(ctx, name, metav1.GetOptions{})
		if err == nil && c.Status.Phase != corev1.ClaimBound {
			err = fmt.Errorf("it is %s", c.Status.Phase)
		}
		return err
	}))
}

// backing returns the path of a volume's files, bypassing all mounts of it.
func (w *holderWorld) backing(elem ...string) string {
	return w.Path(append([]string{volumesDir}, elem...)...)
}

// seed gives a volume to the tenants' user, with a file in it.
func (w *holderWorld) seed(t *testing.T, name string) {
	t.Helper()
	must(t, os.WriteFile(w.backing(name, "name"), []byte(name+"\n"), 0o644))
	must(t, os.Chown(w.backing(name), tenantUID, tenantGID))
}

// attachTo does the work of a CSI external-attacher once a VolumeAttachment for a node exists.
func (w *holderWorld) attachTo(t *testing.T, nodeName string) {
	t.Helper()
	attachments := w.api.StorageV1().VolumeAttachments()
	must(t, node.Until(within(t, time.Minute), "a VolumeAttachment for "+nodeName, func(ctx context.Context) error {
		all, err := attachments.List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		for _, a := range all.Items {
			if a.Spec.NodeName == nodeName && !a.Status.Attached {
				a.Status.Attached = true
				_, err := attachments.UpdateStatus(ctx, &a, metav1.UpdateOptions{})
				return err
			}
		}
		return errors.New("there is none")
	}))
}
