package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

// releaseUser has a shell, a cluster and the files of a release.
type releaseUser struct {
	dir, version string
	env          []string
}

// The node never gets the image that the other tests import: it pulls the one that the chart names.
//
//soak:only operations
func TestReleaseInstallsFromItsFilesAlone(t *testing.T) {
	n := startNode(t, nil)
	w := &world{Node: n, api: n.Client(), operator: client.New(n.Client().CoreV1(), grant.NamesFor(""))}
	must(t, os.MkdirAll(w.claim(), 0o755))
	w.makeCluster(t, nil)
	startRegistries(t)
	mirrorGHCR(t, n)

	u := newReleaseUser(t, n.Kubeconfig())
	u.run(t, `cd "$DIST" && sha256sum --check --strict checksums.txt`)
	u.run(t, `tar -xzf "$DIST/node-mounts_${VERSION}_linux_`+runtime.GOARCH+`.tar.gz"`)
	u.run(t, `REGISTRY_USER=`+registryUser+` REGISTRY_PASSWORD=`+registryPassword+` "$TOOLS/publish" "$DIST" `+registryHost+`/datalayer`)

	t.Run("every file is there and has a checksum", u.hasEveryFile)
	t.Run("the CLI has the release's version", func(t *testing.T) { u.wantVersion(t, "./node-mounts --version") })
	t.Run("Helm installs the chart from the registry", func(t *testing.T) {
		u.run(t, "helm install "+helmRelease+" oci://"+publicRegistryHost+`/datalayer/charts/node-mounts --version "$VERSION" --plain-http -n `+system+
			" --set nodeMountGateway.enabled=true,nodeMountGateway.sharedFilesystemClaim="+claimName+",apiServer.port=443 --wait --timeout 3m")
		u.mountsAFolder(t, w, "grace")
	})
	for arch, machine := range map[string]string{"amd64": "x86_64", "arm64": "aarch64"} {
		t.Run("the programs of the "+arch+" image start", func(t *testing.T) { u.startsPrograms(t, arch, machine) })
		t.Run("the program of the "+arch+" root image starts", func(t *testing.T) { u.startsRootProgram(t, arch) })
	}
}

// mirrorGHCR makes containerd pull from the local registry instead of ghcr.io, so that no value overrides the image.
func mirrorGHCR(t *testing.T, n *node.Node) {
	t.Helper()
	const hosts = "/etc/containerd/certs.d"
	must(t, os.MkdirAll(n.Path(hosts, "ghcr.io"), 0o755))
	must(t, os.WriteFile(n.Path(hosts, "ghcr.io/hosts.toml"), fmt.Appendf(nil, "server = %q\n", "http://"+publicRegistryHost), 0o644))
	file := n.Path("/etc/containerd/config.toml")
	config, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, fmt.Appendf(config, "[plugins.'io.containerd.cri.v1.images'.registry]\nconfig_path = %q\n", hosts), 0o644))
	must(t, n.Restart(within(t, time.Minute), node.Containerd))
}

func newReleaseUser(t *testing.T, kubeconfig string) releaseUser {
	t.Helper()
	dist, err := filepath.Abs("../../dist")
	must(t, err)
	charts, err := filepath.Glob(filepath.Join(dist, "node-mounts-*.tgz"))
	if err != nil || len(charts) != 1 {
		t.Fatalf("no chart in %s: run `make release` first", dist)
	}
	tools, err := filepath.Abs("../../tools")
	must(t, err)
	u := releaseUser{dir: t.TempDir(), version: strings.TrimSuffix(strings.TrimPrefix(filepath.Base(charts[0]), "node-mounts-"), ".tgz")}
	u.env = append(os.Environ(), "HOME="+u.dir, "KUBECONFIG="+kubeconfig, "DIST="+dist, "TOOLS="+tools, "VERSION="+u.version)
	// With the new HOME, tools/emulate would not find its asset.
	assets.Path(t, "qemu-user")
	cache, err := os.UserCacheDir()
	must(t, err)
	u.env = append(u.env, "XDG_CACHE_HOME="+cache, "HELM_CACHE_HOME="+u.dir+"/.cache/helm",
		"PATH="+assets.Path(t, "release-tools", "bin")+":"+installed("helm", "bin")+":"+os.Getenv("PATH"))
	return u
}

