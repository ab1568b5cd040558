package e2e_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/s3test"
)

// previousImage is built by tools/previous-version.
const previousImage = "ghcr.io/datalayer/node-mounts:previous"

// upgradeWorld has two nodes, and begins with the previous version.
type upgradeWorld struct {
	twoNodes
	// previous is the directory that tools/previous-version has built.
	previous string
	service  *upgradeService
	laptop   *laptop
	tools    pushedImage
	// user has the previous CLI throughout.
	user reader
}

// TestUpgradeUnderLoad checks the promises of docs/explanation/compatibility.md. It has every kind but nfs, for
// which the nodes' kernel may have no client. Set UPGRADE_FROM to start from another revision than the last release.
//
//soak:only versions
func TestUpgradeUnderLoad(t *testing.T) {
	c := newUpgradeWorld(t)
	defer c.logIfFailed(t)
	pods := []*busyPod{c.runBusyPod(t, c.first, "ada", "", "ada"), c.runBusyPod(t, c.second, "bob", gvisor, "bob")}
	c.storeWork(t, pods[0], "by-previous")
	c.service = c.startService(t)

	upgrade := append(upgradeArgs(), testNodeValues()...)
	c.changeVersion(t, pods, agentImage, upgrade...)
	c.wantWork(t, pods[1], "by-previous")
	c.storeWork(t, pods[1], "by-current")

	c.changeVersion(t, pods, previousImage, "rollback", helmRelease, "1")
	c.wantWork(t, pods[0], "by-current")

	c.changeVersion(t, pods, agentImage, upgrade...)
	c.service.finish(t)
	for _, p := range pods {
		c.finish(t, p)
	}

	// Each workspace continues on the other node. Only the first node still has the previous supervisor.
	supervisor := c.second.awaitReplicas(t, "supervisor", 1)[0]
	c.second.remove(t, &supervisor)
	c.second.awaitReplicas(t, "supervisor", 1)
	for i, w := range []*cowWorld{c.second, c.first} {
		before := pods[i]
		heir := c.runBusyPod(t, w, before.pod.Name+"-heir", "", before.pod.Name)
		before.wantWritten(t, "work", func(name string) string { return w.in(t, heir.pod, "cat", inPod+"/work/"+name) })
		must(t, client.WorkspaceProblem(w.awaitWorkspace(t, before.pod.Name, func(o *v1alpha1.Workspace) bool { return o.Status.PodName == heir.pod.Name })))
		c.finish(t, heir)
	}
	for _, p := range pods {
		p.on.noHolderLeft(t)
		p.on.noChildren(t)
	}
	c.first.verify(t, 0)
}

