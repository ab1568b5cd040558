package sandbox

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func TestAnUploadThatIsCutOffLeavesEachFileOldOrNew(t *testing.T) {
	names := []string{"a", "b\xff", "dir/c"}
	directoryWith := func(content []byte) transferDir {
		dir, err := os.OpenRoot(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = dir.Close() })
		for _, name := range names {
			if err := errors.Join(dir.MkdirAll("dir", 0o755), dir.WriteFile(name, content, 0o644)); err != nil {
				t.Fatal(err)
			}
		}
		return transferDir{dir, nothingIsCovered}
	}
	before, after := []byte("old"), bytes.Repeat([]byte("new"), 1000)
	var archive bytes.Buffer
	if err := directoryWith(after).pack(&archive); err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(1, 0))
	byReplaced := map[int]int{}
	for range 100 {
		dir, length := directoryWith(before), random.IntN(archive.Len())
		_ = dir.unpack(bytes.NewReader(archive.Bytes()[:length]))
		replaced := 0
		for _, name := range names {
			content, err := dir.ReadFile(name)
			if bytes.Equal(content, after) {
				replaced++
			} else if !bytes.Equal(content, before) {
				t.Errorf("after %d bytes, %q has %d bytes: %v", length, name, len(content), err)
			}
		}
		byReplaced[replaced]++
		for _, pattern := range []string{".upload-*", "dir/.upload-*"} {
			if left, _ := filepath.Glob(filepath.Join(dir.Name(), pattern)); len(left) > 0 {
				t.Errorf("after %d bytes, %q remains", length, left)
			}
		}
	}
	if len(byReplaced) != len(names)+1 {
		t.Errorf("the uploads by the number of replaced files are %v", byReplaced)
	}
}
