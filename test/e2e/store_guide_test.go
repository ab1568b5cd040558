package e2e_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storeurl"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/storetest"
)

const storePage = "docs/operations/store-in-a-bucket.md"

// TestAnAdministratorSetsUpABucket runs its subtests in order, on two nodes that have no store at first. The kind git is
// off, which gives the agent its lowest default memory limit.
//
//soak:only workspaces
func TestAnAdministratorSetsUpABucket(t *testing.T) {
	c, bucket := startTwoNodes(t, nil), startBucketStore(t)
	c.replaceVolume(t, bucket)
	c.first.install(t, append(c.values, "profile=", "kinds.git.enabled=false")...)
	run := c.runner(t)
	run("without a store, a call names the value to set", withoutAStore)
	for _, step := range []struct {
		name string
		run  func(*testing.T, twoNodes)
	}{
		{"the guide", bucket.followGuide},
		{"a missing or wrong Secret is reported", bucket.badSecretIsReported},
		{"the Secret is rotated", bucket.secretIsRotated},
		{"no grant mounts the store", storeCannotBeMounted},
		{"a workspace is forked on the other node", forkOnTheOtherNode},
		{"a deleted workspace is adopted and purged", deletedWorkspaceIsAdopted},
		{"a node with many workspaces is drained", bucket.manyWorkspacesAreDrained},
	} {
		run(step.name, step.run)
		bucket.wantNoCredential(t, c.first.world, c.second.world)
	}
}

func withoutAStore(t *testing.T, c twoNodes) {
	p := c.first.run(t, pooled(t, "storeless", nil))
	wantMatch(t, c.first.ok(t, 1, "grant", p.Name, "-n", runtimes, "--workspace=early", "--size=64Mi", "--target=work", "--wait"), `store\.url`)
}

func (s *bucketStore) followGuide(t *testing.T, c twoNodes) {
	admin := c.admin(t)
	admin.env = []string{"STORE_URL=" + s.location()}
	s.wantNoCredentialIn(t, "the output of the guide", admin.follow(t, storePage, "Set it up"))
	c.first.wantStoreVerified(t, c.first.Name(), c.second.Name(), "workspaces:")
	wantMatch(t, fmt.Sprint(c.first.verify(t, 0, "--probe")), "hard links node-1 ok", "hard links node-2 ok")
}

// refreshSecret annotates the release's Pods, so that kubelet updates their volumes at once instead of within minutes.
func (c twoNodes) refreshSecret(t *testing.T) {
	t.Helper()
	c.admin(t).do(t, "kubectl annotate pods --all --overwrite -n "+system+" example.org/refresh="+rand.Text())
}

// badSecretIsReported starts all Pods without the Secret, and corrects it in two steps while a workspace waits.
func (s *bucketStore) badSecretIsReported(t *testing.T, c twoNodes) {
	admin := c.admin(t)
	admin.do(t, `kubectl config set-context --current --namespace=`+system+`
kubectl delete secret `+storeSecret+`
kubectl delete pods -l 'app.kubernetes.io/component in (agent, workspaces)'
kubectl rollout status daemonset/`+agentSet+` --timeout=3m
kubectl wait --for=condition=Ready --timeout=3m pods --all
kubectl config set-context --current --namespace=`+runtimes)
	agent := c.second.agentPod(within(t, time.Minute), t)
	p, other := c.second.create(t, c.second.here(pooled(t, "waiting", nil))), c.second.run(t, c.second.here(pooled(t, "other", nil)))
	c.first.apply(t, workspaceManifest("waiting", "ada", "")+workspaceBinding(p, "waiting", "ada"))
	wantReported := func(text string) {
		t.Helper()
		for _, object := range []string{"workspace/waiting", "mountbinding/waiting"} {
			admin.until(t, "kubectl get "+object+` -o jsonpath='{.status.conditions[?(@.type=="Ready")].message}'`, text)
			if message := admin.do(t, "cat out"); strings.Contains(message, "probe-") {
				t.Errorf("the status of %s has a random name, so it changes with each attempt: %s", object, message)
			}
		}
		c.first.awaitDiagnosis(t, text)
		s.wantNoCredentialIn(t, "the output of verify", c.first.ok(t, 3, "verify", "--agent-only"))
		s.wantNoCredential(t, c.first.world, c.second.world)
	}
	wantReported("the Secret of store.secretName is missing")
	c.second.mustGrant(t, other, scratch("scratch"))
	c.second.discardAll(t, other)
	c.second.insideOnce(t, other)

	wrong := s.server.Secret()
	wrong["AWS_SECRET_ACCESS_KEY"] = "a-secret-key-with-a-typo"
	s.setSecret(t, c.first.world, wrong)
	c.refreshSecret(t)
	wantReported("check that the credentials of store.secretName")

	admin.follow(t, storePage, "Rotate the credentials")
	c.refreshSecret(t)
	c.first.mustKubectl(t, "wait", "--for=condition=Ready", "--timeout=4m", "mountbinding/waiting")
	c.second.wantSameContainers(t, agent, "driver", proxyContainer)
	admin.do(t, "kubectl delete mountbinding waiting; node-mounts delete workspace waiting")
}

