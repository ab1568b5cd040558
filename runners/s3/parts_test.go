package main

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// wantFinalWarning stops the runner, and checks that it has printed a warning.
func (m *mount) wantFinalWarning(text string) {
	m.t.Helper()
	must(m.t, m.command.Process.Signal(syscall.SIGTERM))
	m.wait(shutdownTimeout + testTimeout)
	if !strings.Contains(m.stderr.String(), "warning: "+text) {
		m.t.Errorf("no warning starts with %q", text)
	}
}

// countUploads returns the bytes of all further PUT requests.
func (f *fakeS3) countUploads() *atomic.Int64 {
	var sent atomic.Int64
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			sent.Add(r.ContentLength)
		}
		f.serve(w, r)
	})
	return &sent
}

// HDF5 reads and rewrites the nodes of its index all over the file. No operation may fail, unlike in the checker.
//
//soak:also filesystems
func TestAFileLargerThanTheCacheAllowsAnyAccess(t *testing.T) {
	f, _, file := startStream(t)
	random, noise := soak.Rand(t), []byte(aperiodic(4*smallPart))
	content, stored := pattern(largeFile), []byte("old")
	resize := func(size int) { content = append(content, make([]byte, max(0, size-len(content)))...)[:size] }
	for range sample(1500) {
		off, length := random.IntN(len(content)+4*smallPart), 1+random.IntN(1<<random.IntN(20))
		if random.IntN(4) == 0 {
			off -= off % smallPart
		}
		switch choice := random.IntN(40); {
		case choice == 0:
			f.want(t, "file", stored)
			must(t, file.Sync())
			stored = bytes.Clone(content)
		case choice == 1:
			resize(off % largeFile * 2)
			must(t, file.Truncate(int64(len(content))))
		case choice < 15 && off < len(content):
			must(t, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
			must(t, readAt(file, content[off:min(off+length, len(content))], int64(off)))
		default:
			data := noise[random.IntN(smallPart):][:length]
			writeAt(t, file, string(data), int64(off))
			resize(max(len(content), off+length))
			copy(content[off:], data)
		}
	}
	f.want(t, "file", stored)
	must(t, file.Close())
	f.want(t, "file", content)
	f.wantNoUploads(t)
}

// numpy.memmap without flush: the descriptor is closed first, and munmap(2) reports nothing.
func TestAnEditInTheMiddleOfALargeMappingIsStored(t *testing.T) {
	f, m, file := startStream(t)
	must(t, file.Sync())
	sent, content := f.countUploads(), pattern(largeFile)
	mapped, err := unix.Mmap(int(file.Fd()), 0, largeFile, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, errors.Join(err, file.Close()))
	zero, err := os.Open("/dev/zero")
	must(t, err)
	defer zero.Close()
	_, err = zero.Read(mapped[largeFile/2:][:100]) // a page fault in Go code could block the fake server
	clear(content[largeFile/2:][:100])
	must(t, errors.Join(err, unix.Munmap(mapped), m.shell("sync file")))
	if f.want(t, "file", content); sent.Load() > 3*smallPart {
		t.Errorf("%d bytes were uploaded", sent.Load())
	}
}

func TestASequentialWriterNeedsNoTemporaryObjects(t *testing.T) {
	f, _, file := startStreamWith(t, os.O_WRONLY)
	if keys := f.keys(""); len(keys) != 1 {
		t.Errorf("the bucket has %q", keys)
	}
	content := pattern(largeFile)
	for _, off := range []int{0, largeFile - 2*smallPart} {
		writeAt(t, file, "patch", int64(off))
		copy(content[off:], "patch")
	}
	must(t, file.Close())
	f.want(t, "file", content)
}

func TestCredentialsForOneDirectoryCanStreamAndRename(t *testing.T) {
	s, f := startFakeS3(t)
	m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), streamCache, cacheDir(t))
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead || strings.Contains(r.URL.Path, "/mine/") {
			f.serve(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		f.refuse(w, http.StatusForbidden, "AccessDenied")
	})
	must(t, os.MkdirAll(m.path("mine/tmp"), 0o755))
	must(t, m.add("mine/tmp/file", string(pattern(largeFile)), os.O_RDWR|os.O_CREATE, 0))
	must(t, os.Rename(m.path("mine/tmp"), m.path("mine/final")))
	f.want(t, "mine/final/file", pattern(largeFile))
}

// ndarray.tofile closes a duplicate descriptor in each call.
func TestAppendingUploadsOnlyWhatIsNew(t *testing.T) {
	s := startServer(t)
	var sent atomic.Int64
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		sent.Add(r.ContentLength)
		p.ServeHTTP(w, r)
	})
	m, content := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url), aperiodic(16<<20)
	file, err := os.Create(m.path("file"))
	must(t, err)
	for off := 0; off < len(content); off += 2 << 20 {
		writeAt(t, file, content[off:][:2<<20], int64(off))
		duplicate, err := unix.Dup(int(file.Fd()))
		must(t, errors.Join(err, unix.Close(duplicate)))
		s.wantObject("file", content[:off+2<<20])
	}
	must(t, errors.Join(file.Close(), m.add("file", "end", os.O_WRONLY|os.O_APPEND, 0)))
	s.wantObject("file", content+"end")
	if sent.Load() > 23<<20 { // the first two versions are too small to be copied
		t.Errorf("%d MiB were uploaded", sent.Load()>>20)
	}
}

func TestAppendsAndRenamesWorkOnAServerThatCannotCopyParts(t *testing.T) {
	m, other := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if isCopy(r) && r.URL.Query().Has("uploadId") {
			f.refuse(w, http.StatusNotImplemented, "NotImplemented")
			return
		}
		f.serve(w, r)
	})
	content := aperiodic(33 << 20)
	m.write("file", content)
	must(t, m.shell("echo >>file; mv file renamed"))
	other.names("")
	other.wantContent("renamed", content+"\n")
}

func TestAnUploadThatIsDeniedIsReportedWhileItIsRetried(t *testing.T) {
	s, f := startFakeS3(t)
	m := start(t, s, startEndpoint(t, s.Credentials))
	file, err := os.Create(m.path("file"))
	must(t, err)
	f.intercept(func(w http.ResponseWriter, _ *http.Request) { f.refuse(w, http.StatusForbidden, "AccessDenied") })
	_ = file.Close()
	await.NoError(t, "it warns", func() error {
		if !strings.Contains(m.stderr.String(), "warning: 1 file(s) are not uploaded yet") {
			return errors.New(m.stderr.String())
		}
		return nil
	})
}

func TestOneDeniedSpillDoesNotEndRandomAccess(t *testing.T) {
	f, _, file := startStream(t, fullBackoffVariable+"=1")
	var spills atomic.Int32
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && spills.Add(1) == 16 {
			_, _ = io.Copy(io.Discard, r.Body)
			f.refuse(w, http.StatusForbidden, "AccessDenied")
			return
		}
		f.serve(w, r)
	})
	writeAt(t, file, string(pattern(largeFile)), largeFile)
	writeAt(t, file, "x", largeFile+largeFile/2)
	must(t, file.Close())
}
