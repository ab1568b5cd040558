package main

import (
	"bytes"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func TestASubprocessDoesNotUploadItsParentsFile(t *testing.T) {
	var uploads atomic.Int32
	m, other := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/file") {
			uploads.Add(1)
		}
		f.ServeHTTP(w, r)
	}, "file")
	runtime.LockOSThread()
	defer runtime.UnlockOSThread() // ending the thread would send Pdeathsig to the daemons that it has started
	file, err := os.Create(m.path("file"))
	must(t, err)
	must(t, m.shell("true")) // before the first write too
	writeAt(t, file, "new", 0)
	must(t, m.shell("touch file"))
	other.wantContent("file", "work")
	must(t, onAnotherThread(file.Close))
	if other.wantContent("file", "new"); uploads.Load() != 1 {
		t.Errorf("%d uploads", uploads.Load())
	}
}

func TestASubprocessThatStartsDuringTheFirstWriteUploadsNothing(t *testing.T) {
	s, f := startFakeS3(t)
	f.put("file", []byte("old"), "")
	m := start(t, s, startEndpoint(t, s.Credentials))
	file, err := os.OpenFile(m.path("file"), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	child := exec.Command("cat") // closes the file when its input ends
	child.ExtraFiles = []*os.File{file}
	input, err := child.StdinPipe()
	must(t, errors.Join(err, child.Start()))
	exited := make(chan struct{})
	go func() { _ = child.Wait(); close(exited) }()
	f.intercept(func(w http.ResponseWriter, r *http.Request) { // the write downloads the object
		_ = input.Close()
		select {
		case <-exited:
		case <-time.After(time.Second): // older kernels let close(2) wait for the write
		}
		f.serve(w, r)
	})
	_, err = file.WriteString(" half")
	must(t, err)
	<-exited
	f.want(t, "file", []byte("old"))
	must(t, writeThenClose(file, " whole"))
	f.want(t, "file", []byte("old half whole"))
}

// The shell keeps the file open, so only the close by the command can have uploaded it.
func TestARedirectedCommandUploadsAtItsExit(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP, "log")
	must(t, m.shell(`exec 3>log; /bin/echo line >&3; test "$(cat `+other.path("log")+`)" = line`))
}

func TestEveryCloseUploadsIfProcessesAreUnknown(t *testing.T) {
	s := startServer(t)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, "NODE_MOUNTS_PROCESS_URI=http://"+refusingAddress(t))
	m.begin()
	file, err := os.Create(m.path("file"))
	must(t, err)
	defer file.Close()
	writeAt(t, file, "new", 0)
	must(t, m.shell("true"))
	s.wantObject("file", "new")
}

// onAnotherThread expects the caller to have locked its thread.
func onAnotherThread(do func() error) error {
	result := make(chan error)
	go func() { result <- do() }()
	return <-result
}

// numpy's tofile, and so the writer of GGUF models, closes a duplicate of the descriptor after each array.
func TestAWriterThatKeepsClosingDuplicatesIsReported(t *testing.T) {
	f, m, _ := mountWithObjects(t)
	file, err := os.Create(m.path("model"))
	must(t, err)
	tensor := pattern(1 << 20)
	for range 16 {
		_, err := file.Write(tensor)
		must(t, err)
		duplicate, err := syscall.Dup(int(file.Fd()))
		must(t, err)
		must(t, syscall.Close(duplicate))
	}
	must(t, file.Close())
	f.want(t, "model", bytes.Repeat(tensor, 16))
	m.wantWarning(t, "1 file(s) were stored again and again while unfinished")
}