// secretIsRotated changes to credentials with the rights that the guide lists, and keeps them for the later subtests.
func (s *bucketStore) secretIsRotated(t *testing.T, c twoNodes) {
	p := c.second.run(t, c.second.here(pooled(t, "rotated", nil)))
	agent := c.second.agentPod(within(t, time.Minute), t)
	c.first.ok(t, 0, "grant", p.Name, "-n", runtimes, "--workspace=rotated", "--size=64Mi", "--target=work", "--wait")

	oldKey := s.server.Secret()["AWS_ACCESS_KEY_ID"]
	var wasUsed atomic.Bool
	s.addRule(t, func(r storetest.Request) storetest.Fault {
		if strings.Contains(r.Header.Get("Authorization"), oldKey) {
			wasUsed.Store(true)
		}
		return storetest.None
	})
	s.setSecret(t, c.first.world, s.server.Session(t, leastRights(t)))
	c.refreshSecret(t)
	// verify makes every store proxy send requests.
	must(t, node.Until(within(t, 3*time.Minute), "all store proxies to use the new key", func(ctx context.Context) error {
		wasUsed.Store(false)
		if out, err := c.first.command(ctx, "verify", "--agent-only"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if wasUsed.Load() {
			return errors.New("a request had the old key")
		}
		return nil
	}))

	c.second.in(t, p, "sh", "-ec", "echo rotated >"+workDir+"/notes")
	c.first.ok(t, 0, "snapshot", "--workspace=rotated", "rotated", "-n", runtimes)
	wantMatch(t, c.first.ok(t, 0, "diff", "--snapshot=rotated", "-n", runtimes), "^A\tnotes$")
	wantMatch(t, c.admin(t).do(t, "node-mounts export --snapshot rotated | tar -xO notes"), "^rotated$")
	if wasUsed.Load() {
		t.Error("a later request had the old key")
	}
	c.second.wantSameContainers(t, agent, "driver", proxyContainer)
	s.wantCredentialOnlyInProxy(t, c.second.world, agent, p)
	c.second.wantNoTokenInProxy(t, agent)
	c.admin(t).do(t, "node-mounts revoke rotated work --wait; node-mounts delete workspace rotated; node-mounts delete snapshot rotated")
}

// leastRights returns the guide's IAM policy, for the test's bucket and prefix.
func leastRights(t *testing.T) string {
	t.Helper()
	policies := codeBlocks(t, storePage, "json")
	policy := policies[slices.IndexFunc(policies, func(block string) bool { return strings.Contains(block, "s3:PutObject") })]
	return strings.NewReplacer("acme-workspaces/store", storetest.Bucket+"/"+storePrefix, "acme-workspaces", storetest.Bucket).Replace(policy)
}

// wantCredentialOnlyInProxy searches the environment and the configuration of each container, and a tenant's mounts.
func (s *bucketStore) wantCredentialOnlyInProxy(t *testing.T, w *world, agent, tenant *corev1.Pod) {
	t.Helper()
	read := func(container string) string {
		process := "/proc/" + w.processOf(t, agent, container)
		text, err := w.Run(within(t, time.Minute), "sh", "-ec", `cd "$1"; cat environ cmdline; find root/etc/ -type f -path '*node-mounts*' -exec cat {} +`, "-", process)
		must(t, err)
		return string(text)
	}
	if !strings.Contains(read(proxyContainer), s.credentials[len(s.credentials)-1]) {
		t.Error("the search does not even find the credential in the store proxy")
	}
	s.wantNoCredentialIn(t, "the agent's container", read("driver"))
	s.wantNoCredentialIn(t, "a tenant's Pod", w.in(t, tenant, "sh", "-ec", "env; cat /proc/self/mountinfo; find "+inPod+" -type f -exec cat {} +"))
}

// wantNoTokenInProxy checks that the API server has given only the agent the token of their service account.
func (w *world) wantNoTokenInProxy(t *testing.T, agent *corev1.Pod) {
	t.Helper()
	for container, want := range map[string]string{"driver": "token\n", proxyContainer: ""} {
		out, err := w.kubectl(t, "", "exec", "-n", system, agent.Name, "-c", container, "--", "find", "/run/", "-name", "token", "-type", "l", "-printf", `%f\n`)
		if err != nil || out != want {
			t.Errorf("the tokens in %s: %q, %v; want %q", container, out, err, want)
		}
	}
}

// storeCannotBeMounted grants the store's bucket, a directory above the store, and one in it.
func storeCannotBeMounted(t *testing.T, c twoNodes) {
	p := c.second.run(t, c.second.here(pooled(t, "curious", nil)))
	c.second.session(t, p, c.s3.Key())
	for _, prefix := range []string{"", "/cluster", "/" + storePrefix + "/" + runtimes} {
		mount := bucketOf(p, "store", grant.ReadOnly)
		mount.Source = storetest.Bucket + prefix
		status := c.second.grant(t, p, mount)
		if status.Failed["store"] != grant.CodeInvalidSource || !strings.Contains(status.Messages["store"], storeurl.OverlapMessage) {
			t.Errorf("%s: the status is %+v", mount.Source, status)
		}
		c.second.insideOnce(t, p)
	}
	c.second.mustGrant(t, p, bucketOf(p, "another", grant.ReadOnly))
}

func deletedWorkspaceIsAdopted(t *testing.T, c twoNodes) {
	c.first.purgeAll(t)
	restoring{c, c.admin(t)}.followGuide(t)
}
