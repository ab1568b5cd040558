package table_test

import (
	"bytes"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/table"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// large is a number of keys whose tables do not stay on the heap.
const large = 200_000

func hasMappedFile(t *testing.T, dir string) bool {
	t.Helper()
	mappings, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Contains(mappings, []byte(dir+"/"))
}

//soak:also workspaces
func TestTablesKeepTheirValuesWhileTheyGrowIntoFiles(t *testing.T) {
	space := table.Space{Dir: t.TempDir()}
	sparse := table.NewMap[uint64, int](space)
	dense := table.NewDense[int](space)
	want := map[uint64]int{}
	random := soak.Rand(t)
	for i := range large {
		key := random.Uint64N(2 * large)
		sparse.Set(key, i)
		dense.Set(key, i)
		want[key] = i
	}
	runtime.GC()
	if !hasMappedFile(t, space.Dir) || sparse.Len() != len(want) {
		t.Errorf("no table is in a file, or the map has %d keys instead of %d", sparse.Len(), len(want))
	}
	for key := range uint64(3 * large) {
		value, isSet := want[key]
		if got, isKnown := sparse.Get(key); got != value || isKnown != isSet || dense.Get(key) != value {
			t.Fatalf("the key %d has the values %d and %d instead of %d", key, got, dense.Get(key), value)
		}
	}
}

func TestOnlyALargeArrayHasAFileAndOnlyWhileItIsReachable(t *testing.T) {
	space := table.Space{Dir: t.TempDir()}
	small := table.NewArray[int64](space, 1000)
	if hasMappedFile(t, space.Dir) {
		t.Error("a small array has a file")
	}
	runtime.KeepAlive(small)

	array := table.NewArray[int64](space, large)
	runtime.GC()
	if names, _ := os.ReadDir(space.Dir); len(names) > 0 || !hasMappedFile(t, space.Dir) {
		t.Errorf("a large array has no file, or one with a name: %v", names)
	}
	array.Set(large-1, 1)
	await.Until(t, "the file is gone", func() bool {
		runtime.GC()
		return !hasMappedFile(t, space.Dir)
	})
}

func TestAnArrayThatGetsNoFileIsOnTheHeap(t *testing.T) {
	var log strings.Builder
	space := table.Space{Dir: t.TempDir() + "/missing", Log: slog.New(slog.NewTextHandler(&log, nil))}
	array := table.NewArray[int64](space, large)
	array.Set(large-1, 7)
	if array.Get(large-1) != 7 || !strings.Contains(log.String(), "takes memory instead") {
		t.Errorf("the item is %d, and the log is %q", array.Get(large-1), log.String())
	}
}
