// Package system_test runs the agent as on a node: as a separate process in its own mount
// namespace, against a real kube-apiserver and kernel, with only the permissions of its
// Role. The tests simulate kubelet and the container runtime.
package system_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/controller/controllercmd"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/test/soak"
)

// atOnce is how many tests run at the same time. They wait most of the time, so
// that is more than there are cores.
const atOnce = "6"

// isTried reports whether an agent is killed at a point, of those of one kind: at the first of each three, and
// in make soak at all.
func isTried(nth int) bool { return nth%soak.Size(3, 1) == 0 }

func TestMain(m *testing.M) {
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	if os.Getenv(controllerEnv) != "" {
		os.Exit(controllercmd.Main("test", os.Args[1:], os.Stdout, os.Stderr))
	}
	simnode.Main()
	if os.Getenv(roleEnv) != "" {
		os.Exit(agentRole())
	}
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	// simnode shows a container's cgroup by a mount on its /proc entry. Agents have
	// namespaces of their own here, and have to see it too.
	err := unix.Mount("", "/proc", "", unix.MS_SHARED, "")
	flag.Parse()
	if !flagGiven("test.parallel") {
		err = errors.Join(err, flag.Set("test.parallel", atOnce))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func flagGiven(name string) bool {
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == name })
	return given
}

// TestSystem is one test because all of it shares one API server.
//
//soak:also workspaces
func TestSystem(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for name, story := range map[string]func(*testing.T, *cluster){
		"the agent needs its Role and nothing else":  agentNeedsItsRole,
		"it works without permission for events":     withoutEvents,
		"it reports a denied status write":           withoutPatch,
		"killed at every point it loses nothing":     killedAtEveryPoint,
		"a kill between system calls loses nothing":  killedBetweenSystemCalls,
		"a kill and a new grant lose nothing":        killedAndAskedForSomethingElse,
		"a kill does not lose held mounts":           killedWhileHeld,
		"hung storage does not block the next agent": replacedWhileStorageHangs,
		"many restarts duplicate no mount":           manyRestarts,
		"restarts with overlapping host paths":       overlappingRestarts,
		"only the agent's status is kept":            onlyTheAgentsStatusIsKept,
		"the first status for a hash is complete":    firstStatusIsComplete,
		"a deleted namespace stops no other":         deletedNamespace,
		"a change costs one patch":                   onePatchForEachChange,
		"one grant that fails costs no other":        oneFailsForEver,
		"two writers at once lose nothing":           twoWriters,
		"a set that changes all the time":            everChangingSet,
		"a recreated Pod gets no stale status":       podMadeAgain,
		"a stale list releases nothing":              staleList,
		"a Pod that failed is released":              failedPod,
		"mounts stay until the containers exit":      longPreStop,
		"a Pod deleted while the agent is down":      podGoesUnseen,
		"a rebooted node":                            rebootedNode,
		"state from before a reboot is not trusted":  rebootedAroundATree,
		"without a claim it serves the other kinds":  withoutClaim,
		"a kill loses no copy":                       killedWhileChangingCopies,
		"a kill loses nothing of a workspace":        killedWhileMovingAWorkspace,
		"a frozen copy is thawed without an agent":   killedWhileFrozen,
		"copies are in metrics and gateway":          copiesAreReported,
		"random edits lose and leak no changes":      randomEdits,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			story(t, c)
		})
	}
}

// TestTheAgentSurvivesAnAPIServerOutage has its own API server, because it kills it.
func TestTheAgentSurvivesAnAPIServerOutage(t *testing.T) {
	t.Parallel()
	apiServerAway(t, newCluster(t))
}
