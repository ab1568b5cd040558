package proxy

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newClient returns a client whose socket does not exist yet.
func newClient(t *testing.T) Client {
	return Client{Socket: filepath.Join(t.TempDir(), "store.sock"), Dir: ".", Timeout: time.Minute}
}

// startServer serves s at the client's socket, until the test ends or stop is called.
func startServer(t *testing.T, c Client, s storage.Storage) (stop func()) {
	t.Helper()
	listener, err := Listen(c.Socket)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	server := &Server{Storage: s, Observe: func(Call) {}, Log: slog.New(slog.DiscardHandler)}
	running.Go(func() { server.Serve(ctx, listener) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func serve(t *testing.T, s storage.Storage) Client {
	c := newClient(t)
	startServer(t, c, s)
	return c
}

// calls makes each kind of call on the file "file".
func calls(ctx context.Context, s storage.Storage) map[string]error {
	errs := map[string]error{}
	_, errs["read"] = s.ReadAt(ctx, "file", make([]byte, 8), 0)
	_, errs["list"] = s.List(ctx, "dir")
	_, errs["list all"] = s.ListAll(ctx, "dir")
	errs["write"] = storage.WriteFile(ctx, s, "new", []byte("content"))
	errs["copy"] = s.Copy(ctx, "file", "copy")
	errs["delete"] = s.Delete(ctx, "file")
	return errs
}

// expectPlainError fails unless err is one from which a caller concludes nothing about the store's files.
func expectPlainError(t *testing.T, doing string, err error) {
	t.Helper()
	hasMeaning := func(target error) bool { return errors.Is(err, target) }
	if slices.ContainsFunc([]error{nil, fs.ErrNotExist, fs.ErrExist, io.EOF, io.ErrUnexpectedEOF, storage.ErrFull}, hasMeaning) {
		t.Errorf("%s: got the error %v", doing, err)
	}
}

func TestTheProxyConforms(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) storage.Storage{
		"memory":    func(t *testing.T) storage.Storage { return serve(t, &storagetest.Memory{}) },
		"directory": func(t *testing.T) storage.Storage { return serve(t, storage.Local(t.TempDir())) },
		"a directory of a bucket": func(t *testing.T) storage.Storage {
			c := serve(t, storagetest.NewBucket())
			must(t, storage.WriteFile(t.Context(), c, "namespace-2/file", nil))
			c.Dir = "namespace"
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storagetest.Conformance(t, open)
		})
	}
}

func TestLargeFilesAndListingsArriveWhole(t *testing.T) {
	t.Parallel()
	memory := &storagetest.Memory{}
	c := serve(t, memory)
	content := make([]byte, maxRead+maxWrite+1)
	_, _ = rand.Read(content)
	must(t, storage.WriteFile(t.Context(), c, "file", content))
	got := make([]byte, len(content))
	n, err := c.ReadAt(t.Context(), "file", got, 1)
	if !bytes.Equal(got[:n], content[1:]) || !errors.Is(err, io.EOF) {
		t.Errorf("read %d of %d bytes: %v", n, len(content)-1, err)
	}

	const files = 3*entriesPerResponse + 1
	for i := range files {
		memory.Set(fmt.Sprintf("dir/%03d", i), nil)
	}
	memory.Set("dir/../foreign", nil)
	entries, err := c.List(t.Context(), "dir")
	if len(entries) != files || err != nil {
		t.Errorf("listed %d of %d files: %v", len(entries), files, err)
	}
}

func TestNoNameLeadsOutOfAClientsDirectory(t *testing.T) {
	t.Parallel()
	memory := &storagetest.Memory{}
	memory.Set("other/file", []byte("secret"))
	c := serve(t, memory)
	for dir, name := range map[string]string{"own": "../other/file", "own/..": "other/file", "": "other/file", "a": "/other/file"} {
		c.Dir = dir
		_, err := storage.ReadFile(t.Context(), c, name, 10)
		expectPlainError(t, "reading", err)
		_, err = c.List(t.Context(), filepath.Dir(name))
		expectPlainError(t, "listing", err)
		expectPlainError(t, "writing", storage.WriteFile(t.Context(), c, name+"2", nil))
		expectPlainError(t, "copying from it", c.Copy(t.Context(), name, "stolen"))
		expectPlainError(t, "copying to it", c.Copy(t.Context(), "file", name))
		expectPlainError(t, "deleting", c.Delete(t.Context(), name))
	}
}

func failing(err error) storage.Storage {
	return storagetest.Intercept(&storagetest.Memory{}, func(storagetest.Op, string, func() error) error { return err })
}

func TestErrorsKeepTheirIdentity(t *testing.T) {
	t.Parallel()
	for doing, err := range calls(t.Context(), serve(t, failing(fmt.Errorf("context: %w", storage.ErrFull)))) {
		if !errors.Is(err, storage.ErrFull) {
			t.Errorf("%s: got %v", doing, err)
		}
	}
	refusal := grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: "do this"}
	for doing, err := range calls(t.Context(), serve(t, failing(&refusal))) {
		if got, ok := errors.AsType[*grant.Refusal](err); !ok || *got != refusal {
			t.Errorf("%s: got %v", doing, err)
		}
	}
}

