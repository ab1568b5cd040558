package e2e_test

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/test/node"
)

const pullSecret = "pull"

// holderWorld is a world with a CSI driver and a registry, for the kinds volume and image.
type holderWorld struct {
	*cowWorld
	tools pushedImage
}

// TestVolumesAndImages runs its subtests in order on one node. Each leaves no holder.
//
//soak:only mounts
func TestVolumesAndImages(t *testing.T) {
	w := newHolderWorld(t)
	run := func(name string, test func(*testing.T, *holderWorld)) {
		t.Run(name, func(t *testing.T) {
			defer w.logIfFailed(t)
			test(t, w)
		})
	}
	run("the guides work", func(t *testing.T, w *holderWorld) { followHolderGuides(t, w, firstMountManifest(t)) })
	// The other subtests use this profile. The guides' Pod does not pass the Pod Security level.
	w.upgrade(t, "profile=sandboxes")
	w.mustKubectl(t, "label", "namespace", runtimes, "pod-security.kubernetes.io/enforce=restricted")

	run("the next sandbox finds the files of a claim", claimsOutliveSandboxes)
	run("an image is run, changed and forked", imagesAreMounted)
	run("a loaded image needs allowCached", loadedImageIsMounted)
	run("refusals have a code and a reason", refusalsAreExplained)
	run("a full, tainted and cordoned node gets a holder", closedNodeGetsAHolder)
	// This runs before the first reboot, which ends provision.
	run("the guides work under gVisor", func(t *testing.T, w *holderWorld) { followHolderGuides(t, w, gVisorManifest(t)) })
	run("faults lose nothing", faultsLoseNothing)
	run("a copy of an image survives a moved tag", movedTagKeepsTheChanges)
	run("so does a workspace, also in the next Pod", workspaceKeepsItsImage)
	run("an allowed driver may attach", allowedDriverAttaches)
	run("only an eviction ends a holder that is in use", gracePeriodIsBounded)

	w.upgrade(t, "holders.linger=1h")
	run("a ReadWriteOncePod claim is handed over", exclusiveClaimIsHandedOver)
	run("claims move between nodes, also from a dead one", claimsMoveBetweenNodes)
	run("lingering holders block nothing", lingeringHoldersBlockNothing)
}

func newHolderWorld(t *testing.T) *holderWorld {
	w := &holderWorld{cowWorld: &cowWorld{world: newWorld(t, setup{bare: true, workers: true, node: func(o *node.Options) {
		o.BindMounts = map[string]string{programsInNode: programsDir(), volumesDir: t.TempDir()} // a second node shares the volumes
	}})}}
	w.offerGVisor(t)
	w.configureGVisor(t, noDentryCache)
	w.deployDriver(t, fuseDriver, false)
	startRegistries(t)
	w.tools = pushTools(t, "tools", "1.0")
	provision(t, w.Node)
	w.mustKubectl(t, "create", "secret", "docker-registry", pullSecret,
		"--docker-server="+registryHost, "--docker-username="+registryUser, "--docker-password="+registryPassword)
	// With a standby, killing the controller would often kill the wrong replica. TestTwoNodes has one.
	w.install(t, "profile=", "controller.replicas=1", "holders.linger=1s", "holders.allowAttach={"+allowedDriver+"}")
	w.awaitDriver(t, fuseDriver)
	return w
}

func (w *holderWorld) logIfFailed(t *testing.T) {
	if t.Failed() {
		pods, _ := w.kubectl(t, "", "get", "pods,pvc", "-A")
		t.Logf("%s\nthe agent:\n%s\nthe controller:\n%s", pods, lastLines(w.ContainerLogs("driver")), lastLines(w.ContainerLogs("controller")))
	}
}

func lastLines(text string) string {
	lines := strings.SplitAfter(text, "\n")
	return strings.Join(lines[max(0, len(lines)-40):], "")
}

func withPullSecret(r *client.Runtime) {
	r.ImagePullSecrets = []corev1.LocalObjectReference{{Name: pullSecret}}
}

func volumeMount(source, target string, mode grant.Mode) grant.Mount {
	return grant.Mount{Kind: grant.KindVolume, Source: source, Target: target, Mode: mode}
}

