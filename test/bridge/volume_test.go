package bridge

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/csi"
	"github.com/datalayer/node-mounts/internal/node/source/localbridge"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/textlog"
)

// kubelet calls the CSI driver of a node.
type kubelet struct {
	*world
	spec.NodeClient
	socket, program string
	owners          func(ctx context.Context, namespace, name, uid string) ([]string, error)
	end             func()      // of the driver
	log             textlog.Log // of all drivers
}

func newKubelet(t *testing.T) *kubelet {
	t.Helper()
	k := &kubelet{world: newWorld(t), socket: filepath.Join(t.TempDir(), "csi.sock"), program: bridgeProgram(t), owners: owners}
	k.startDriver()
	conn, err := grpc.NewClient("unix://"+k.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	k.NodeClient = spec.NewNodeClient(conn)
	return k
}

func (k *kubelet) newDriver() *csi.Driver {
	driver, err := csi.New(csi.Options{
		Version: "test", Node: "node", Kubelet: k.Kubelet, File: filepath.Join(filepath.Dir(k.socket), "volumes.json"), Table: &mnt.Kernel{}, Supervisor: k.Supervisor,
		Bridges: &localbridge.Runner{Program: k.program, RelayHost: relayHost, CA: k.ca, Owners: k.owners}, Owner: grant.Owner{UID: 1000, GID: 100},
		Log: slog.New(slog.NewJSONHandler(&k.log, nil)),
	})
	must(k.t, err)
	return driver
}

func (k *kubelet) startDriver() {
	ctx, cancel := context.WithCancel(context.Background())
	driver := k.newDriver()
	ended := make(chan error, 1)
	go func() { ended <- driver.Serve(ctx, "unix://"+k.socket) }()
	k.end = func() { cancel(); must(k.t, <-ended) }
	k.t.Cleanup(cancel)
	await.NoError(k.t, "the driver listens", func() error { // the file exists before it does
		conn, err := net.Dial("unix", k.socket)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// volume is what kubelet asks for: the folder of the laptop, in the Pod of that name.
func (k *kubelet) volume(pod string, mode grant.Mode) *spec.NodePublishVolumeRequest {
	in := filepath.Join(k.Kubelet, "pods", pod, "volumes/kubernetes.io~csi/thesis")
	must(k.t, os.MkdirAll(in, 0o750))
	return &spec.NodePublishVolumeRequest{
		VolumeId: "csi-" + pod, TargetPath: filepath.Join(in, "mount"), Readonly: mode == grant.ReadOnly,
		VolumeCapability: &spec.VolumeCapability{AccessType: &spec.VolumeCapability_Mount{Mount: &spec.VolumeCapability_MountVolume{}}},
		VolumeContext: map[string]string{
			"csi.storage.k8s.io/ephemeral": "true", "csi.storage.k8s.io/pod.name": pod,
			"csi.storage.k8s.io/pod.namespace": "sandboxes", "csi.storage.k8s.io/pod.uid": "uid-of-" + pod,
			"bridge-uid": k.bridge.UID, "sandbox-uid": pod, "mount-mode": string(mode), "relay-url": k.bridge.RelayURL,
		},
		Secrets: map[string]string{admin.KeyMountToken: k.bridge.MountToken},
	}
}

// publish goes on as kubelet does while the driver is not ready.
func (k *kubelet) publish(q *spec.NodePublishVolumeRequest) {
	k.t.Helper()
	await.NoError(k.t, "the driver is ready", func() error {
		_, err := k.NodePublishVolume(k.t.Context(), q)
		if status.Code(err) != codes.Unavailable {
			must(k.t, err)
		}
		return err
	})
}

func (k *kubelet) unpublish(q *spec.NodePublishVolumeRequest) {
	k.t.Helper()
	for range 2 { // kubelet may repeat it
		_, err := k.NodeUnpublishVolume(k.t.Context(), &spec.NodeUnpublishVolumeRequest{VolumeId: q.VolumeId, TargetPath: q.TargetPath})
		must(k.t, err)
	}
	if _, err := os.Lstat(q.TargetPath); !os.IsNotExist(err) {
		k.t.Errorf("the target is left: %v", err)
	}
}

// condition is what is wrong with a volume, "" for nothing.
func (k *kubelet) condition(q *spec.NodePublishVolumeRequest) string {
	k.t.Helper()
	a, err := k.NodeGetVolumeHealth(k.t.Context(), &spec.NodeGetVolumeHealthRequest{VolumeId: q.VolumeId})
	must(k.t, err)
	for _, entry := range a.VolumeHealth.HealthStatuses {
		return entry.Message
	}
	return ""
}

// stats are what kubelet asks for each minute. Before Kubernetes 1.37 it reads the condition there.
func (k *kubelet) stats(q *spec.NodePublishVolumeRequest, condition string) []*spec.VolumeUsage {
	k.t.Helper()
	a, err := k.NodeGetVolumeStats(k.t.Context(), &spec.NodeGetVolumeStatsRequest{VolumeId: q.VolumeId, VolumePath: q.TargetPath})
	must(k.t, err)
	if old := string(a.ProtoReflect().GetUnknown()); !strings.Contains(old, condition) {
		k.t.Errorf("earlier kubelets read %q, and not %q", old, condition)
	}
	return a.Usage
}

// until waits for a condition.
func (k *kubelet) until(q *spec.NodePublishVolumeRequest, begins string) {
	k.t.Helper()
	await.NoError(k.t, fmt.Sprintf("the volume's condition %q", begins), func() error {
		is := k.condition(q)
		if strings.HasPrefix(is, begins) && (begins != "" || is == "") {
			return nil
		}
		return fmt.Errorf("it is %q", is)
	})
}

func chapterOf(q *spec.NodePublishVolumeRequest) string {
	return filepath.Join(q.TargetPath, "chapter")
}

func TestAFolderOfALaptopIsAVolumeOfPods(t *testing.T) {
	k := newKubelet(t)
	_, granted := k.granted("g") // beside the driver
	first, second := k.volume("a", grant.ReadWrite), k.volume("b", grant.ReadWrite)
	k.publish(first)
	k.publish(first)
	k.publish(second)
	if usage := k.stats(first, "the volume is healthy"); len(usage) != 2 || usage[0].Total == 0 {
		t.Errorf("a healthy volume has %v", usage)
	}
	must(t, os.WriteFile(chapterOf(first), []byte("two"), 0o644))
	if text, err := os.ReadFile(filepath.Join(k.dir, "chapter")); err != nil || string(text) != "two" {
		t.Errorf("the laptop has %q, %v", text, err)
	}
	thief := k.volume("mallory", grant.ReadWrite)
	thief.Secrets = map[string]string{admin.KeyMountToken: "x#" + strings.Repeat("A", 43)}
	for range 2 { // kubelet retries
		if _, err := k.NodePublishVolume(t.Context(), thief); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "does not belong to the bridge") {
			t.Errorf("another token opens what is mounted: %v", err)
		}
	}
	if _, err := k.NodePublishVolume(t.Context(), k.volume("c", grant.ReadOnly)); status.Code(err) != codes.InvalidArgument {
		t.Errorf("another mode of one bridge: %v", err)
	}
	other := k.volume("a", grant.ReadOnly)
	if _, err := k.NodePublishVolume(t.Context(), other); status.Code(err) != codes.AlreadyExists {
		t.Errorf("the same volume in another mode: %v", err)
	}

	// A driver that is started again knows what is there.
	k.end()
	k.startDriver()
	k.publish(first)
	k.until(first, "")
	k.unpublish(second)
	if text, err := os.ReadFile(chapterOf(first)); err != nil || string(text) != "two" {
		t.Errorf("after the other volume has gone: %q, %v", text, err)
	}

	// The laptop is closed, and opened again.
	k.stop()
	k.until(first, "bridge disconnected: ")
	if text, err := os.ReadFile(chapterOf(first)); err == nil {
		t.Errorf("without the laptop it reads %q", text)
	}
	k.share()
	k.until(first, "")

	open, err := os.Open(first.TargetPath) // or the process exits, which is another condition
	must(t, err)
	must(t, unix.Unmount(first.TargetPath, unix.MNT_DETACH))
	if is := k.condition(first); is != "target path is not mounted" {
		t.Errorf("after an external unmount: %q", is)
	}
	must(t, open.Close())
	k.publish(first)

	// Nothing is read after a revocation, and kubelet gets the reason.
	must(t, k.relay.Revoke(t.Context(), k.bridge.UID))
	if text, err := os.ReadFile(chapterOf(first)); err == nil {
		t.Errorf("a bridge that was revoked is read: %q", text)
	}
	k.until(first, "bridge disconnected: the folder is no longer shared")
	k.stats(first, "bridge disconnected: the folder is no longer shared")
	if entries, err := os.ReadDir(first.TargetPath); err == nil {
		t.Errorf("the dead mount is an empty folder: %v", entries)
	}
	if _, err := k.NodePublishVolume(t.Context(), first); status.Code(err) != codes.Unavailable {
		t.Errorf("a revoked bridge is published: %v", err)
	}
	k.unpublish(first)
	k.awaitNoProcess()
	if _, err := granted.ReadFile(chapter); err == nil {
		t.Error("the Pod with a grant reads it")
	}
	for _, c := range []struct {
		action, pod string
		want        int
	}{{"mount", "a", 2}, {"unmount", "a", 2}, {"mount", "b", 1}, {"unmount", "b", 1}, {"refuse", "mallory", 1}} {
		line := `"action":"` + c.action + `","node":"node","namespace":"sandboxes","pod":"` + c.pod + `","pod_uid":"uid-of-` + c.pod + `","kind":"local-bridge","source":"` + k.bridge.UID
		if got := strings.Count(k.log.String(), line); got != c.want || strings.Contains(k.log.String(), k.bridge.MountToken) {
			t.Errorf("%d audit lines for %+v in\n%s", got, c, &k.log)
		}
	}
}

func TestADriverThatIsStoppedAsItStartsReportsNoError(t *testing.T) {
	k := newKubelet(t)
	k.end()
	stopped, cancel := context.WithCancel(t.Context())
	cancel()
	for range 1000 { // the stop races with the start
		must(t, k.newDriver().Serve(stopped, "unix://"+k.socket))
	}
}

func TestAVolumeThatIsBeingPublishedDelaysNoOtherBridge(t *testing.T) {
	k := newKubelet(t)
	bridges := runtime.NumCPU() + 1 // more than a set of hashed locks has
	arrived := make(chan struct{}, bridges)
	k.end()
	k.owners = func(ctx context.Context, _, _, _ string) ([]string, error) {
		arrived <- struct{}{}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	k.startDriver()
	for i := range bridges {
		var err error
		k.bridge, err = k.relay.Create(t.Context(), admin.CreateRequest{Folder: "thesis", Sandbox: "uid-of-a-sandbox"})
		must(t, err)
		q := k.volume(fmt.Sprint("pod", i), grant.ReadWrite)
		delete(q.VolumeContext, "sandbox-uid")
		failed := make(chan error, 1)
		go func() {
			_, err := k.NodePublishVolume(t.Context(), q, grpc.WaitForReady(true))
			failed <- err
		}()
		select {
		case <-arrived:
		case err := <-failed:
			t.Fatal(err)
		case <-time.After(2 * time.Minute):
			t.Fatalf("bridge %d waits for another", i)
		}
	}
}

func TestAVolumeThatIsReadOnlyCannotBeWrittenTo(t *testing.T) {
	k := newKubelet(t)
	v := k.volume("a", grant.ReadOnly)
	k.publish(v)
	if err := os.WriteFile(chapterOf(v), nil, 0o644); err == nil {
		t.Error("it was written to")
	}
	if text, err := os.ReadFile(chapterOf(v)); err != nil || string(text) != "one" {
		t.Errorf("it has %q, %v", text, err)
	}
	k.unpublish(v)
	k.awaitNoProcess()
}

// awaitNoProcess waits, because a replayer exits after its daemon.
func (k *kubelet) awaitNoProcess() {
	k.t.Helper()
	await.Until(k.t, "the bridge's processes have exited", func() bool { return len(k.running()) == 0 })
}

// running are the processes of bridges.
func (k *kubelet) running() (all []string) {
	_, children, err := k.Supervisor.List(k.t.Context())
	must(k.t, err)
	for _, c := range children {
		if c.Exit == nil {
			all = append(all, c.Use)
		}
	}
	return all
}

func TestAnInvalidVolumeIsRefused(t *testing.T) {
	k := newKubelet(t)
	for message, change := range map[string]func(q *spec.NodePublishVolumeRequest){
		"inline volumes":    func(q *spec.NodePublishVolumeRequest) { delete(q.VolumeContext, "csi.storage.k8s.io/ephemeral") },
		"token is missing":  func(q *spec.NodePublishVolumeRequest) { q.Secrets = nil },
		"make them agree":   func(q *spec.NodePublishVolumeRequest) { q.Readonly = true },
		"neither ro nor rw": func(q *spec.NodePublishVolumeRequest) { q.VolumeContext["mount-mode"] = "RO" },
		"must begin with": func(q *spec.NodePublishVolumeRequest) {
			q.VolumeContext["relay-url"] = "http://127.0.0.1/bridges/" + k.bridge.UID
		},
		"a relay other than": func(q *spec.NodePublishVolumeRequest) {
			q.VolumeContext["relay-url"] = "wss://example.org/bridges/" + k.bridge.UID
		},
		"only a host and a path": func(q *spec.NodePublishVolumeRequest) {
			q.VolumeContext["relay-url"] = "wss://ada:x@127.0.0.1/bridges/" + k.bridge.UID
		},
		"does not match this bridge": func(q *spec.NodePublishVolumeRequest) { q.VolumeContext["bridge-uid"] = "other" },
		"attribute \"hostPath\"":     func(q *spec.NodePublishVolumeRequest) { q.VolumeContext["hostPath"] = "/etc" },
		"attribute \"source\"":       func(q *spec.NodePublishVolumeRequest) { q.VolumeContext["source"] = "%2Fetc" },
		"not a path":                 func(q *spec.NodePublishVolumeRequest) { q.VolumeContext["sandbox-uid"] = "../../etc" },
		"kubelet's directory":        func(q *spec.NodePublishVolumeRequest) { q.TargetPath = "/etc/x" },
	} {
		q := k.volume("a", grant.ReadWrite)
		q.VolumeContext = maps.Clone(q.VolumeContext)
		change(q)
		_, err := k.NodePublishVolume(t.Context(), q)
		want := codes.InvalidArgument
		if message == "inline volumes" {
			want = codes.FailedPrecondition
		}
		if status.Code(err) != want || !strings.Contains(err.Error(), message) || strings.Contains(err.Error(), k.bridge.MountToken) {
			t.Errorf("%s: %v", message, err)
		}
	}
	if running := k.running(); len(running) != 0 {
		t.Errorf("%q run", running)
	}
}

// inlineVolumes plays the Pods that have the volumes, for tests that want a controller to make them.
type inlineVolumes struct {
	spec.UnimplementedControllerServer
	attributes map[string]string
}

func (c inlineVolumes) CreateVolume(_ context.Context, q *spec.CreateVolumeRequest) (*spec.CreateVolumeResponse, error) {
	return &spec.CreateVolumeResponse{Volume: &spec.Volume{VolumeId: q.Name, VolumeContext: c.attributes}}, nil
}

func (inlineVolumes) DeleteVolume(context.Context, *spec.DeleteVolumeRequest) (*spec.DeleteVolumeResponse, error) {
	return &spec.DeleteVolumeResponse{}, nil
}

func (inlineVolumes) ControllerGetCapabilities(context.Context, *spec.ControllerGetCapabilitiesRequest) (*spec.ControllerGetCapabilitiesResponse, error) {
	return &spec.ControllerGetCapabilitiesResponse{}, nil
}

// The tests that the CSI project has for drivers. Those that skip themselves are of what a driver may
// have and this one has not: staging, expansion, several writers, and the health of a storage.
func TestTheDriverIsSane(t *testing.T) {
	k := newKubelet(t)
	k.publish(k.volume("a", grant.ReadWrite)) // the driver is ready
	dir := t.TempDir()
	listener, err := net.Listen("unix", filepath.Join(dir, "controller"))
	must(t, err)
	controller := grpc.NewServer()
	defer controller.Stop()
	spec.RegisterControllerServer(controller, inlineVolumes{attributes: k.volume("a", grant.ReadWrite).VolumeContext})
	spec.RegisterIdentityServer(controller, &csi.Driver{Options: csi.Options{Version: "test"}})
	go func() { _ = controller.Serve(listener) }()

	config := sanity.NewTestConfig()
	config.Address, config.ControllerAddress = "unix://"+k.socket, "unix://"+listener.Addr().String()
	config.TargetPath, config.StagingPath = filepath.Join(k.Kubelet, "pods/sane"), filepath.Join(k.Kubelet, "staging")
	config.SecretsFile = filepath.Join(dir, "secrets.yaml")
	must(t, os.WriteFile(config.SecretsFile, []byte("NodePublishVolumeSecret: {mount-token: '"+k.bridge.MountToken+"'}"), 0o600))
	suite := sanity.GinkgoTest(&config)
	defer suite.Finalize()
	gomega.RegisterFailHandler(ginkgo.Fail)
	which, report := ginkgo.GinkgoConfiguration()
	which.FocusStrings = []string{"Identity Service", "Node Service"}
	report.NoColor = true
	ginkgo.RunSpecs(t, "the CSI driver", which, report)
}
