package e2e_test

import (
	"archive/tar"
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

const (
	rootPage = "docs/guides/root.md"
	// releasedRootImage is the name that the pages have for it.
	releasedRootImage = "ghcr.io/datalayer/node-mounts-root:0.1.0"

	// rootRegistry replaces docker.io/library, which test nodes cannot reach.
	rootRegistry = publicRegistryHost + "/library"
)

func rootRuntimes() []string { return []string{"runc", gvisor} }

// rootWorld is the cluster at the end of the coding agent's page, with a registry and the root image.
type rootWorld struct{ sdkWorld }

func newRootWorld(t *testing.T) rootWorld { return withRoots(t, newSDKWorld(t)) }

func withRoots(t *testing.T, cluster sdkWorld) rootWorld {
	w := rootWorld{cluster}
	startRegistries(t)
	importRootImage(t, w.Node)
	w.service.env = append(w.service.env, "REGISTRY="+rootRegistry)
	return w
}

func importRootImage(t *testing.T, n *node.Node) {
	t.Helper()
	must(t, n.Import(within(t, 2*time.Minute), rootArchive()))
	repository, version, _ := strings.Cut(agentImage, ":")
	tag(t, n, repository+"-root:"+version, releasedRootImage)
}

// addNode joins a second node, which has the same images and registry.
func (w rootWorld) addNode(t *testing.T) *world {
	t.Helper()
	second := w.join(t)
	importRootImage(t, second.Node)
	forwardRegistry(t, second.Node, publicRegistryHost)
	return second
}

// startRootPool starts a pool for roots on one node, until the end of the test. Test nodes have no cluster DNS, so
// the template names a host itself.
func (w rootWorld) startRootPool(t *testing.T, name, runtime string, on *node.Node) {
	t.Helper()
	const replicas = 2
	values := fmt.Sprintf("root: true, runtime: %s, replicas: %d, podTemplate: {spec: {%s, hostAliases: [{ip: 192.0.2.7, hostnames: [db.test]}]}}",
		runtime, replicas, selectNode(on))
	guideUser{w: w.world}.kubectl(t, renderPool(t, name, values), "apply", "-f", "-")
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.ContainerLogs("sandbox"), lastLines(w.ContainerLogs("driver")))
		}
	})
	w.warmUp(t, name, replicas)
}

// pushTinyImage pushes busybox, with what makes an image awkward as a root.
func pushTinyImage(t *testing.T) {
	t.Helper()
	program := filepath.Join(programsDir(), "busybox")
	busybox, err := os.ReadFile(program)
	must(t, err)
	applets, err := exec.CommandContext(t.Context(), program, "--list").Output()
	must(t, err)

	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	add := func(h tar.Header, content string) {
		h.Size = int64(len(content))
		h.Mode = cmp.Or(h.Mode, 0o755)
		must(t, archive.WriteHeader(&h))
		_, err := archive.Write([]byte(content))
		must(t, err)
	}
	for _, dir := range strings.Fields("bin etc mnt opt proc root run run/lock srv srv/app var") {
		add(tar.Header{Name: dir + "/"}, "")
	}
	add(tar.Header{Name: "run/db/", Mode: 0o2775, Uid: 70, Gid: 70}, "")
	add(tar.Header{Name: "tmp/", Mode: 0o1777}, "")
	add(tar.Header{Name: "bin/busybox"}, string(busybox))
	add(tar.Header{Name: "etc/passwd"}, "root::0:0::/root:/bin/sh\ndb:x:70:70::/var/db:/bin/sh\n")
	add(tar.Header{Name: "etc/group"}, "root:x:0:\ndb:x:70:\nstaff:x:50:db\n")
	add(tar.Header{Name: "etc/hosts"}, "the image's own\n")
	add(tar.Header{Name: "srv/app/VERSION"}, "1\n")
	links := map[string]string{"var/run": "../run", "var/lock": "../run/lock", "etc/mtab": "../proc/mounts", "etc/resolv.conf": "/run/missing"}
	for _, applet := range strings.Fields(string(applets)) {
		links["bin/"+applet] = "/bin/busybox"
	}
	delete(links, "bin/busybox")
	for name, target := range links {
		add(tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target}, "")
	}
	must(t, archive.Flush())
	// Like most images, it has several layers. The last one deletes the file that the second one adds.
	pushLayers(t, "library/tiny", "v1", `{"Env": ["PATH=/opt/bin:/bin", "FLAVOR=tiny"], "WorkingDir": "/srv/app"}`,
		layer.Bytes(), layerOf(t, "srv/app/deleted"), layerOf(t, "srv/app/.wh.deleted"))

	add(tar.Header{Name: "models/", Uid: 70, Gid: 70}, "")
	add(tar.Header{Name: "models/weights"}, "42\n")
	must(t, archive.Close())
	pushLayers(t, "library/models", "v1", `{"Env": ["PATH=/bin"], "User": "db"}`, layer.Bytes())
}

// pushAssets pushes the images of tools/root-assets.
func pushAssets(t *testing.T) {
	t.Helper()
	for _, name := range []string{"debian", "musl", "testbed", "packages"} {
		layer, err := os.ReadFile(assets.Path(t, "root-images", name+".tar"))
		must(t, err)
		config, err := os.ReadFile(assets.Path(t, "root-images", name+".json"))
		must(t, err)
		pushLayers(t, "library/"+name, "v1", string(config), layer)
	}
}

// testTinyRoots runs files of testdata/sdk in each of these pools, with an image of busybox.
func (w rootWorld) testTinyRoots(t *testing.T, pools []string, files string) {
	pushTinyImage(t)
	for _, runtime := range pools {
		t.Run(runtime, func(t *testing.T) {
			w.startRootPool(t, runtime, runtime, w.Node)
			defer w.unmake(t, "SandboxWarmPool", runtime)
			w.pytest(t, runtime, files)
		})
	}
}

// TestARootSurvivesFailures continues the tests of roots in TestEachMainFeatureWorks.
//
//soak:only sandboxes
func TestARootSurvivesFailures(t *testing.T) {
	newRootWorld(t).testTinyRoots(t, rootRuntimes(), "test_root.py test_root_failures.py test_processes.py")
}

// TestRootsKeepInstalledSoftware runs testdata/sdk/test_root_software.py on two nodes, with real distributions and
// package managers. These install from a mounted image, because test nodes reach no package index.
//
//soak:only sandboxes
func TestRootsKeepInstalledSoftware(t *testing.T) {
	w := newRootWorld(t)
	w.service.timeout = 45 * time.Minute // under gVisor on two busy cores, the installations alone take over 20
	second := w.addNode(t)
	pushAssets(t)
	for _, runtime := range rootRuntimes() {
		t.Run(runtime, func(t *testing.T) {
			for name, on := range map[string]*node.Node{runtime: w.Node, runtime + "-elsewhere": second.Node} {
				w.startRootPool(t, name, runtime, on)
				defer w.unmake(t, "SandboxWarmPool", name)
			}
			w.pytest(t, runtime, "test_root_software.py")
		})
	}
}