// claimMount mounts a whole claim under its own name.
func claimMount(name string) grant.Mount { return volumeMount(name, name, grant.ReadWrite) }

func imageMount(reference, target string, mode grant.Mode) grant.Mount {
	m := grant.Mount{Kind: grant.KindImage, Source: reference, Target: target, Mode: mode, AllowExec: true}
	if mode == grant.CopyOnWrite {
		m.Size = copySize
	}
	return m
}

// request writes a grant and does not wait for the status.
func (w *holderWorld) request(t *testing.T, p *corev1.Pod, mounts ...grant.Mount) {
	t.Helper()
	_, err := w.operator.Grant(within(t, time.Minute), client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID}, mounts...)
	must(t, err)
}

// awaitStatus waits until the status of the Pod's current grant passes check. Unlike client.Wait, it outlasts failures.
func (w *holderWorld) awaitStatus(t *testing.T, p *corev1.Pod, check func(grant.Status) bool) (status grant.Status) {
	t.Helper()
	ctx := within(t, 90*time.Second)
	request, err := w.operator.CurrentRequest(ctx, client.PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID})
	must(t, err)
	_, err = w.WaitPod(ctx, p.Namespace, p.Name, func(now *corev1.Pod) error {
		status = reportedStatus(now)
		if status.Hash != request.Hash || !check(status) {
			return fmt.Errorf("the status is %+v, for the grant %s", status, request.Hash)
		}
		return nil
	})
	must(t, err)
	return status
}

// reportedStatus returns a Pod's status, or the zero value if it is absent or stale.
func reportedStatus(p *corev1.Pod) grant.Status {
	status, err := grant.DecodeStatus(p.Annotations[grant.NamesFor("").Ready])
	if err != nil || client.IsStale(p, status) {
		return grant.Status{}
	}
	return status
}

func isMounted(s grant.Status) bool { return s.State == grant.StateReady }

// awaitFailure waits until a target has a code, and a message that matches a regular expression.
func (w *holderWorld) awaitFailure(t *testing.T, p *corev1.Pod, target string, code grant.Code, reason string) {
	t.Helper()
	pattern := regexp.MustCompile(reason)
	status := w.awaitStatus(t, p, func(s grant.Status) bool { return s.Failed[target] == code && pattern.MatchString(s.Messages[target]) })
	t.Logf("%s: %s: %s", target, code, status.Messages[target])
}

// awaitHolders waits until the served namespace has count holders that match, and returns those.
func (w *holderWorld) awaitHolders(t *testing.T, count int, match func(*corev1.Pod) bool) (found []corev1.Pod) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), fmt.Sprint(count, " holders"), func(ctx context.Context) error {
		all, err := w.api.CoreV1().Pods(runtimes).List(ctx, metav1.ListOptions{LabelSelector: holder.Label})
		if err != nil {
			return err
		}
		if found = slices.DeleteFunc(all.Items, func(p corev1.Pod) bool { return !match(&p) }); len(found) != count {
			return fmt.Errorf("there are %d", len(found))
		}
		return nil
	}))
	return found
}

func anyHolder(*corev1.Pod) bool   { return true }
func isServing(p *corev1.Pod) bool { return p.DeletionTimestamp == nil && node.Ready(p) == nil }

// noHolderLeft waits until there is no holder, and the node has no anchor, volume or image mount of one.
func (w *holderWorld) noHolderLeft(t *testing.T) {
	t.Helper()
	w.awaitHolders(t, 0, anyHolder)
	leftover := regexp.MustCompile(`(?m)^.*(` + agentRoot + `/holders/|` + volumesDir + `/|fuse\.fusecsi|/image-volumes/).*$`)
	must(t, node.Until(within(t, 3*time.Minute), "the node to release the holders' volumes", func(context.Context) error {
		info, err := w.MountInfo()
		if err != nil {
			return err
		}
		left := leftover.FindAllString(info, -1)
		for _, pattern := range []string{agentRoot + "/holders/*", w.KubeletDir() + "/pods/*/volumes/*/*/vol_data.json"} {
			found, _ := filepath.Glob(w.Path(pattern)) // the patterns are valid
			left = append(left, found...)
		}
		if len(left) > 0 {
			return fmt.Errorf("left behind:\n%s", strings.Join(left, "\n"))
		}
		return nil
	}))
}
