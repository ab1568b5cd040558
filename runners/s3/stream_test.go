package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// streamCache holds a third of largeFile, both in bytes.
const streamCache, largeFile = 16 * smallPart, 48*smallPart + 12345

func startWithSmallParts(t *testing.T, s *server, e *endpoint, cacheSize int, cacheDir string, env ...string) *mount {
	t.Helper()
	m := prepare(t, s, e, "--cache-dir", cacheDir, "--cache-size", fmt.Sprint(cacheSize))
	m.command.Env = append(append(m.command.Env, smallPartsVariable+"=1"), env...)
	m.begin()
	m.names("")
	return m
}

// startStream writes most of a large file over the object "file", and leaves it open for reading and writing.
func startStream(t *testing.T, env ...string) (*fakeS3, *mount, *os.File) {
	t.Helper()
	return startStreamWith(t, os.O_RDWR, env...)
}

func startStreamWith(t *testing.T, accessMode int, env ...string) (*fakeS3, *mount, *os.File) {
	t.Helper()
	s, f := startFakeS3(t)
	f.put("file", []byte("old"), "")
	m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), streamCache, cacheDir(t), env...)
	file, err := os.OpenFile(m.path("file"), accessMode|os.O_TRUNC, 0)
	must(t, err)
	t.Cleanup(func() { _ = file.Close() })
	_, err = file.Write(pattern(largeFile))
	must(t, err)
	return f, m, file
}

func (f *fakeS3) want(t *testing.T, key string, want []byte) {
	t.Helper()
	if got, err := f.object(key); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the object %s has %d bytes, %v; want %d others", key, len(got), err, len(want))
	}
}

func (f *fakeS3) wantNoUploads(t *testing.T) {
	t.Helper()
	await.NoError(t, "all multipart uploads have ended", func() error {
		if n := f.openUploads(); n > 0 {
			return fmt.Errorf("%d are open", n)
		}
		if left := f.keys(".node-mounts-tmp/"); len(left) > 0 {
			return fmt.Errorf("temporary objects are left: %q", left)
		}
		return nil
	})
}

// The cache is a disk of exactly its size.
func TestACheckpointLargerThanTheCacheIsStored(t *testing.T) {
	const cacheSize = 48 << 20
	dir := cacheDir(t)
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=0777", cacheSize+64<<10)))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	s, m := mountBucket(t, "--cache-dir", dir, "--cache-size", fmt.Sprint(cacheSize))
	content := pattern(130<<20 + 5)
	file, err := os.Create(m.path("checkpoint"))
	must(t, err)
	_, err = file.Write(content)
	must(t, err)
	for _, off := range []int{0, 8<<20 - 5, len(content) - 16<<20} {
		writeAt(t, file, "patch", int64(off))
		copy(content[off:], "patch")
	}
	must(t, file.Close())
	if !bytes.Equal(s.object("checkpoint"), content) {
		t.Error("the object is not what was written")
	}
}

func TestTheObjectChangesOnlyWhenAStreamIsClosed(t *testing.T) {
	f, m, file := startStream(t)
	must(t, m.shell("true"))
	f.want(t, "file", []byte("old"))
	must(t, file.Close())
	f.want(t, "file", pattern(largeFile))
	m.wantContent("file", string(pattern(largeFile)))
	f.wantNoUploads(t)
}

func TestChangingUploadedPartsFailsAndKeepsTheOldObject(t *testing.T) {
	for name, change := range map[string]func(*os.File) error{
		"write":    func(f *os.File) error { _, err := f.WriteAt([]byte("x"), 2*smallPart); return err },
		"truncate": func(f *os.File) error { return f.Truncate(2 * smallPart) },
	} {
		t.Run(name, func(t *testing.T) {
			f, m, file := startStreamWith(t, os.O_WRONLY)
			if changed, closed := change(file), file.Close(); !errors.Is(changed, syscall.EFBIG) || !errors.Is(closed, syscall.EFBIG) {
				t.Errorf("got %v, and at close %v", changed, closed)
			}
			m.wantContent("file", "old")
			m.wantFinalWarning("changes to 1 file(s) were lost: a file that is larger than the cache")
			f.wantNoUploads(t)
		})
	}
}

