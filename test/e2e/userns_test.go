package e2e_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/s3test"
)

// toolsLayers is the number of layers that each add a file to the directory layers of a usernsWorld's image.
const toolsLayers = 50

// usernsWorld is a world that serves every kind but nfs, which test/nfs covers.
type usernsWorld struct {
	*holderWorld
	laptop *laptop
	s3     *s3test.Server
	// user and root have user namespaces, and plain has none.
	user, root, plain *corev1.Pod
}

// podsHaveUserNamespaces runs its subtests in order, in the same three Pods. The mode cow must be enabled.
func podsHaveUserNamespaces(t *testing.T, w *usernsWorld) {
	w.runPods(t)
	run := func(name string, test func(*testing.T, *usernsWorld)) {
		t.Run(name, func(t *testing.T) {
			defer w.logIfFailed(t)
			test(t, w)
		})
	}
	run("a shared folder is mounted, also as an inline volume", bridgeInUserNamespaces)
	run("the other kinds have the same owners in each range", kindsInUserNamespaces)
	run("forks and snapshots pass between the ranges", forksAcrossUserNamespaces)
	run("a restarted container has its mounts until they are revoked", revocationInAUserNamespace)
	w.removeAll(t, w.user, w.root, w.plain)
}

func userNamespacesSurviveAReboot(t *testing.T, w *usernsWorld) {
	defer w.logIfFailed(t)
	w.runPods(t)
	kindsInUserNamespaces(t, w)
	w.replaceAgent(t)
	w.reboot(t, tenants{w.user, w.root})
	w.awaitStatus(t, w.user, isMounted)
	w.awaitStatus(t, w.root, isMounted)
	w.wantOutput(t, w.user, "cd "+inPod+"; touch app/user ada/user; stat -c %u:%g app/user ada/root", "1000:100\n0:0\n")
	revocationInAUserNamespace(t, w)
	w.removeAll(t, w.user, w.root, w.plain)
}

// newUsernsWorld installs the release with the controller and the relay.
func newUsernsWorld(t *testing.T) *usernsWorld {
	cluster := newBareCowWorld(t, nil)
	startRegistries(t)
	return newUsernsWorldIn(t, cluster, func(t *testing.T, values ...string) { cluster.install(t, append(values, "profile=")...) })
}

// newUsernsWorldIn needs running registries. It gives the chart's values to install.
func newUsernsWorldIn(t *testing.T, cluster *cowWorld, install func(*testing.T, ...string)) *usernsWorld {
	w := &usernsWorld{holderWorld: &holderWorld{cowWorld: cluster}}
	s3Port, relayPort := ports.Reserve(t), ports.Reserve(t)
	w.s3 = s3test.Start(t, []string{"--listen", net.JoinHostPort(w.Address(), s3Port)}, bucketName)
	w.laptop = &laptop{world: w.world, dir: filepath.Join(t.TempDir(), "thesis"), relay: net.JoinHostPort(w.Address(), relayPort)}
	must(t, os.Mkdir(w.laptop.dir, 0o755))
	must(t, os.WriteFile(filepath.Join(w.laptop.dir, "chapter"), []byte("one\n"), 0o644))
	// containerd names the layers of so deep an image by relative paths.
	var layers [][]byte
	for i := range toolsLayers {
		layers = append(layers, layerOf(t, fmt.Sprint("layers/", i)))
	}
	w.tools = pushTools(t, "tools", "1.0", layers...)
	w.mustKubectl(t, "create", "secret", "docker-registry", pullSecret,
		"--docker-server="+registryHost, "--docker-username="+registryUser, "--docker-password="+registryPassword)
	install(t, append(w.gitValues(), "controller.replicas=1", "credentials=true", "driver.gatewayOnly=false",
		"kinds.git.enabled=true", "kinds.persistentVolumeClaim.enabled=true", "kinds.image.enabled=true", "kinds.secret.enabled=true",
		"kinds.bucket.enabled=true", "kinds.bucket.endpointURL="+w.s3.Endpoint, "kinds.bucket.region="+w.s3.Region, "kinds.bucket.ports={"+s3Port+"}",
		"supervisor.shutdownDelaySeconds=1", // TestTwoNodes has the default
		"kinds.bridge.enabled=true", "relay.deploy=true", "relay.stateSize=", "relay.extraArgs={--url=ws://"+w.laptop.relay+"}",
		"relay.host="+w.Address(), "relay.port="+relayPort, "relay.allowInsecure=true")...)
	w.supervisorPod(within(t, 2*time.Minute), t)
	w.laptop.ingress(t)
	return w
}

