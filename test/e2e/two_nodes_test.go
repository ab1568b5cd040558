package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/s3test"
	"github.com/datalayer/node-mounts/test/soak"
)

// twoNodes is a cluster with buckets, writable copies and the controllers. The first node also runs the
// control plane, so only the second one is drained, partitioned and lost.
type twoNodes struct {
	first, second *cowWorld
	s3            *s3test.Server
	// values are those of the chart that allow the Git server and the bucket mounts.
	values            []string
	lacksSharedVolume bool
}

// TestTwoNodes guards users' workspaces on every change. Its subtests run in order, and the last ones lose the second node.
// The store is in a bucket, and the shared volume holds only home folders.
//
//soak:also workspaces
func TestTwoNodes(t *testing.T) {
	c, bucket := newTwoNodesWithBucketAndVolume(t)
	bucket.front.SetLatency(soak.Size(time.Millisecond, bucketLatency)) // thousands of requests follow each other
	run := c.runner(t)
	run("the store proxy reaches no other process", proxyReachesNoOtherProcess)
	run("a Pod saves while an autoscaler evicts", autoscalerEvicts)
	run("a replaced Workspace keeps its files", replacedWorkspaceKeepsItsFiles)
	run("a workspace outlives its Git server", workspaceOutlivesItsGitServer)
	run("workspaces and their forks equal their shadows", bucket.familiesEqualTheirShadows)
	c.runHistory(t, 3)
	c.runFaults(t, bucket.commonFaults())
	bucket.wantNoCredential(t, c.first.world, c.second.world)
}

// TestRareCasesOfTwoNodes runs its subtests in order. The last ones lose the second node.
//
//soak:only workspaces
func TestRareCasesOfTwoNodes(t *testing.T) {
	c, _ := newTwoNodesWithBucketAndVolume(t)
	run := c.runner(t)
	run("a workspace follows claims to the other node", func(t *testing.T, c twoNodes) { workspaceFollowsClaims(t, c, "", gvisor) })
	run("a service and a user have the rights to their history", rolesAllowHistory)
	run("workspaces follow their image to another registry", imageMovesToAnotherRegistry)
	run("a Pod saves while all Pods of its node are evicted", everyPodIsEvicted)
	run("a Pod saves during a drain", nodeIsDrained)
	run("revocations outlast a partition of the leader's node", partitionDuringRevocation)

	lost := c.loseSecondNode(t)
	run("an upgrade passes a node that is down", upgradeWithANodeDown)
	run("a deleted Node leaves nothing", func(t *testing.T, c twoNodes) { nodeIsDeleted(t, c, lost) })
}

func newTwoNodesWithBucketAndVolume(t *testing.T) (twoNodes, *bucketStore) {
	c, bucket := startTwoNodes(t, nil), startBucketStore(t)
	c.values = append(c.values, "kinds.image.enabled=true", "holders.linger=1s")
	c.installWithBucket(t, bucket)
	return c, bucket
}

// runner returns a function that runs a subtest.
func (c twoNodes) runner(t *testing.T) func(name string, test func(*testing.T, twoNodes)) {
	return func(name string, test func(*testing.T, twoNodes)) {
		t.Run(name, func(t *testing.T) {
			defer c.logIfFailed(t)
			test(t, c)
		})
	}
}

// newTwoNodes gives both nodes these further node.Options.BindMounts.
func newTwoNodes(t *testing.T, bindMounts map[string]string) twoNodes {
	c := startTwoNodes(t, bindMounts)
	c.first.install(t, c.values...)
	return c
}

// newTwoNodesWithBucket starts two nodes, and installs the chart with its store in a bucket and no shared volume.
func newTwoNodesWithBucket(t *testing.T, bindMounts map[string]string) (twoNodes, *bucketStore) {
	c, bucket := startTwoNodes(t, bindMounts), startBucketStore(t)
	c.replaceVolume(t, bucket)
	c.installWithBucket(t, bucket)
	return c, bucket
}

func (c twoNodes) installWithBucket(t *testing.T, bucket *bucketStore) {
	c.first.store, c.second.store = bucket, bucket
	bucket.setSecret(t, c.first.world, bucket.server.Secret())
	c.first.install(t, slices.Concat(c.values, bucket.values())...)
}

// replaceVolume deletes the claim, and makes the helpers look for the store in a bucket.
func (c *twoNodes) replaceVolume(t *testing.T, bucket *bucketStore) {
	must(t, c.first.api.CoreV1().PersistentVolumeClaims(system).Delete(within(t, time.Minute), claimName, metav1.DeleteOptions{}))
	c.values = append(c.values, "sharedVolume.claimName=")
	c.lacksSharedVolume = true
	c.first.store, c.second.store = bucket, bucket
}