func TestReadingUploadedPartsFailsWithoutHarm(t *testing.T) {
	f, m, writer := startStreamWith(t, os.O_WRONLY)
	file, err := os.Open(m.path("file"))
	must(t, err)
	content := pattern(largeFile)
	must(t, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
	if _, err := file.ReadAt(make([]byte, 10), 2*smallPart); err == nil {
		t.Error("a part that is not in the cache was read")
	}
	must(t, errors.Join(readAt(file, content[:100], 0), readAt(file, content[largeFile-100:], largeFile-100), file.Close(), writer.Close()))
	f.want(t, "file", content)
}

func TestAStreamContinuesAfterFsyncAndReopening(t *testing.T) {
	f, m, file := startStream(t)
	must(t, file.Sync())
	f.want(t, "file", pattern(largeFile))
	_, err := file.Write(pattern(largeFile))
	must(t, errors.Join(err, file.Close(), m.add("file", "end", os.O_WRONLY|os.O_APPEND, 0)))
	want := append(append(pattern(largeFile), pattern(largeFile)...), "end"...)
	f.want(t, "file", want)
	must(t, os.Truncate(m.path("file"), largeFile))
	f.want(t, "file", pattern(largeFile))
	f.wantNoUploads(t)
}

func TestAStreamCanStartAgainOrBeSizedFirst(t *testing.T) {
	f, _, file := startStream(t)
	must(t, errors.Join(file.Truncate(0), file.Truncate(2*largeFile)))
	_, err := file.WriteAt(pattern(largeFile), largeFile/2)
	must(t, errors.Join(err, file.Close()))
	want := make([]byte, 2*largeFile)
	copy(want[largeFile/2:], pattern(largeFile))
	f.want(t, "file", want)
	f.wantNoUploads(t)
}

// A server that has received a request executes it, even if the client hangs up.
func TestADiscardedStreamLeavesNoTemporaryObjectOnASlowServer(t *testing.T) {
	for name, discard := range map[string]func(*os.File) error{
		"truncate": func(file *os.File) error { return file.Truncate(0) },
		"unlink":   func(file *os.File) error { return os.Remove(file.Name()) },
	} {
		t.Run(name, func(t *testing.T) {
			f, _, file := startStream(t)
			var delayed atomic.Bool
			received, executed := make(chan struct{}, 1), make(chan struct{})
			f.intercept(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/part-") && !delayed.Swap(true) {
					defer close(executed)
					body, _ := io.ReadAll(r.Body)
					r.Body = io.NopCloser(bytes.NewReader(body))
					received <- struct{}{}
					await.SimulatedLatency(time.Second)
				}
				f.serve(w, r)
			})
			for len(received) == 0 {
				_, err := file.Write(pattern(smallPart / 16))
				must(t, err)
			}
			must(t, errors.Join(discard(file), file.Close()))
			<-executed
			f.wantNoUploads(t)
		})
	}
}

func TestSeveralStreamsShareTheCache(t *testing.T) {
	s, f := startFakeS3(t)
	m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), 4*streamCache, cacheDir(t))
	var ranks errgroup.Group
	for rank := range 6 {
		ranks.Go(func() error { return os.WriteFile(m.path(fmt.Sprint(rank)), pattern(2*largeFile+rank), 0o644) })
	}
	must(t, ranks.Wait())
	for rank := range 6 {
		f.want(t, fmt.Sprint(rank), pattern(2*largeFile+rank))
	}
}

func TestAnIdleStreamMakesRoomForAFileThatFits(t *testing.T) {
	f, m, _ := startStream(t)
	content := pattern(streamCache / 2)
	file, err := os.Create(m.path("database"))
	must(t, err)
	_, err = file.Write(content)
	must(t, err)
	writeAt(t, file, "middle", smallPart)
	copy(content[smallPart:], "middle")
	must(t, file.Close())
	f.want(t, "database", content)
}

func TestAStreamSurvivesLostResponses(t *testing.T) {
	f, _, file := startStream(t, fullBackoffVariable+"=1")
	var seen sync.Map
	var lose http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if _, again := seen.LoadOrStore(r.Method+r.URL.RawQuery, true); !again && r.URL.Query().Has("uploadId") {
			w = httptest.NewRecorder()
			defer panic(http.ErrAbortHandler)
		}
		f.serve(w, r)
	}
	f.fault.Store(&lose)
	must(t, file.Close())
	f.want(t, "file", pattern(largeFile))
}

func TestAStreamIsCompletedAfterAnOutage(t *testing.T) {
	f, m, file := startStream(t)
	var down http.HandlerFunc = f.slowDown
	f.fault.Store(&down)
	if err := file.Close(); !errors.Is(err, syscall.EIO) {
		t.Errorf("close: %v", err)
	}
	f.fault.Store(nil)
	f.wantNoUploads(t)
	m.wantContent("file", string(pattern(largeFile)))
	f.want(t, "file", pattern(largeFile))
}

