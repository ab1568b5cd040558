package agent_test

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

// watchTables reports whether the node's agent has had a table in a mapped file since the call.
func watchTables(t *testing.T, n *agenttest.Node) (hasMapped func() bool) {
	var isFound atomic.Bool
	var sampler sync.WaitGroup
	t.Cleanup(sampler.Wait)
	sampler.Go(func() {
		ticks := time.Tick(5 * time.Millisecond)
		for t.Context().Err() == nil && !isFound.Load() {
			mappings, _ := os.ReadFile("/proc/self/maps")
			isFound.Store(strings.Contains(string(mappings), n.Overlay.Root+"/#")) // how the kernel shows a file without a name
			<-ticks
		}
	})
	return isFound.Load
}

func TestASaveAndARestoreOfManyChunksKeepTheirTablesOnTheNodesDisk(t *testing.T) {
	t.Parallel()
	const stripes, block = 28_000, 4096
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.Size = 192 * mebibyte
	mustMount(p, m)
	file, err := os.Create(filepath.Join(p.VolumePath(), "w/stripes"))
	must(t, err)
	for i := range uint32(stripes) {
		_, err := file.WriteAt(binary.BigEndian.AppendUint32([]byte("stripe"), i), int64(i)*2*block)
		must(t, err)
	}
	must(t, file.Close())

	next := copyNodeBeside(t, n)
	hasSaveMapped := watchTables(t, n)
	hasRestoreMapped := watchTables(t, next)
	mustResumeElsewhere(p, next.RunningPod("next"), m)
	await.Until(t, "the save has mapped a table", hasSaveMapped)
	await.Until(t, "the restore has mapped a table", hasRestoreMapped)
}