// startTwoNodes installs nothing.
func startTwoNodes(t *testing.T, bindMounts map[string]string) twoNodes {
	w := withGitServer(t, newWorld(t, setup{bare: true, workers: true, node: func(o *node.Options) {
		limitSystemPriorities(t)(o)
		maps.Copy(o.BindMounts, bindMounts)
	}}))
	c := twoNodes{first: w, second: &cowWorld{world: w.join(t)}}
	w.offerGVisor(t)
	port := ports.Reserve(t)
	c.s3 = s3test.Start(t, []string{"--listen", net.JoinHostPort(w.Address(), port)}, bucketName)
	c.values = append(w.gitValues(), "controller.enabled=true", "copyOnWrite.enabled=true", "kinds.git.enabled=true", "credentials=true", "kinds.bucket.enabled=true",
		"kinds.bucket.endpointURL="+c.s3.Endpoint, "kinds.bucket.region="+c.s3.Region, "kinds.bucket.ports={"+port+"}")
	return c
}

// limitSystemPriorities makes the API server admit the system priority classes only in namespaces whose
// ResourceQuota allows them, as GKE does.
func limitSystemPriorities(t *testing.T) func(*node.Options) {
	const config = `apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: ResourceQuota
  configuration:
    apiVersion: apiserver.config.k8s.io/v1
    kind: ResourceQuotaConfiguration
    limitedResources:
    - resource: pods
      matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
`
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "config.yaml"), []byte(config), 0o644))
	return func(o *node.Options) {
		o.BindMounts = map[string]string{"/srv/admission": dir}
		o.APIServerFlags = []string{"--admission-control-config-file=/srv/admission/config.yaml"}
	}
}

func (c twoNodes) logIfFailed(t *testing.T) {
	if !t.Failed() {
		return
	}
	objects, _ := c.first.kubectl(t, "", "get", "nodes,pods,mountbindings,mountsnapshots,workspaces,retaineddata", "-A", "-o", "wide")
	t.Log(objects)
	for _, w := range []*cowWorld{c.first, c.second} {
		for _, container := range []string{"driver", "supervisor", "controller", proxyContainer} {
			t.Logf("%s on %s:\n%s", container, w.Name(), lastLines(w.ContainerLogs(container)))
		}
	}
}

// pods lists the Pods of a namespace, "" for all, that match both selectors.
func (w *world) pods(t *testing.T, namespace, labels, fields string) []corev1.Pod {
	t.Helper()
	list, err := w.api.CoreV1().Pods(namespace).List(within(t, time.Minute), metav1.ListOptions{LabelSelector: labels, FieldSelector: fields})
	must(t, err)
	return list.Items
}

// awaitReplicas waits until a component has count Ready Pods on this node, and returns them.
func (w *world) awaitReplicas(t *testing.T, component string, count int) (ready []corev1.Pod) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), fmt.Sprintf("%d Pods of the %s on %s", count, component, w.Name()), func(context.Context) error {
		all := w.pods(t, system, "app.kubernetes.io/component="+component, "spec.nodeName="+w.Name())
		if ready = slices.DeleteFunc(all, func(p corev1.Pod) bool { return !isServing(&p) }); len(ready) != count {
			return fmt.Errorf("there are %d", len(ready))
		}
		return nil
	}))
	return ready
}

// awaitNotReady waits until the control plane has noticed that this node is unreachable, after about 50 seconds.
func (w *world) awaitNotReady(t *testing.T) {
	t.Helper()
	must(t, node.Until(within(t, 3*time.Minute), w.Name()+" to be NotReady", func(ctx context.Context) error {
		n, err := w.api.CoreV1().Nodes().Get(ctx, w.Name(), metav1.GetOptions{})
		if err == nil && !slices.ContainsFunc(n.Spec.Taints, func(taint corev1.Taint) bool { return taint.Key == corev1.TaintNodeUnreachable }) {
			err = errors.New("it has no taint " + corev1.TaintNodeUnreachable)
		}
		return err
	}))
}

func forkOnTheOtherNode(t *testing.T, c twoNodes) {
	from, to := c.second, c.first
	origin, fork := from.create(t, from.here(pooled(t, "origin", nil))), to.create(t, to.here(pooled(t, "fork", nil)))
	origin, fork = from.waitReady(t, origin), to.waitReady(t, fork)
	work := from.asWorkspace(t, scratch("work"))
	from.mustGrant(t, origin, work)
	from.in(t, origin, "sh", "-ec", "cd "+workDir+"; "+edits)
	forked := to.fork(t, from.save(t, work), "work")
	to.mustGrant(t, fork, forked)
	to.wantTree(t, fork, "work", from.in(t, origin, "tenant", "tree", workDir))
	to.wantOutput(t, fork, "cat "+workDir+"/soft", "key\n")
	to.discardAll(t, fork)
	from.discardAll(t, origin)
	for _, m := range []grant.Mount{forked, work} {
		to.ok(t, 0, "delete", "workspace", workspaceName(m), "-n", runtimes)
	}
}
