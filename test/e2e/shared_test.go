package e2e_test

import (
	"os"
	"testing"

	"github.com/datalayer/node-mounts/test/node"
)

// A cluster costs more CPU time than most cases, so a new case belongs in one of the tests below. The cases run in order,
// and each must also pass alone, as with -run TestAgent/gVisor. A case may restart anything, but it deletes its Pods
// and leaves the cluster working. Only the last case of each test is exempt. Only the first test runs on every change.

// TestEachMainFeatureWorks and TestTwoNodes are the clusters of every change. This one has a case of each main feature,
// and the cases that guard users' files on one node.
func TestEachMainFeatureWorks(t *testing.T) {
	sdk := withRoots(t, newSDKWorldWith(t, withCommands))
	t.Run("SDK", sdk.sandboxesHaveTheirUsersMounts)

	w := newUsernsWorldIn(t, withGitServer(t, sdk.world), sdk.upgrade)
	run := w.caseRunner(t)
	run("a directory is mounted and unmounted in a running Pod", comesAndGoes)
	run("gVisor", warmInGVisor)
	w.bucketRunner(t)("bucket", bucketComesAndGoes)
	t.Run("bridge", func(t *testing.T) { localDirectoryIsMountedInARunningPod(t, w) })
	run("each kind, in user namespaces", func(t *testing.T, _ *world) {
		defer w.logIfFailed(t)
		w.runPods(t)
		kindsInUserNamespaces(t, w)
		w.removeAll(t, w.user, w.root, w.plain)
	})

	t.Run("only a discard deletes the changes in a copy", func(t *testing.T) { mistakesKeepCopies(t, w.cowWorld) })
	run("mounts are refused where gVisor would lose files", overlaidInGVisor)
	run("a read-only mount is never writable in gVisor", weakerInGVisor)
	run("what is saved after the deletion is on the claim", savesAtTheEnd)
	run("without an agent a deleted Pod stays and loses nothing", deadAgent)
	run("Pods that start before the agent lose no file", podsThatStartBeforeTheAgentLoseNoFile)
}

// TestAgent runs the cases that need only the node agent. The test writes the grants, as an operator does.
//
//soak:only mounts
func TestAgent(t *testing.T) {
	hostBefore, err := node.ReadHost(os.Getppid())
	must(t, err)
	w, run := newAgentWorld(t)
	run("node", nodeBehavesAsTheAgentExpects)
	run("lifecycle", mountsFollowThePodLifecycle)
	run("gVisor", mountsInGVisorPods)
	run("access", whoMayGrant)
	run("early start", podsThatStartBeforeTheAgentLoseNoFile)
	run("Git", gitRepositoriesAreMounted) // It installs the release again.
	run("CLI", byHand)                    // It enables the controller.
	t.Run("host", func(t *testing.T) { hostIsLeftAsItWas(t, w.Node, hostBefore) })
}

//soak:only mounts
func TestRareCasesOfTheAgent(t *testing.T) {
	_, run := newAgentWorld(t)
	run("kubelet and containerd restart", componentsRestartUnderGrants)
	run("kubelet's fsGroup walk does not enter a mount", fsGroupWalk)
	run("mounts in gVisor are linked into the home directory", func(t *testing.T, w *world) { showsLinks(t, w, gvisor) })
	run("mounts reach gVisor Pods that start under load", startsInGVisor)
	run("mounts in gVisor work where the platform keeps the volume", hintsForGVisor)

	// Each of these installs the release again, with the values that it needs.
	run("no Pod policy", badShapesFailInTheStatus)
	run("disabled kind", disabledKindReportsHowToEnableIt)
}

// newAgentWorld also returns a function that runs a case.
func newAgentWorld(t *testing.T) (*world, func(name string, test func(*testing.T, *world))) {
	w := newWorld(t, setup{node: withCommands})
	w.offerGVisor(t)
	return w, w.caseRunner(t)
}

func (w *world) caseRunner(t *testing.T) func(name string, test func(*testing.T, *world)) {
	return func(name string, test func(*testing.T, *world)) {
		t.Run(name, func(t *testing.T) {
			w.resetClaim(t)
			test(t, w)
		})
	}
}

// TestAllComponents runs the cases that need the controller, the supervisor or the relay.
//
//soak:only mounts
func TestAllComponents(t *testing.T) {
	w := newUsernsWorld(t)
	withBucket := w.bucketRunner(t)
	withBucket("a bucket is mounted and unmounted in a running Pod", bucketComesAndGoes)
	withBucket("Pods share the daemon of a read-only bucket", bucketShared)
	withBucket("verify finds the supervisor", supervisorVerified)
	t.Run("bridge", func(t *testing.T) { localDirectoryIsMountedInARunningPod(t, w) })

	w.upgrade(t, "copyOnWrite.enabled=true")
	t.Run("user namespaces", func(t *testing.T) { podsHaveUserNamespaces(t, w) })
	t.Run("MountBindings", func(t *testing.T) { mountBindingsWork(t, w.cowWorld) })
}

//soak:only mounts
func TestRareCasesOfAllComponents(t *testing.T) {
	w := newUsernsWorld(t)
	withBucket := w.bucketRunner(t)
	withBucket("the agent, kubelet and containerd are replaced under a bucket", bucketStays)
	withBucket("the supervisor is replaced under a bucket", supervisorReplaced)
	withBucket("a fake supervisor is rejected", supervisorImitated)
	t.Run("teams", func(t *testing.T) { followTeamsGuide(t, new(*w.laptop)) }) // The guide changes the laptop's user.

	// The guide has to enable writable copies itself, but -run may have left it out.
	w.upgrade(t, "copyOnWrite.enabled=true")
	t.Run("mounts in user namespaces survive a new agent and a reboot", func(t *testing.T) { userNamespacesSurviveAReboot(t, w) })
}

// resetClaim deletes the home folders of earlier cases, and makes sure that the claim has the data set mnist.
func (w *world) resetClaim(t *testing.T) {
	t.Helper()
	must(t, os.RemoveAll(w.claim("home")))
	must(t, os.MkdirAll(w.claim("datasets/mnist"), 0o755))
	must(t, os.WriteFile(w.claim("datasets/mnist/tool"), []byte("#!/bin/sh\necho ran\n"), 0o755))
	must(t, os.Chown(w.claim("datasets/mnist"), 2000, 3000))
}
