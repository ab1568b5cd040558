package main

import (
	"errors"
	"os"
	"testing"

	"github.com/datalayer/node-mounts/test/await"
)

// Python's NamedTemporaryFile, and os.replace before the with ends.
func TestATemporaryFileThatIsRenamedBeforeItsCloseReplacesANewerFile(t *testing.T) {
	s, a, b := nodes(t, "config")
	b.wantContent("config", "0\n")
	a.write("config", "theirs")
	f, err := os.CreateTemp(b.dir, "tmp")
	must(t, err)
	_, err = f.WriteString("mine")
	must(t, err)
	must(t, os.Rename(f.Name(), b.path("config")))
	if err := f.Close(); err != nil {
		t.Error(err)
	}
	s.wantObject("config", "mine")
}

// A shell does not look at what close returns, and mv comes after it.
func TestAFileThatCannotBeUploadedIsNotRenamed(t *testing.T) {
	s, _, b := nodes(t, "report")
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if b.shell("echo mine >tmp; mv tmp report") == nil {
		t.Error("mv returned 0, and the store has neither")
	}
	s.clearFaults()
	s.eventuallyHas(t, "tmp", "mine\n")
	s.wantObject("report", "0\n")
	must(t, b.shell("mv tmp report"))
	s.wantObject("report", "mine\n")
}

// The server takes nothing for a moment.
func TestARetriedUploadReplacesThePreviousObject(t *testing.T) {
	s, a, b := nodes(t, "report")
	b.wantContent("report", "0\n")
	a.write("report", "theirs")
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if os.WriteFile(b.path("report"), []byte("mine"), 0o644) == nil {
		t.Error("the upload succeeded")
	}
	s.clearFaults()
	s.eventuallyHas(t, "report", "mine")
}

// mv copies a directory, and removes all that is there then.
func TestMovingADirectoryIncludesAnotherNodesFiles(t *testing.T) {
	s, a, b := nodes(t, "run/one", "run/deep/two")
	b.names("run")
	b.names("run/deep")
	a.write("run/report", "precious")
	a.write("run/deep/report", "precious too")
	must(t, b.shell("mv run run.old"))
	s.wantObject("run.old/report", "precious")
	s.wantObject("run.old/deep/report", "precious too")
}

// Linux 7.3 keeps the bytes of a failed write in its pages; 6.18 drops them itself.
func TestTheBytesOfAFailedWriteDoNotStay(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP, "file")
	f, err := os.OpenFile(m.path("file"), os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	must(t, readAt(f, []byte("work"), 0))
	other.write("file", "theirs")
	if _, err := f.WriteAt([]byte("f"), 0); err == nil {
		t.Fatal("a part of a file that is gone was changed")
	}
	await.NoError(t, "the kernel forgets it", func() error {
		if readAt(f, []byte("fork"), 0) == nil {
			return errors.New("it is read")
		}
		return nil
	})
}