func (w *usernsWorld) runPods(t *testing.T) {
	// The user's Pod has the template's init containers, so its tree is published before its container starts.
	w.user = w.create(t, pooled(t, "user", func(r *client.Runtime) {
		withPullSecret(r)
		r.UserNamespace, r.SkipWait, r.NodeMountsImage, r.Links = true, false, agentImage, true
		r.AllowMetadataAccess, r.BlockerImage = false, sandboxImage
	}))
	root := pooled(t, "root", func(r *client.Runtime) { withPullSecret(r); r.UserNamespace = true })
	root.Spec.Containers[0].SecurityContext = &corev1.SecurityContext{RunAsUser: ptr.To[int64](0), RunAsGroup: ptr.To[int64](0)}
	w.root, w.plain = w.create(t, root), w.create(t, pooled(t, "plain", nil))
	w.createClaims(t, testClaim{name: "disk"})
	ranges := map[string]bool{}
	w.user, w.root, w.plain = w.waitReady(t, w.user), w.waitReady(t, w.root), w.waitReady(t, w.plain)
	for _, p := range []*corev1.Pod{w.user, w.root, w.plain} {
		ranges[w.in(t, p, "cat", "/proc/self/uid_map")] = true
	}
	if len(ranges) != 3 {
		t.Fatalf("the Pods have the ranges %v", ranges)
	}
}

func bridgeInUserNamespaces(t *testing.T, w *usernsWorld) {
	const script = "cd %s/thesis; mkdir -p node_modules; cat chapter >%[2]s; cat chapter >node_modules/f; stat -c %%u:%%g %[2]s node_modules/f"
	printed, endSharing := w.laptop.startsSharing(t)
	inline := w.laptop.withVolume(t, "inline", printed, grant.ReadWrite)
	inline.Spec.HostUsers, inline.Spec.Containers[0].VolumeMounts[0].ReadOnly = ptr.To(false), true
	inline = w.create(t, inline)
	for p, owner := range map[*corev1.Pod]string{w.user: "1000:100\n", w.root: "0:0\n"} {
		cmd := w.laptop.share(t, p, "--writable", "--sandbox-only=node_modules")
		w.wantOutput(t, p, fmt.Sprintf(script, inPod, p.Name), owner+owner)
		must(t, cmd.Process.Signal(os.Interrupt))
		must(t, cmd.Wait())
	}
	if _, err := os.Stat(filepath.Join(w.laptop.dir, "node_modules/f")); err == nil {
		t.Error("the laptop has a sandbox-only file")
	}
	w.wantOutput(t, w.waitReady(t, inline), fmt.Sprintf(script, "/mnt", "inline"), "1000:100\n1000:100\n")
	w.remove(t, inline)
	endSharing()
	for _, name := range []string{"user", "root", "inline"} {
		if got, err := os.ReadFile(filepath.Join(w.laptop.dir, name)); string(got) != "one\n" {
			t.Errorf("the laptop's file %s has %q, %v", name, got, err)
		}
	}
}

// everyKind returns a mount of each kind but the bridge. Its files belong to the user 1000, unless they are an image's.
func (w *usernsWorld) everyKind(p *corev1.Pod) []grant.Mount {
	code, data := w.app(), dataset("mnist")
	code.Target, code.Mode, code.Size = "code", grant.ReadOnly, 0
	data.Target, data.Mode, data.Size = "data", grant.CopyOnWrite, grant.MinSize
	mounts := []grant.Mount{
		home("ada"), claimMount("disk"), bucketOf(p, "bucket", grant.ReadWrite), w.app(), data, scratch("scratch"), imageMount(w.tools.reference, "cow", grant.CopyOnWrite),
		code, dataset("mnist"), imageMount(w.tools.reference, "tools", grant.ReadOnly),
		{Kind: grant.KindSecret, Source: p.Name, Target: "keys"},
	}
	for i := range mounts {
		if mounts[i].Mode != grant.ReadOnly {
			mounts[i].Owner = "1000:100"
		}
	}
	return mounts
}

