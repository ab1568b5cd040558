package main

import (
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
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

// The shell keeps the file open, so only the close by the command can have uploaded it.
func TestARedirectedCommandUploadsAtItsExit(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP, "log")
	must(t, m.shell(`exec 3>log; /bin/echo line >&3; test "$(cat `+other.path("log")+`)" = line`))
}

func TestEveryCloseUploadsIfProcessesAreUnknown(t *testing.T) {
	s := startServer(t)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, "NODE_MOUNTS_PROCESS_URI=http://127.0.0.1:9")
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
