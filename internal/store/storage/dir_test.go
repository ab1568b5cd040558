package storage_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func TestADirectoryConforms(t *testing.T) {
	t.Parallel()
	storagetest.Conformance(t, func(t *testing.T) storage.Storage { return storage.Local(t.TempDir()) })
}

func TestMemoryConforms(t *testing.T) {
	t.Parallel()
	storagetest.Conformance(t, func(*testing.T) storage.Storage { return &storagetest.Memory{} })
}

// startFile returns a writer of "file" in a new directory, and the path of its partial file.
func startFile(t *testing.T) (w storage.Writer, partial string) {
	t.Helper()
	dir := t.TempDir()
	w, err := storage.Local(dir).Create(t.Context(), "file")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, "content"); err != nil {
		t.Fatal(err)
	}
	found, _ := filepath.Glob(dir + "/file*" + storage.PartialSuffix)
	if len(found) != 1 {
		t.Fatalf("the partial files are %q", found)
	}
	return w, found[0]
}

func TestACommitSucceedsIfOnlyTheResponseToItsLinkWasLost(t *testing.T) {
	t.Parallel()
	w, partial := startFile(t)
	if err := os.Link(partial, filepath.Dir(partial)+"/file"); err != nil {
		t.Fatal(err)
	}
	if err := w.Commit(); err != nil {
		t.Error(err)
	}
}

func TestDeletingAPartialFileCancelsItsCommit(t *testing.T) {
	t.Parallel()
	w, partial := startFile(t)
	if err := os.Remove(partial); err != nil {
		t.Fatal(err)
	}
	if err := w.Commit(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}

func TestNoNameOrSymlinkLeadsOutside(t *testing.T) {
	t.Parallel()
	outside := t.TempDir()
	dir := filepath.Join(outside, "store")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(outside+"/secret", []byte("x"), 0o600), os.Symlink("..", dir+"/link")); err != nil {
		t.Fatal(err)
	}
	s := storage.Local(dir)
	for _, parent := range []string{"..", "link", outside} {
		_, readErr := storage.ReadFile(t.Context(), s, parent+"/secret", 1)
		_, listErr := s.List(t.Context(), parent)
		for what, err := range map[string]error{
			"read": readErr, "list": listErr,
			"write":  storage.WriteFile(t.Context(), s, parent+"/new", nil),
			"copy":   s.Copy(t.Context(), parent+"/secret", "stolen"),
			"delete": s.Delete(t.Context(), parent+"/secret"),
		} {
			if err == nil {
				t.Errorf("%s in %s has succeeded", what, parent)
			}
		}
	}
}

func TestAFullVolumeIsNotTakenForTheNodesDisk(t *testing.T) {
	t.Parallel()
	s := storage.Local(t.TempDir())
	s.Do = func(context.Context, func() error) error { return syscall.EDQUOT }
	err := storage.WriteFile(t.Context(), s, "file", nil)
	if !errors.Is(err, storage.ErrFull) || errors.Is(err, syscall.EDQUOT) {
		t.Errorf("got %v", err)
	}
}

func TestAnAbandonedCreateLeavesNoFile(t *testing.T) {
	t.Parallel()
	for _, returnsLate := range []bool{false, true} {
		dir := t.TempDir()
		s := storage.Local(dir)
		var abandoned func() error
		s.Do = func(_ context.Context, call func() error) error {
			if abandoned != nil {
				return call()
			}
			abandoned = call
			if !returnsLate {
				_ = call()
			}
			return context.Canceled
		}
		if _, err := s.Create(t.Context(), "file"); !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v", err)
		}
		if returnsLate {
			_ = abandoned()
		}
		if left, err := os.ReadDir(dir); len(left) > 0 || err != nil {
			t.Errorf("with returnsLate=%t, the directory has %v (%v)", returnsLate, left, err)
		}
	}
}
