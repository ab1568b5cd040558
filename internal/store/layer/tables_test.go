package layer_test

import (
	"bytes"
	"os"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/table"
)

// The disk cannot hold the array, so a write to a mapped file would end the process with SIGBUS.
func TestATableIsOnTheHeapIfTheNodesDiskHasNoRoom(t *testing.T) {
	const size, page = 32 << 20, 4096
	disk := newDisk(t, "16M")
	array := table.NewArray[byte](table.Space{Dir: disk.Path()}, size)
	for i := 0; i < size; i += page {
		array.Set(i, 1)
	}
	check(t, os.WriteFile(disk.Path()+"/other", bytes.Repeat([]byte{1}, 4<<20), 0o600))
	if array.Get(size-page) != 1 {
		t.Error("the array has lost an item")
	}
}
