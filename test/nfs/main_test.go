// Package nfs tests the kind nfs with the kernel's NFS client and server. Both run in a virtual machine, because the
// host's kernel may lack them.
//
// Each machine runs several test cases in sequence, and is set up with three networks:
//
//   - the node's own, where the server listens on loopback;
//   - that of the process with the agent, in which there is nothing at all, not even
//     a loopback interface that is up: what is mounted there works only if it speaks
//     through the node's;
//   - one more for an agent that ends in the middle of the story.
package nfs

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/test/vm"
)

// What this binary is started as in the machine. Each of the first two roles
// becomes one of the others.
const (
	roleServed  = "served"  // with an NFS server; its argument is the next role
	roleBare    = "bare"    // without, and without the client's modules
	roleStory   = "story"   // runs the tests that need an NFS server
	roleRefusal = "refusal" // runs the tests of a kernel without the modules
	roleCount   = "count"   // counts requests, for the benchmark
	roleAgent   = "agent"   // mounts one export, and ends
)

func TestMain(m *testing.M) {
	vm.Init()
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	simnode.Main()
	role := ""
	if len(os.Args) > 1 {
		role = os.Args[1]
	}
	var err error
	switch role {
	case roleServed:
		err = errors.Join(vm.MoveRoot(), startServer(), becomeAgent(os.Args[2]))
	case roleBare:
		err = errors.Join(vm.MoveRoot(), becomeAgent(roleRefusal))
	case roleStory:
		err = runTests(chapters())
	case roleCount:
		err = runTests([]testing.InternalTest{{Name: "requests", F: countRequests}})
	case roleRefusal:
		err = runTests([]testing.InternalTest{{Name: "a node without the client", F: withoutClient}, {Name: "a node without loop devices or overlayfs", F: withoutOverlay}})
	case roleAgent:
		err = mountAndEnd(os.Args[2:])
	default:
		os.Exit(m.Run())
	}
	if err != nil {
		fmt.Println("error:", role, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// becomeAgent goes on in a network of its own.
func becomeAgent(role string) error {
	runtime.LockOSThread() // what exec keeps is this thread's
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	return syscall.Exec("/proc/self/exe", []string{os.Args[0], role}, os.Environ())
}

// runTests runs tests as `go test -v` does, and exits with their status.
func runTests(tests []testing.InternalTest) error {
	if err := simnode.Enter(); err != nil {
		return err
	}
	os.Args = []string{os.Args[0], "-test.v"}
	testing.Main(func(string, string) (bool, error) { return true, nil }, tests, nil, nil)
	return nil
}
