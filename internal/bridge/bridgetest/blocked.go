package bridgetest

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
)

// AwaitBlocked waits until a single-threaded process sleeps in the kernel. It is for a process that has nothing to
// wait for but a mount.
func AwaitBlocked(t testing.TB, pid int) {
	t.Helper()
	await.Until(t, "the process is blocked", func() bool {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(stat), ") S ") || strings.Contains(string(stat), ") D ")
	})
}