// run runs a script that must succeed, and returns its standard output.
func (u releaseUser) run(t *testing.T, script string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(within(t, 10*time.Minute), "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env, cmd.Stderr = u.dir, u.env, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return string(out)
}

func (u releaseUser) wantVersion(t *testing.T, script string) {
	t.Helper()
	if out := u.run(t, script); !strings.Contains(out, "v"+u.version) {
		t.Errorf("%s printed %q, want the version %s", script, out, u.version)
	}
}

func (u releaseUser) hasEveryFile(t *testing.T) {
	// diff fails if a file has no checksum.
	u.run(t, `diff <(ls "$DIST" | grep -vx checksums.txt | sort) <(awk '{print $2}' "$DIST/checksums.txt" | sort)`)
	// An SBOM is useful only if the scanner found the dependencies.
	sbom := func(name, dependency string) {
		u.run(t, `jq -e 'any(.packages[]; .name == "`+dependency+`")' "`+name+`.spdx.json"`)
	}
	const prefix = "$DIST/node-mounts_${VERSION}_"
	u.run(t, `ls "`+prefix+`"{image,root-image}.tar`)
	for _, arch := range []string{"amd64", "arm64"} {
		sbom(prefix+"image_"+arch, "nfs-common")
		sbom(prefix+"image_"+arch, "k8s.io/client-go")
		sbom(prefix+"root-image_"+arch, "github.com/spf13/cobra")
		for goos, format := range map[string]string{"linux": "tar.gz", "darwin": "tar.gz", "windows": "zip"} {
			archive := prefix + goos + "_" + arch + "." + format
			sbom(archive, "github.com/spf13/cobra")
			module := map[string]string{"tar.gz": "tarfile", "zip": "zipfile"}[format]
			built := u.run(t, `mkdir unpacked; python3 -m `+module+` -e "`+archive+`" unpacked; cd unpacked
				ls LICENSE completions/node-mounts.{bash,zsh,fish,ps1}; chmod +x node-mounts*; go version -m node-mounts*; cd ..; rm -r unpacked`)
			for _, want := range []string{"GOOS=" + goos, "GOARCH=" + arch, "version=v" + u.version} {
				if !strings.Contains(built, want) {
					t.Errorf("%s was not built with %s", archive, want)
				}
			}
		}
	}
	python := strings.NewReplacer("-dev.", ".dev0+", "-alpha.", "a", "-beta.", "b", "-rc.", "rc").Replace(u.version)
	u.run(t, `ls "$DIST/node_mounts-`+python+`-py3-none-any.whl"`)
}

// mountsAFolder also runs the init container of the client's template from the released image.
func (u releaseUser) mountsAFolder(t *testing.T, w *world, name string) {
	t.Helper()
	image := "ghcr.io/datalayer/node-mounts:" + u.version
	agent := w.agentPod(within(t, time.Minute), t)
	if got := agent.Spec.Containers[0].Image; got != image {
		t.Errorf("the agent runs %s, want %s", got, image)
	}
	if got := agent.Labels["helm.sh/chart"]; got != "node-mounts-"+u.version {
		t.Errorf("the chart is %q, want the version %s", got, u.version)
	}
	p := w.run(t, pooled(t, name, func(r *client.Runtime) { r.SkipWait, r.NodeMountsImage = false, image }))
	must(t, os.MkdirAll(w.claim("datasets", name), 0o755))
	must(t, os.WriteFile(w.claim("datasets", name, "file"), []byte(name), 0o644))
	u.run(t, "./node-mounts grant "+name+" -n "+runtimes+" --kind sharedFolder --source datasets/"+name+" --target data --wait")
	if got := w.in(t, p, "cat", inPod+"/data/file"); got != name {
		t.Errorf("the Pod reads %q, want %q", got, name)
	}
	w.remove(t, p)
	w.leftNothing(t, p)
}

// pull unpacks one architecture of a published image, which it finds through the index. It returns the directory, and the
// prefix of a command that runs in it, emulated if the architecture is not this machine's.
func (u releaseUser) pull(t *testing.T, repository, arch string) (dir, inImage string) {
	t.Helper()
	dir = repository + "-" + arch
	image := publicRegistryHost + "/datalayer/" + repository + `:"$VERSION"`
	u.run(t, "mkdir "+dir+"; crane export --platform linux/"+arch+" "+image+" - | tar -xC "+dir)
	return dir, `"$TOOLS/emulate" ` + arch + " chroot " + dir + " "
}

func (u releaseUser) startsPrograms(t *testing.T, arch, machine string) {
	dir, inImage := u.pull(t, "node-mounts", arch)
	// git needs /dev/null.
	u.run(t, "mkdir -p "+dir+"/dev; touch "+dir+"/dev/null")
	if got := u.run(t, inImage+"/bin/uname -m"); got != machine+"\n" {
		t.Errorf("the image is for %q, want %s", got, machine)
	}
	commands, err := os.ReadDir("../../cmd")
	must(t, err)
	for _, command := range commands {
		u.wantVersion(t, inImage+"/usr/local/bin/"+command.Name()+" --version")
	}
	u.run(t, inImage+`/bin/sh -ec 'PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
		node-mounts-s3 --help 2>&1 | grep -e -bucket
		git --version; ssh -V; curl --version; mkfs.ext4 -V; mount.nfs -V; fusermount3 -V'`)
}

// startsRootProgram also shows that the program is static, because the root image has no libraries.
func (u releaseUser) startsRootProgram(t *testing.T, arch string) {
	const program = "/.node-mounts/bin/node-mounts-sandbox"
	dir, inImage := u.pull(t, "node-mounts-root", arch)
	if built := u.run(t, "go version -m "+dir+program); !strings.Contains(built, "GOARCH="+arch) {
		t.Errorf("%s was not built for %s:\n%s", program, arch, built)
	}
	u.wantVersion(t, inImage+program+" --version")
	u.run(t, "test -d "+dir+grant.DefaultMountPath)
}