func newUpgradeWorld(t *testing.T) *upgradeWorld {
	previous := assets.Path(t, "previous-version")
	commands := previous + "/bin/linux-" + runtime.GOARCH
	w := withGitServer(t, newWorld(t, setup{bare: true, workers: true}))
	c := &upgradeWorld{previous: previous, twoNodes: twoNodes{first: w, second: &cowWorld{world: w.join(t)}}}
	c.user = reader{kubeconfig: w.Kubeconfig(), env: []string{"PATH=" + commands + ":" + os.Getenv("PATH")}}
	w.offerGVisor(t)
	c.second.configureGVisor(t, noDentryCache)
	for _, n := range []*node.Node{c.first.Node, c.second.Node} {
		importImage(t, n, previous+"/bin/image-"+runtime.GOARCH+".tar")
		importImage(t, n, previous+"/bin/root-image-"+runtime.GOARCH+".tar")
	}
	s3Port, relayPort := ports.Reserve(t), ports.Reserve(t)
	c.s3 = s3test.Start(t, []string{"--listen", net.JoinHostPort(w.Address(), s3Port)}, bucketName)
	c.laptop = &laptop{world: w.world, relay: net.JoinHostPort(w.Address(), relayPort), commands: commands}
	c.createSources(t)

	provision(t, w.Node) // for the relay's state
	host(t, w.Node, "mkdir", "-m", "777", "/srv/"+release+"-relay")
	w.agentSandbox(t)
	w.mustKubectl(t, "create", "namespace", "coding-agent")
	w.mustHelm(t, slices.Concat([]string{"install", helmRelease, previous + "/charts/node-mounts", "--wait"}, imageValues(previousImage), setFlags(w.gitValues()...), setFlags(
		"services.coding-agent.images={"+rootRegistry+"/*}", "services.coding-agent.repositories={"+w.app().Source+"}",
		"sharedVolume.claimName="+claimName, "holders.linger=1s",
		"kinds.bucket.enabled=true", "kinds.bucket.endpointURL="+c.s3.Endpoint, "kinds.bucket.region="+c.s3.Region, "kinds.bucket.ports={"+s3Port+"}",
		"kinds.bridge.enabled=true", "relay.deploy=true", `relay.nodeSelector.kubernetes\.io/hostname=`+w.Name(), "relay.extraArgs={--url=ws://"+c.laptop.relay+"}",
		"relay.host="+w.Address(), "relay.port="+relayPort, "relay.allowInsecure=true"))...)
	c.laptop.ingress(t)
	return c
}

// createSources creates what all Pods mount.
func (c *upgradeWorld) createSources(t *testing.T) {
	w := c.first
	c.s3.Put(bucketName, "data", []byte("object\n"))
	must(t, os.MkdirAll(w.claim("datasets/mnist"), 0o755))
	must(t, os.WriteFile(w.claim("datasets/mnist/data"), []byte("digits\n"), 0o644))
	startRegistries(t)
	forwardRegistry(t, c.second.Node, registryHost)
	c.tools = pushTools(t, "tools", "1.0")
	key := c.s3.Key()
	w.mustKubectl(t, "create", "secret", "docker-registry", pullSecret,
		"--docker-server="+registryHost, "--docker-username="+registryUser, "--docker-password="+registryPassword)
	w.mustKubectl(t, "create", "secret", "generic", "bucket", "--from-literal=access-key-id="+key.AccessKeyID, "--from-literal=secret-access-key="+key.SecretAccessKey)
	w.mustKubectl(t, "create", "secret", "generic", "keys", "--from-literal=key=secret\n")
	w.mustKubectl(t, "label", "secret", "bucket", "keys", v1alpha1.MountableLabel+"=true")
}

// cli runs the previous version's CLI.
func (c *upgradeWorld) cli(t *testing.T, format string, args ...any) {
	t.Helper()
	c.user.do(t, "node-mounts "+fmt.Sprintf(format, args...)+" -n "+runtimes)
}

// changeVersion runs Helm, and grants and revokes until all components have the image. No other mount may change.
// The service works meanwhile.
func (c *upgradeWorld) changeVersion(t *testing.T, pods []*busyPod, image string, args ...string) {
	t.Helper()
	c.service.call(t, "start")
	start, rounds := time.Now(), 0
	helm := helmCommand(t, append(args, "--kubeconfig", c.first.Kubeconfig())...)
	helm.Stderr = t.Output()
	must(t, helm.Start())
	must(t, node.Until(within(t, 10*time.Minute), "the rollout of "+image, func(context.Context) error {
		err := c.rolledOut(t, image) // first, so that the last round has only this version
		rounds++
		for _, p := range pods {
			c.cli(t, "grant %s --kind sharedFolder --source datasets/mnist --target probe --wait --timeout=3m", p.pod.Name)
			// Not by exec, which gVisor fails while a call on the bridge waits for the relay.
			probe := p.on.mountPath(p.pod, "probe") + "data"
			host(t, p.on.Node, "grep", "digits", probe)
			c.cli(t, "revoke %s probe --wait --timeout=3m", p.pod.Name)
			host(t, p.on.Node, "test", "!", "-e", probe)
		}
		return err
	}))
	must(t, helm.Wait())
	t.Logf("helm %s took %s, with %d grants and revocations on each node", args[0], time.Since(start).Round(time.Second), rounds)
	c.service.call(t, "stop")
	for _, p := range pods {
		p.awaitProgress(t, 10)
		p.on.awaitStatus(t, p.pod, isMounted)
		c.cli(t, "save %s", p.pod.Name) // each version adds to the saves of the other
		if now := p.mountsNow(t); !slices.Equal(now, p.mounts) {
			t.Errorf("the mounts of %s were\n%s\nand are\n%s", p.pod.Name, strings.Join(p.mounts, "\n"), strings.Join(now, "\n"))
		}
	}
}