func TestNoOtherFailureLooksLikeAMissingFileOrItsEnd(t *testing.T) {
	t.Parallel()
	missing := newClient(t)
	missing.Timeout = time.Millisecond
	ended := newClient(t)
	ended.Timeout = time.Millisecond
	startServer(t, ended, &storagetest.Memory{})()
	for name, c := range map[string]Client{
		"without a socket":                missing,
		"after the proxy has ended":       ended,
		"if the bucket's connection ends": serve(t, failing(fmt.Errorf("reading a response: %w", io.EOF))),
	} {
		for doing, err := range calls(t.Context(), c) {
			expectPlainError(t, doing+" "+name, err)
		}
	}
}

// blocking is a storage whose reads of the file "blocks" return only when they are canceled.
type blocking struct {
	storagetest.Memory
	running atomic.Int32
}

func (b *blocking) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	if name != "blocks" {
		return b.Memory.ReadAt(ctx, name, p, offset)
	}
	b.running.Add(1)
	defer b.running.Add(-1)
	<-ctx.Done()
	return 0, ctx.Err()
}

func (b *blocking) awaitRunning(t *testing.T, n int32) {
	t.Helper()
	await.Until(t, fmt.Sprint(n, " running reads"), func() bool { return b.running.Load() == n })
}

func TestOnePodsHungCallsDelayNoOtherAndItsCancellationReachesTheBucket(t *testing.T) {
	t.Parallel()
	bucket := &blocking{}
	busy := serve(t, bucket)
	other := busy
	busy.Caller, other.Caller = "busy", "other"
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("the Pod is gone")
	var readers sync.WaitGroup
	for range 3 * maxCallsPerCaller {
		readers.Go(func() {
			if _, err := storage.ReadFile(ctx, busy, "blocks", 1); !errors.Is(err, cause) {
				t.Errorf("got %v", err)
			}
		})
	}
	bucket.awaitRunning(t, maxCallsPerCaller)
	bucket.Set("file", []byte("12345678"))
	for doing, err := range calls(t.Context(), other) {
		if err != nil {
			t.Errorf("%s: %v", doing, err)
		}
	}
	bucket.awaitRunning(t, maxCallsPerCaller)
	cancel(cause)
	readers.Wait()
	bucket.awaitRunning(t, 0)
}

func TestLargeReadsWaitForEachOtherAndSmallOnesDoNot(t *testing.T) {
	t.Parallel()
	for length, fit := range map[int]int32{smallRead + 1: maxLargeReads, 4 << 20: 32} {
		bucket := &blocking{}
		bucket.Set("record", []byte("x"))
		c := serve(t, bucket)
		ctx, cancel := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		for range fit + 2 {
			readers.Go(func() { _, _ = storage.ReadFile(ctx, c, "blocks", int64(length)) })
		}
		bucket.awaitRunning(t, fit)
		_, err := storage.ReadFile(t.Context(), c, "record", smallRead)
		must(t, err)
		bucket.awaitRunning(t, fit)
		cancel()
		readers.Wait()
	}
}

func TestALargeReadWaitsForOnlyOneOfEachOtherCaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLimits()
		var order []string
		var readers sync.WaitGroup
		end, err := l.awaitRead(t.Context(), "first", maxInFlight)
		must(t, err)
		for _, caller := range []string{"busy", "busy", "busy", "other"} {
			readers.Go(func() {
				if end, err := l.awaitRead(t.Context(), caller, maxInFlight); err == nil {
					order = append(order, caller)
					end()
				}
			})
			synctest.Wait()
		}
		end()
		readers.Wait()
		if want := []string{"busy", "other", "busy", "busy"}; !slices.Equal(order, want) {
			t.Errorf("the reads ran in the order %q", order)
		}
	})
}