func TestAnAppendingStreamDoesNotReplaceAnotherPodsObject(t *testing.T) {
	f, m, file := startStream(t)
	must(t, file.Close())
	file, err := os.OpenFile(m.path("file"), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	_, err = file.WriteString("more")
	must(t, err)
	f.reset("file")
	if err := file.Close(); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("close: %v", err)
	}
	f.want(t, "file", nil)
	f.wantNoUploads(t)
}

func TestAbandonedUploadsAreAborted(t *testing.T) {
	t.Run("unlink", func(t *testing.T) {
		f, m, file := startStream(t)
		must(t, errors.Join(os.Remove(m.path("file")), file.Close()))
		f.wantNoUploads(t)
	})
	t.Run("kill", func(t *testing.T) {
		s, f := startFakeS3(t)
		dir, e := cacheDir(t), startEndpoint(t, s.Credentials)
		m := startWithSmallParts(t, s, e, streamCache, dir)
		file, err := os.Create(m.path("file"))
		must(t, err)
		defer file.Close()
		_, err = file.Write(pattern(largeFile))
		must(t, err)
		// A request that the server executes after the cleanup is left to the lifecycle rule.
		await.NoError(t, "no part is in flight", func() error {
			if records, _ := filepath.Glob(dir + "/upload-*"); len(records) != 1+len(f.keys(".node-mounts-tmp/")) {
				return fmt.Errorf("%d are recorded", len(records))
			}
			return nil
		})
		must(t, m.command.Process.Kill())
		if <-m.ended; f.openUploads() != 1 {
			t.Fatalf("%d uploads are open", f.openUploads())
		}
		start(t, s, e, "--cache-dir", dir)
		f.wantNoUploads(t)
		await.NoError(t, "the record is removed", func() error {
			if left, _ := filepath.Glob(dir + "/*"); len(left) > 1 { // the running daemon has its temporary directory
				return fmt.Errorf("left: %q", left)
			}
			return nil
		})
	})
}

func TestALogThatIsSyncedAgainAndAgainDelaysNoOtherWriter(t *testing.T) {
	f, m, file := startStream(t)
	log, err := os.Create(m.path("log"))
	must(t, errors.Join(err, file.Sync()))
	defer log.Close()
	ctx, stop := context.WithCancel(t.Context())
	var logging sync.WaitGroup
	defer logging.Wait()
	defer stop()
	logging.Go(func() {
		for ctx.Err() == nil {
			_, _ = log.WriteString("x")
			_ = log.Sync()
		}
	})
	must(t, m.add("file", "more", os.O_WRONLY|os.O_APPEND, 0))
	f.want(t, "file", append(pattern(largeFile), "more"...))
	// An unlinked file cannot be streamed.
	must(t, m.shell("exec 3>scratch; rm scratch; ! head -c 10M /dev/zero >&3"))
}

func TestAStreamThatIsBeingTruncatedHasNoHoles(t *testing.T) {
	f, m, file := startStream(t)
	must(t, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
	var readMeanwhile http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && path.Base(r.URL.Path) == "file" && !r.URL.Query().Has("uploadId") {
			read, data := make(chan int, 1), make([]byte, 16)
			go func() { n, _ := file.ReadAt(data, 2*smallPart); read <- n }()
			select {
			case n := <-read:
				if !bytes.HasPrefix(pattern(largeFile)[2*smallPart:], data[:n]) {
					t.Errorf("an evicted part reads as %x", data[:n])
				}
			case <-time.After(300 * time.Millisecond): // it waits for the truncation
			}
		}
		f.serve(w, r)
	}
	f.fault.Store(&readMeanwhile)
	must(t, os.Truncate(m.path("file"), 10))
}

func TestAFailedTruncateKeepsAStreamThatAwaitsItsRetry(t *testing.T) {
	f, m, file := startStream(t)
	var deny http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost || r.Method == http.MethodPut && !r.URL.Query().Has("uploadId") {
			f.refuse(w, http.StatusForbidden, "AccessDenied")
			return
		}
		f.serve(w, r)
	}
	f.fault.Store(&deny)
	if file.Close() == nil || os.Truncate(m.path("file"), 10) == nil {
		t.Error("a denied upload succeeds")
	}
	f.fault.Store(nil)
	f.wantNoUploads(t)
	f.want(t, "file", pattern(largeFile))
}