// rolledOut returns an error until the release's Pods are Ready with the image. Helm leaves the supervisors running.
func (c *upgradeWorld) rolledOut(t *testing.T, image string) error {
	pods := c.first.pods(t, system, "app.kubernetes.io/component in (agent, controller, workspaces, relay)", "")
	for _, p := range pods {
		if slices.ContainsFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return s.RestartCount > 0 }) {
			t.Fatalf("%s has crashed: %+v", p.Name, p.Status.ContainerStatuses)
		}
		if got := p.Spec.Containers[0].Image; got != image || !isServing(&p) {
			return fmt.Errorf("%s has the image %s, and is ready: %t", p.Name, got, isServing(&p))
		}
	}
	if len(pods) != 7 {
		return fmt.Errorf("there are %d Pods, want one relay and two of each other component", len(pods))
	}
	return nil
}

// storeWork leaves a released workspace and a snapshot with this name on the shared volume.
func (c *upgradeWorld) storeWork(t *testing.T, p *busyPod, name string) {
	t.Helper()
	c.cli(t, "grant %s --workspace %s --kind git --source %s --revision %s --size 64Mi --target stored --wait", p.pod.Name, name, c.first.app().Source, c.first.commit)
	p.on.in(t, p.pod, "sh", "-ec", "cd "+inPod+"/stored; mv a moved; rm -r b; echo fixed >>README.md; "+edits)
	p.on.copyMount(t, p.pod, "stored", name)
	c.cli(t, "snapshot %s stored %s", p.pod.Name, name)
	c.cli(t, "revoke %s stored --wait", p.pod.Name)
}

// wantWork mounts what storeWork has left. The Pod must be on the other node, which has neither cached.
func (c *upgradeWorld) wantWork(t *testing.T, p *busyPod, name string) {
	t.Helper()
	// A snapshot has no setuid bits.
	for from, differences := range map[string]string{"workspace": "", "snapshot": ".f...p..... setuid\n"} {
		c.cli(t, "grant %s --%s %s --size 64Mi --target %[2]s --wait", p.pod.Name, from, name)
		p.on.wantCopy(t, p.pod, from, name, differences)
		c.cli(t, "revoke %s %s --wait", p.pod.Name, from)
	}
}

// finish stops a Pod's programs and deletes it. Its mounts before, and their storage after, must have every
// acknowledged record.
func (c *upgradeWorld) finish(t *testing.T, p *busyPod) {
	t.Helper()
	p.stopAll(t)
	for target := range p.handles {
		p.wantWritten(t, target, func(name string) string { return p.on.in(t, p.pod, "cat", filepath.Join(inPod, target, name)) })
	}
	p.on.removeAll(t, p.pod)
	for target, dir := range map[string]string{
		"home": c.first.claim("home/users", p.pod.Name), "bucket": filepath.Join(c.s3.Dir, bucketName), "volume": p.on.backing(p.pod.Name), "thesis": p.folder,
	} {
		p.wantWritten(t, target, func(name string) string {
			content, err := os.ReadFile(filepath.Join(dir, name))
			must(t, err)
			return string(content)
		})
	}
}