// replaced is a storage whose first response breaks off, after which the file has other content.
type replaced struct {
	storagetest.Memory
	brokenOff []byte
}

func (r *replaced) Stream(ctx context.Context, part storage.Range, consume storage.Consumer) (int, error) {
	if err := consume(bytes.NewReader(r.brokenOff), part.Length); err == nil {
		return 0, errors.New("the consumer has missed that the content is incomplete")
	}
	return storage.Stream(ctx, &r.Memory, part, consume)
}

func TestARetryReplacesAllThatAReadHasReceived(t *testing.T) {
	t.Parallel()
	const length = 3 * readBuffer
	bucket := &replaced{brokenOff: bytes.Repeat([]byte("x"), length-1)}
	c := serve(t, bucket)
	_, err := storage.ReadFile(t.Context(), c, "file", length)
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a file that was deleted meanwhile: got %v", err)
	}
	for _, size := range []int{0, 1, readBuffer, readBuffer + 1, length} {
		want := make([]byte, size)
		_, _ = rand.Read(want)
		bucket.Set("file", want)
		if got, err := storage.ReadFile(t.Context(), c, "file", length); err != nil || !bytes.Equal(got, want) {
			t.Errorf("read %d bytes that are not the file's %d: %v", len(got), size, err)
		}
	}
}

func TestAHungCallTimesOut(t *testing.T) {
	t.Parallel()
	c := serve(t, &blocking{})
	c.Timeout = 10 * time.Millisecond
	_, err := storage.ReadFile(t.Context(), c, "blocks", 1)
	expectPlainError(t, "reading", err)
}

// A call that times out fails its whole save or restore, which then joins the same queue again.
func TestALargeTransferOutlastsTheQueueForTheBuffers(t *testing.T) {
	t.Parallel()
	const anHourInTheQueue = -time.Hour
	c := serve(t, &storagetest.Memory{})
	w, err := c.Create(t.Context(), "pack")
	must(t, err)
	defer w.Abort()
	w.(*writer).session.client.Timeout = anHourInTheQueue
	content := make([]byte, 2*maxWrite)
	_, err = w.Write(content)
	must(t, err)
	must(t, w.Commit())

	c.Timeout = anHourInTheQueue
	_, err = c.ReadAt(t.Context(), "pack", content, 0)
	must(t, err)
	_, err = c.ReadAt(t.Context(), "pack", content[:smallRead], 0)
	expectPlainError(t, "a small read, which waits for no large one", err)
}

func TestOnlyACommitCreatesAFile(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(w *writer, cancel, stopServer func()){
		"the client dies":    func(w *writer, _, _ func()) { _ = w.session.conn.Close() },
		"the client cancels": func(_ *writer, cancel, _ func()) { cancel() },
		"the proxy ends":     func(_ *writer, _, stopServer func()) { stopServer() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			memory := &storagetest.Memory{}
			c := newClient(t)
			stopServer := startServer(t, c, memory)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w, err := c.Create(ctx, "file")
			must(t, err)
			_, err = io.WriteString(w, "the first half")
			must(t, err)
			interrupt(w.(*writer), cancel, stopServer)
			expectPlainError(t, "committing", w.Commit())
			await.Until(t, "the partial file is discarded", func() bool { return len(memory.Files()) == 0 })
		})
	}
}

func TestAFileWhoseWriteHasFailedIsNotCommitted(t *testing.T) {
	t.Parallel()
	memory := &storagetest.Memory{}
	c := serve(t, storagetest.Intercept(memory, func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Write {
			return errors.New("the bucket is gone")
		}
		return perform()
	}))
	w, err := c.Create(t.Context(), "file")
	must(t, err)
	_, err = io.WriteString(w, "content")
	expectPlainError(t, "writing", err)
	expectPlainError(t, "committing", w.Commit())
	if files := memory.Files(); len(files) > 0 {
		t.Errorf("the files are %q", files)
	}
}

func TestAReadOutlastsARestartOfTheProxy(t *testing.T) {
	t.Parallel()
	c := newClient(t)
	before := &blocking{}
	stop := startServer(t, c, before)
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() {
		if content, err := storage.ReadFile(t.Context(), c, "blocks", 10); string(content) != "content" {
			t.Errorf("got %q: %v", content, err)
		}
	})
	before.awaitRunning(t, 1)
	stop()
	after := &storagetest.Memory{}
	after.Set("blocks", []byte("content"))
	startServer(t, c, after)
}
