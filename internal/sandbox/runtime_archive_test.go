package sandbox

import (
	"archive/tar"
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
		_ = dir.unpack(tar.NewReader(bytes.NewReader(archive.Bytes()[:length])))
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

func TestOnlyANewDirectoryBecomesAsPrivateAsItsSource(t *testing.T) {
	workdir, state := t.TempDir(), t.TempDir()
	t.Setenv(stateDirVariable, state)
	err := errors.Join(confineFiles(state, workdir), os.Mkdir(workdir+"/source", 0o700), os.Mkdir(workdir+"/old", 0), os.Chmod(workdir+"/old", 0o755))
	if err != nil {
		t.Fatal(err)
	}
	source, err := openInWorkdir("source", mustExist)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	for path, want := range map[string]os.FileMode{"new": 0o700, "old": 0o755} {
		var archive bytes.Buffer
		if err := errors.Join(source.pack(&archive), unpackInWorkdir(path, &archive)); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(filepath.Join(workdir, path))
		if err != nil {
			t.Fatal(err)
		}
		if info.Mode().Perm() != want {
			t.Errorf("%s has the mode %v", path, info.Mode())
		}
	}
}

func TestADownloadNamesADirectoryThatIsRenamedMeanwhile(t *testing.T) {
	dir, err := os.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if err := dir.Mkdir("before", 0o755); err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	renames := func(name string, _ bool) bool { return dir.Rename(name, "after") != nil } // is called for a listed entry
	if err := (transferDir{dir, renames}).pack(&archive); err != nil {
		t.Fatal(err)
	}
	reader := tar.NewReader(&archive)
	for header, err := reader.Next(); err == nil; header, err = reader.Next() {
		if header.Name == "before" && header.Typeflag == tar.TypeFifo {
			return
		}
	}
	t.Error("the archive does not name it as omitted")
}

func TestAnUploadFollowsASymlinkToADirectory(t *testing.T) {
	source, sourceErr := os.OpenRoot(t.TempDir())
	destination, destinationErr := os.OpenRoot(t.TempDir())
	if err := errors.Join(sourceErr, destinationErr); err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	defer destination.Close()
	var archive bytes.Buffer
	err := errors.Join(source.Mkdir("bin", 0o755), source.WriteFile("bin/tool", []byte("new"), 0o644),
		destination.MkdirAll("usr/bin", 0o755), destination.Symlink("usr/bin", "bin"),
		transferDir{source, nothingIsCovered}.pack(&archive), transferDir{destination, nothingIsCovered}.unpack(tar.NewReader(&archive)))
	if err != nil {
		t.Fatal(err)
	}
	if content, err := destination.ReadFile("usr/bin/tool"); string(content) != "new" {
		t.Errorf("the symlink's target has %q: %v", content, err)
	}
}
