package bridgefs_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
)

// A program looks at each file of a large data set. The agent ends a mount that takes too much memory.
func TestUnusedFilesAreEvicted(t *testing.T) {
	c := start(t, 0)
	used := func() int {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc >> 10)
	}
	dir := c.fill(t, 10_000, "")
	before := used()
	sh(t, dir, "find . -size +1")
	await.NoError(t, "the memory is released", func() error {
		if more := used() - before; more > 4000 {
			return fmt.Errorf("%d KiB more are used", more)
		}
		return nil
	})
}