func kindsInUserNamespaces(t *testing.T, w *usernsWorld) {
	must(t, os.MkdirAll(w.claim("datasets/mnist"), 0o755))
	must(t, os.WriteFile(w.claim("datasets/mnist/train"), []byte("train\n"), 0o600))
	must(t, os.Chown(w.claim("datasets/mnist/train"), 1000, 100))
	for _, p := range []*corev1.Pod{w.user, w.root} {
		w.session(t, p, w.s3.Session(time.Hour))
		w.request(t, p, w.everyKind(p)...)
	}
	for _, p := range []*corev1.Pod{w.user, w.root} {
		w.awaitMounted(t, p)
		owner := map[string]string{"user": "1000:100\n", "root": "0:0\n"}[p.Name]
		w.wantOutput(t, p, "cd "+inPod+"; for dir in ada disk app data scratch cow; do echo new >$dir/"+p.Name+"; stat -c %u:%g $dir/"+p.Name+"; done", strings.Repeat(owner, 6))
		w.wantOutput(t, p, "cd "+inPod+"; echo new >bucket/"+p.Name+"; echo more | tee -a app/README.md >>data/train; rm app/run.sh; mv app/a app/moved; cat keys/* >/dev/null; "+
			"for i in $(seq 100); do [ -e bucket/user ] && break; sleep 0.1; done; "+ // a name from another Pod can lag by a second
			"cat bucket/user code/README.md mnist/train tools/VERSION data/train", "new\nread me\ntrain\n1.0\ntrain\nmore\n")
		w.wantOutput(t, p, "cd "+inPod+"; stat -L -c %u:%g ada ada/user disk disk/user bucket/user app/README.md code/README.md mnist/train keys/* | uniq; stat -c %u tools/work cow/work",
			fmt.Sprintf("1000:100\n%d\n%[1]d\n", tenantUID))
		w.wantOutput(t, p, "cd "+inPod+"; ls tools/layers | wc -l; ls cow/layers | wc -l", fmt.Sprintf("%d\n%[1]d\n", toolsLayers))
		w.wantOutput(t, p, "cd "+inPod+"; for dir in . code mnist tools keys; do touch $dir/new 2>&1 | grep -c Read-only; done | uniq", "1\n")
	}
	w.wantOutput(t, w.user, "cd "+inPod+"; stat -c %u:%g ada/root disk/root ~/ada/root", "0:0\n0:0\n0:0\n")
	for path, want := range map[string]uint32{w.claim("home/users/ada/user"): 1000, w.claim("home/users/ada/root"): 0, w.backing("disk/user"): 1000} {
		info, err := os.Stat(path)
		must(t, err)
		if got := info.Sys().(*syscall.Stat_t).Uid; got != want {
			t.Errorf("%s is stored with the user %d", path, got)
		}
	}
}

func forksAcrossUserNamespaces(t *testing.T, w *usernsWorld) {
	work := w.asWorkspace(t, w.app())
	work.Target, work.Owner = "work", "1000:100"
	w.mustGrant(t, w.root, append(w.everyKind(w.root), work)...)
	w.in(t, w.root, "sh", "-ec", "cd "+workDir+"; echo new >root; echo more >>README.md; mv a moved")
	fork := w.fork(t, w.save(t, work), "fork")
	w.mustGrant(t, w.root, w.everyKind(w.root)...)

	w.mustGrant(t, w.plain, fork)
	w.wantOutput(t, w.plain, "cd "+inPod+"/fork; echo plain | tee plain >>README.md; stat -c %u:%g README.md moved root", "1000:100\n1000:100\n0:0\n")
	saved := w.save(t, fork)
	w.mustGrant(t, w.user, append(w.everyKind(w.user), w.fork(t, saved, "fork"), w.snapshotCopy(t, saved, "copy"))...)
	for _, target := range []string{"fork", "copy"} {
		w.wantOutput(t, w.user, "cd "+inPod+"/"+target+"; echo user >>plain; cat plain; stat -c %u:%g plain root", "plain\nuser\n1000:100\n0:0\n")
	}
}

func revocationInAUserNamespace(t *testing.T, w *usernsWorld) {
	before, err := w.api.CoreV1().Pods(runtimes).Get(within(t, time.Minute), w.root.Name, metav1.GetOptions{})
	must(t, err)
	_, _, _, _ = w.Exec(within(t, time.Minute), runtimes, w.root.Name, w.root.Spec.Containers[0].Name, []string{"kill", "1"}, nil) // it may end with the container
	_, err = w.WaitPod(within(t, 2*time.Minute), runtimes, w.root.Name, func(p *corev1.Pod) error {
		if s := p.Status.ContainerStatuses[0]; s.State.Running == nil || s.ContainerID == before.Status.ContainerStatuses[0].ContainerID {
			return fmt.Errorf("its container is %+v", s)
		}
		return nil
	})
	must(t, err)
	w.wantOutput(t, w.root, "cd "+inPod+"; touch ada/root app/root; stat -c %u:%g ada/user app/root", "1000:100\n0:0\n")
	holder := w.begin(t, w.root, "hold-open", inPod+"/app/root")
	if status := w.grant(t, w.root); len(status.Failed) != 1 || status.Failed["app"] != grant.CodeHeld {
		t.Errorf("the status is %+v", status)
	}
	w.insideOnce(t, w.root)
	holder.end(t)
	w.awaitStatus(t, w.root, isMounted)
}
