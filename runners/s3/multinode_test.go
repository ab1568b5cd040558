package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/await"
)

// What several nodes and ordinary programs do, and what a user has afterwards. A second
// node is a second mount of the bucket, or the server's own files.

// nodes starts a server with the given keys, and mounts its bucket twice.
func nodes(t *testing.T, keys ...string) (s *server, a, b *mount) {
	t.Helper()
	s = startServer(t)
	for _, key := range keys {
		s.put(key, []byte("0\n"))
	}
	e := startEndpoint(t, s.Credentials)
	return s, start(t, s, e), start(t, s, e)
}

// An open without O_TRUNC must keep the content.
func TestOpeningAFileThatAnotherNodeCreatedDoesNotTruncateIt(t *testing.T) {
	for _, script := range []string{"touch file", "exec 3<>file", "flock file true", "dd if=/dev/null of=file conv=notrunc status=none"} {
		t.Run(script, func(t *testing.T) {
			s, a, b := nodes(t)
			b.names("")
			a.write("file", "the result of a day")
			_ = b.shell(script) // it may fail
			s.wantObject("file", "the result of a day")
		})
	}
}

func TestADatabaseThatAnotherNodeCreatedStays(t *testing.T) {
	program := assets.Shell(t, "sqlite", "sqlite3")
	s, a, b := nodes(t)
	b.names("")
	must(t, a.shell(program+" db 'create table t(x); insert into t values (42)'"))
	before := len(s.object("db"))
	t.Log(b.shell(program + " db 'select * from t'"))
	if after := len(s.object("db")); after != before {
		t.Errorf("a query on another node left %d bytes of %d", after, before)
	}
}

// A program keeps its database open, and changes it after another node has. Where that fails halfway,
// SQLite leaves a journal, and the next process rolls the old pages back.
func TestADatabaseThatAnotherNodeHasChangedStays(t *testing.T) {
	program := assets.Shell(t, "sqlite", "sqlite3")
	_, a, b := nodes(t)
	must(t, a.shell(program+" db 'create table t(x); insert into t values (0)'"))
	fill := program + " " + b.path("db") + " 'insert into t select value from generate_series(1, 5000)'"
	t.Log(a.shell(program + ` db 'select * from t' ".system ` + fill + `; sleep 1.1" 'update t set x = 1'`)) // it fails
	must(t, b.shell(`test "$(`+program+` db 'select count(*) from t')" = 5001`))
}

// A program works in a directory that another client empties and fills again.
func TestWritesInADirectoryThatBrieflyVanishedAreUploaded(t *testing.T) {
	s := startServer(t)
	s.put("job/state", []byte("0"))
	m := startWithShortTTL(t, s)
	dir, err := unix.Open(m.path("job"), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(dir)
	await.Expiry(shortListingTTL)
	known, err := unix.Openat(dir, "state", unix.O_RDONLY, 0)
	must(t, err)
	must(t, unix.Close(known))
	must(t, os.RemoveAll(filepath.Join(s.dir, "job")))
	t.Logf("the root has %q", m.names(""))
	s.put("job/state", []byte("0"))
	for i := range 5 {
		want := fmt.Sprint("state ", i+1)
		fd, err := unix.Openat(dir, "state", unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC, 0o644)
		if err == nil {
			_, err = unix.Write(fd, []byte(want))
			if synced := unix.Fsync(fd); err == nil {
				err = synced
			}
			if closed := unix.Close(fd); err == nil {
				err = closed
			}
		}
		if err != nil {
			t.Logf("write %d: %v", i+1, err)
			continue
		}
		s.wantObject("job/state", want)
		await.Expiry(shortListingTTL + minKernelTTL)
	}
	must(t, m.command.Process.Signal(syscall.SIGTERM))
	t.Log("exit status", m.wait(callTime))
	t.Logf("in the end the object is %q", s.object("job/state"))
}

// A program reads a directory file by file, and comes to one that was changed under a lock.
func TestReadsUnderALockUseNoEarlierPrefetch(t *testing.T) {
	_, a, b := nodes(t, "a", "counter")
	b.names("")
	must(t, os.Mkdir(a.path("lock"), 0o755))
	b.wantContent("a", "0\n")
	a.write("counter", "1\n")
	must(t, os.Remove(a.path("lock")))
	must(t, os.Mkdir(b.path("lock"), 0o755))
	b.wantContent("counter", "1\n")
}

// The kernel still knows the directory, and this program that it is gone.
func TestADirectoryThatAnotherNodeHasRemovedIsGone(t *testing.T) {
	_, a, b := nodes(t, "run/deep/file")
	b.names("run")
	b.wantContent("run/deep/file", "0\n")
	must(t, os.RemoveAll(a.path("run")))
	await.Expiry(negativeTTL)
	_, _ = os.Stat(b.path("missing")) // lists the directory again
	must(t, b.shell("rm -rf run"))
	must(t, b.shell("mkdir run; touch run/new"))
	if got := b.names("run"); got != "new" {
		t.Errorf("the new directory has %q", got)
	}
}

// What mv(1) does to a directory that it takes to another filesystem: copy, and remove all that is there.
func TestCopyingADirectoryIncludesAnotherNodesFiles(t *testing.T) {
	_, a, b := nodes(t, "run/one")
	b.names("run")
	a.write("run/report", "precious")
	await.Expiry(negativeTTL)
	if got := b.names("run"); got != "one report" {
		t.Errorf("got %q", got)
	}
}

// The directory may have been a lock.
func TestRemovingAMissingFileCreatesNoDirectory(t *testing.T) {
	s, a, b := nodes(t, "run/file")
	b.wantContent("run/file", "0\n")
	must(t, os.RemoveAll(a.path("run")))
	t.Log(os.Remove(b.path("run/file")))
	if s.has("run") {
		t.Error("the directory is there again")
	}
}

// docs/reference/buckets.md promises that mkdir works as a lock, and close-to-open consistency.
func TestNodesCanShareACounterUnderALock(t *testing.T) {
	s, a, b := nodes(t, "counter")
	for i := range 6 {
		m := []*mount{a, b}[i%2]
		must(t, os.Mkdir(m.path("lock"), 0o755))
		text, err := os.ReadFile(m.path("counter"))
		must(t, err)
		n, err := strconv.Atoi(strings.TrimSpace(string(text)))
		must(t, err)
		m.write("counter", fmt.Sprint(n+1))
		m.wantContent("counter", fmt.Sprint(n+1)) // programs look at what they wrote
		must(t, os.Remove(m.path("lock")))
	}
	s.wantObject("counter", "6")
}

// What gzip, mv between directories and logrotate do: read, write elsewhere, remove.
func TestAnotherNodesAppendIsNotRemovedUnread(t *testing.T) {
	for what, script := range map[string]string{"gzip": "gzip log; zcat log.gz", "mv": "mv folder moved; cat moved/log"} {
		t.Run(what, func(t *testing.T) {
			name := map[string]string{"gzip": "log", "mv": "folder/log"}[what]
			_, a, b := nodes(t, name)
			b.wantContent(name, "0\n")
			must(t, a.add(name, "1\n", os.O_APPEND|os.O_WRONLY, 0))
			command := exec.Command("sh", "-ec", script)
			command.Dir = b.dir
			out, err := command.CombinedOutput()
			if err != nil { // mv(1) sees that it is another file now
				b.wantContent(name, "0\n1\n")
			} else if string(out) != "0\n1\n" {
				t.Errorf("got %q", out)
			}
		})
	}
}

// A job fails on a node with a broken network, and succeeds on another one.
func TestAFailedUploadIsNotRetriedOverANewerFile(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	p, url := startInterceptor(t, s)
	broken, good := start(t, s, e, "--endpoint-url", url), start(t, s, e)
	p.serveErrorPages("PUT")
	if err := broken.add("result", "half a res", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0); err == nil {
		t.Fatal("the upload succeeded")
	}
	good.write("result", "the whole result")
	p.serveErrorPages()
	broken.finishRetries()
	s.wantObject("result", "the whole result")
}

// sync(1) opens a file to read, and so do databases.
func TestFsyncOfAReadOnlyDescriptorUploads(t *testing.T) {
	s, m := mountBucket(t)
	w, err := os.Create(m.path("file"))
	must(t, err)
	defer w.Close()
	r, err := os.Open(m.path("file"))
	must(t, err)
	defer r.Close()
	_, err = w.WriteString("content")
	must(t, err)
	must(t, r.Sync())
	s.wantObject("file", "content")
}

func TestSyncReportsAnEarlierFailedClose(t *testing.T) {
	s, m := mountBucket(t)
	s.fault("unavailable")
	if err := m.add("file", "content", os.O_CREATE|os.O_WRONLY, 0); err == nil {
		t.Fatal("the upload succeeded")
	}
	if err := m.shell("sync file"); err == nil && !s.has("file") {
		t.Error("sync returned 0, and the file is not stored")
	}
}

// Shells ignore the result of close, so docs/reference/buckets.md recommends sync.
func TestSyncReportsADiscardedAppend(t *testing.T) {
	s, a, b := nodes(t, "log")
	f, err := os.OpenFile(b.path("log"), os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteString("mine\n")
	must(t, err)
	must(t, a.add("log", "theirs\n", os.O_APPEND|os.O_WRONLY, 0))
	_ = f.Close() // it fails
	if err := b.shell("sync log"); err == nil && !strings.Contains(string(s.object("log")), "mine") {
		t.Errorf("sync returned 0, and the object is %q", s.object("log"))
	}
}

// The same for numpy.memmap, which closes its descriptor at once.
func TestSyncReportsADiscardedMmapWrite(t *testing.T) {
	s, a, b := nodes(t, "data")
	f := b.openToWrite("data")
	data, err := unix.Mmap(int(f.Fd()), 0, 2, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	must(t, f.Close())
	copy(data, "1")
	a.write("data", "2\n")
	must(t, unix.Munmap(data))
	if err := b.shell("sync data"); err == nil {
		t.Errorf("sync returned 0, and the object is %q", s.object("data"))
	}
}

// A program has a log open for days to append to it, and so has one on another node.
func TestALogHasTheLinesOfAllNodes(t *testing.T) {
	for what, do := range map[string]func(m *mount) error{
		"after it was emptied": func(m *mount) error {
			return errors.Join(os.Rename(m.path("log.new"), m.path("log")), os.WriteFile(m.path("log"), nil, 0))
		},
		"after it was renamed": func(m *mount) error { return os.Rename(m.path("log.new"), m.path("log")) },
	} {
		t.Run(what, func(t *testing.T) {
			s, a, b := nodes(t)
			log, err := os.OpenFile(a.path("log.new"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
			must(t, err)
			defer log.Close()
			must(t, do(a))
			must(t, log.Sync())
			await.Expiry(2 * negativeTTL)
			must(t, b.add("log", "of b\n", os.O_APPEND|os.O_WRONLY, 0))
			_, err = log.WriteString("of a\n")
			t.Log(errors.Join(err, log.Sync())) // it may fail
			if got := string(s.object("log")); !strings.Contains(got, "of b\n") {
				t.Errorf("the line of b is gone: %q", got)
			}
		})
	}
}

func TestAnExtendedFileReadsAtItsNewLength(t *testing.T) {
	s := startServer(t)
	for _, name := range []string{"a", "b", "c"} {
		s.put(name, []byte("0123456789"))
	}
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.names("")
	m.wantContent("a", "0123456789")
	must(t, syscall.Truncate(m.path("b"), 20))
	m.wantContent("b", "0123456789"+strings.Repeat("\x00", 10))
	must(t, syscall.Truncate(m.path("c"), 0))
	must(t, syscall.Truncate(m.path("c"), 10))
	m.wantContent("c", strings.Repeat("\x00", 10))
}

// slowResponses delays the responses to listings of the root.
type slowResponses struct {
	*interceptor
	mu    sync.Mutex
	came  chan struct{}
	until chan struct{}
}

func (p *slowResponses) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	came, until := p.came, p.until
	p.mu.Unlock()
	query := r.URL.Query()
	if until == nil || r.Method != http.MethodGet || query.Get("list-type") == "" || query.Get("prefix") != "" || query.Get("max-keys") == "1" {
		p.interceptor.ServeHTTP(w, r)
		return
	}
	resp := httptest.NewRecorder()
	p.interceptor.ServeHTTP(resp, r)
	select {
	case came <- struct{}{}:
	default:
	}
	<-until
	for name, values := range resp.Header() {
		w.Header()[name] = values
	}
	w.WriteHeader(resp.Code)
	_, _ = w.Write(resp.Body.Bytes())
}

// Listing many names takes seconds. Meanwhile the only file of a directory is replaced.
func TestADirectoryWhoseOnlyFileIsReplacedStays(t *testing.T) {
	s := startServer(t)
	s.put("job/state", []byte("0"))
	p := &slowResponses{interceptor: newInterceptor(s)}
	proxy := httptest.NewServer(p)
	defer proxy.Close()
	m := prepare(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	m.command.Env = append(m.command.Env, shortTTLVariable+"=1")
	m.begin()
	m.names("")
	await.Expiry(shortListingTTL)
	m.wantContent("job/state", "0")
	dir, err := unix.Open(m.path("job"), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	must(t, err)
	defer unix.Close(dir)
	must(t, unix.Unlinkat(dir, "state", 0))
	if s.has("job") {
		t.Log("the server keeps the directory")
	}
	came, until := make(chan struct{}, 1), make(chan struct{})
	p.mu.Lock()
	p.came, p.until = came, until
	p.mu.Unlock()
	await.Expiry(shortListingTTL)
	listed := make(chan string, 1)
	go func() { listed <- m.names("") }()
	select {
	case <-came:
	case <-time.After(testTimeout):
		t.Fatal("the root is not listed")
	}
	write := func(text string) error {
		fd, err := unix.Openat(dir, "state", unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC, 0o644)
		if err != nil {
			return err
		}
		_, err = unix.Write(fd, []byte(text))
		must(t, err)
		return unix.Close(fd)
	}
	must(t, write("1"))
	s.wantObject("job/state", "1")
	p.mu.Lock()
	p.came, p.until = nil, nil
	p.mu.Unlock()
	close(until)
	t.Logf("listed: %q", <-listed)
	if err := write("2"); err == nil {
		s.wantObject("job/state", "2")
	}
	m.wantContent("job/state", "2")
}

// refusesOnce responds to the first request of a method with an S3 error.
func refusesOnce(t *testing.T, s *server, method string, status int, code string) (url string) {
	var once sync.Once
	return intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		refuses := false
		if r.Method == method {
			once.Do(func() { refuses = true })
		}
		if !refuses {
			p.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/xml")
		w.WriteHeader(status)
		fmt.Fprintf(w, `<?xml version="1.0" encoding="UTF-8"?><Error><Code>%s</Code><Message>Try again.</Message></Error>`, code)
	})
}

// conflict returns the error with which AWS responds to concurrent requests for one key.
func conflict(t *testing.T, s *server, method string) (url string) {
	return refusesOnce(t, s, method, http.StatusConflict, "ConditionalRequestConflict")
}

// A session may end while a request is on its way; the next one is there already.
func TestARequestIsRetriedIfItsSessionExpiresInFlight(t *testing.T) {
	s := startServer(t)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", refusesOnce(t, s, "PUT", http.StatusBadRequest, "ExpiredToken"))
	if err := m.add("log", "one\n", os.O_CREATE|os.O_WRONLY, 0); err != nil {
		t.Error(err)
	}
	s.wantObject("log", "one\n")
}

func TestASpuriousConflictLosesNothing(t *testing.T) {
	s := startServer(t)
	s.put("log", []byte("one\n"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", conflict(t, s, "PUT"))
	if err := m.add("log", "two\n", os.O_APPEND|os.O_WRONLY, 0); err != nil {
		t.Error(err)
	}
	s.wantObject("log", "one\ntwo\n")
}

func TestAConflictLeavesNoOldName(t *testing.T) {
	s := startServer(t)
	s.put("new", []byte("job"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", conflict(t, s, "DELETE"))
	if err := os.Rename(m.path("new"), m.path("done")); err == nil && s.has("new") {
		t.Error("rename returned 0, and the old name is there")
	}
}

func TestRenamingAFileThatAnotherNodeReplacedSendsFewRequests(t *testing.T) {
	s, a, b := nodes(t, "f")
	b.wantContent("f", "0\n")
	a.write("f", "1\n")
	var before, after map[string]int
	s.control("GET", "/stats", &before)
	must(t, os.Rename(b.path("f"), b.path("g")))
	s.control("GET", "/stats", &after)
	if copies := after["copy"] - before["copy"]; copies > 3 {
		t.Errorf("the server got %d copy requests", copies)
	}
}

func TestAFailedRenameLeavesTheTargetIntact(t *testing.T) {
	s := startServer(t)
	s.put("a", []byte("a"))
	s.put("b", []byte("b"))
	p, url := startInterceptor(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	f, err := os.OpenFile(m.path("b"), os.O_WRONLY|os.O_TRUNC, 0)
	must(t, err)
	writeAt(t, f, "written to b", 0)
	p.serveErrorPages("DELETE")
	if err := os.Rename(m.path("a"), m.path("b")); err == nil {
		t.Fatal("it returned 0")
	}
	p.serveErrorPages()
	if err := f.Sync(); err == nil {
		s.wantObject("b", "written to b")
	}
	if err := f.Close(); err == nil {
		s.wantObject("b", "written to b")
	}
}

// A rename fails, and another node does it. A program here still has the old file open.
func TestARenameThatAnotherNodeHasDoneStays(t *testing.T) {
	s, a, b := nodes(t, "conf")
	a.write("conf.new", "a day's work")
	await.Expiry(2 * negativeTTL)
	f := a.openToWrite("conf")
	writeAt(t, f, "1", 0)
	s.control("POST", "/fault?kind=unavailable&operation=copy", nil)
	if err := os.Rename(a.path("conf.new"), a.path("conf")); err == nil {
		t.Fatal("it worked")
	}
	s.clearFaults()
	must(t, os.Rename(b.path("conf.new"), b.path("conf")))
	_ = f.Close() // it fails
	s.wantObject("conf", "a day's work")
}

// Uploaded directories have no object of their own.
func TestMkdirOfADirectoryThatAnotherNodeFilledHidesNothing(t *testing.T) {
	s := startServer(t)
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.names("")
	s.put("out/part-1", []byte("1"))
	err := os.Mkdir(m.path("out"), 0o755)
	t.Log("mkdir:", err)
	if got := m.names("out"); got != "part-1" {
		t.Errorf("the directory has %q", got)
	}
	_ = m.shell("touch out/part-1")
	s.wantObject("out/part-1", "1")
}

// One process reads a large file, and another gets ENOSPC when it tries to change it.
func TestAWriteToAFullCacheDisturbsNoReader(t *testing.T) {
	s := startServer(t)
	content := pattern(30 << 20)
	s.put("large", content)
	m, _ := mountWithSmallCache(t, s)
	f, err := os.Open(m.path("large"))
	must(t, err)
	defer f.Close()
	must(t, readAt(f, content[:100], 0))
	if err := m.add("large", "x", os.O_APPEND|os.O_WRONLY, 0); err == nil {
		t.Fatal("the write succeeded despite a full cache")
	}
	must(t, readAt(f, content[25<<20:25<<20+100], 25<<20))
}

// A writable descriptor that never writes must not hide other nodes' changes.
func TestAnIdleDescriptorHidesNoNewerFile(t *testing.T) {
	s := startServer(t)
	s.put("config", []byte("old"))
	m := startWithShortTTL(t, s)
	m.openToWrite("config")
	m.wantContent("config", "old")
	s.put("config", []byte("new"))
	await.Expiry(2 * afterTTL)
	m.names("")
	m.wantContent("config", "new")
	must(t, os.Remove(filepath.Join(s.dir, "config")))
	await.Expiry(2 * afterTTL)
	if got := m.names(""); got != "" {
		t.Errorf("it was removed, and there is %q", got)
	}
}

// The kernel still knows the file that was there, and the program does not.
//
//soak:also filesystems
func TestTruncateThatReturnsZeroTruncates(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("old"))
	s.put("other", []byte("other"))
	m := startWithShortTTL(t, s)
	for range sample(20) {
		s.put("file", []byte("old"))
		await.SimulatedLatency(700 * time.Millisecond) // so that the listing expires before the kernel's entry
		m.write("file", "mine")
		_, err := os.Stat(m.path("file"))
		must(t, err)
		s.put("file", []byte("theirs"))
		await.Expiry(shortListingTTL - 600*time.Millisecond)
		_, _ = os.Stat(m.path("missing")) // lists the directory again
		if err := syscall.Truncate(m.path("file"), 0); err == nil {
			if got := s.object("file"); len(got) != 0 {
				t.Fatalf("truncate returned 0, and the object is %q", got)
			}
		}
	}
}

// A copy on the server keeps the metadata, by which an upload is known.
func TestARestoredVersionIsNotReplacedByAPartialUpdate(t *testing.T) {
	s, m, _ := nodes(t, "log")
	onServer := func(command ...string) {
		t.Helper()
		c := exec.Command(command[0], command[1:]...)
		c.Dir = s.dir
		must(t, c.Run())
	}
	f := m.openToWrite("log")
	writeAt(t, f, "good", 0)
	must(t, f.Sync())
	onServer("cp", "-a", "log", "backup")
	writeAt(t, f, "bad, bad", 0)
	must(t, f.Sync())
	onServer("mv", "backup", "log")
	writeAt(t, f, "BAD", 0)
	if err := f.Sync(); err == nil {
		t.Error("a change to a part of another version was stored")
	}
	s.wantObject("log", "good")
}

// Files are fetched before they are opened.
func TestTheFirstOpenReadsTheCurrentObject(t *testing.T) {
	s := startServer(t)
	for i := range 3 {
		s.put(fmt.Sprint("part-", i), []byte("old"))
	}
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.names("")
	m.wantContent("part-0", "old")
	s.put("part-1", []byte("new"))
	await.Expiry(prefetchTTL)
	m.wantContent("part-1", "new")
}

// A process that failed to take the lock cleans up, as git does.
func TestALockThatAnotherNodeHoldsStays(t *testing.T) {
	s, a, b := nodes(t)
	b.names("")
	take := func(m *mount) (*os.File, error) {
		return os.OpenFile(m.path("index.lock"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	}
	first, err := take(a)
	must(t, err)
	must(t, first.Close())
	second, err := take(b)
	if err != nil {
		return
	}
	t.Error("both have the lock")
	if err := second.Close(); err != nil {
		t.Log("the second close:", err)
		_ = os.Remove(second.Name())
	}
	if !s.has("index.lock") {
		t.Error("the lock of the first is gone")
	}
}

// Some programs make their pid file so, and empty it before they write.
func TestAnExclusivelyCreatedFileReplacesNothingAfterTruncation(t *testing.T) {
	s, a, b := nodes(t)
	f, err := os.OpenFile(a.path("pid"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	must(t, err)
	must(t, f.Truncate(0))
	b.write("pid", "of b")
	writeAt(t, f, "of a", 0)
	if f.Close() == nil {
		t.Error("close returned 0, and both have made it")
	}
	s.wantObject("pid", "of b")
}

// On a single node, the response to one process's open arrives after another has uploaded the file.
func TestOpeningAFileDoesNotDisturbItsWriter(t *testing.T) {
	s := startServer(t)
	s.put("status", []byte("old"))
	p, url := startInterceptor(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	late := p.hold(t, "HEAD")
	opened := make(chan error, 1)
	go func() {
		f, err := os.OpenFile(m.path("status"), os.O_RDWR, 0)
		if err == nil {
			err = f.Close()
		}
		opened <- err
	}()
	<-late.came
	p.pass()
	f, err := os.OpenFile(m.path("status"), os.O_WRONLY|os.O_TRUNC, 0)
	must(t, err)
	writeAt(t, f, "one", 0)
	must(t, f.Sync())
	writeAt(t, f, " two", 3)
	late.wake()
	t.Log("the other open:", <-opened)
	if err := f.Close(); err != nil {
		t.Error(err)
	}
	s.wantObject("status", "one two")
}

// withLatency is a proxy that delays each request by up to 60 ms, like a server in another region.
func withLatency(t *testing.T, s *server) (url string) {
	random := sharedRand(t)
	wait := func() { await.SimulatedLatency(time.Duration(random.IntN(30)) * time.Millisecond) }
	return intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		wait()
		p.ServeHTTP(w, r)
		wait()
	})
}

// The same race with random delays: a program saves its state while others open it.
//
//soak:also filesystems
func TestAProcessCanSaveItsStateWhileOthersReadIt(t *testing.T) {
	for what, flags := range map[string]int{"to read": os.O_RDONLY, "to append": os.O_WRONLY | os.O_APPEND} {
		t.Run(what, func(t *testing.T) {
			s := startServer(t)
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", withLatency(t, s))
			m.write("state", "0")
			done := make(chan struct{})
			var others sync.WaitGroup
			for range 4 {
				others.Go(func() {
					for {
						select {
						case <-done:
							return
						default:
						}
						if f, err := os.OpenFile(m.path("state"), flags, 0); err == nil {
							_, _ = f.Read(make([]byte, 10))
							_ = f.Close()
						}
					}
				})
			}
			failed, saves := 0, 0
			for start := time.Now(); time.Since(start) < sample(10*time.Second); saves++ {
				if err := os.WriteFile(m.path("state"), []byte(fmt.Sprint(saves)), 0o644); err != nil {
					if failed++; failed == 1 {
						t.Log(err)
					}
				}
			}
			close(done)
			others.Wait()
			if failed > 0 {
				t.Errorf("%d of %d saves failed", failed, saves)
			}
		})
	}
}

// The kernel has seen the first version, this program the second one since, and the store has the
// third.
func TestAFileThatWasReplacedTwiceIsOpened(t *testing.T) {
	s, _, m := nodes(t, "log")
	m.wantContent("log", "0\n")
	s.put("log", []byte("0\n1\n"))
	await.Expiry(negativeTTL)
	_, _ = os.Stat(m.path("missing")) // lists the directory again
	s.put("log", []byte("0\n1\n2\n"))
	must(t, m.add("log", "3\n", os.O_APPEND|os.O_WRONLY, 0))
	s.wantObject("log", "0\n1\n2\n3\n")
}

// A close conflicts with another node's upload while the directory is being listed. The listing is
// outdated for that name, which does not mean that the file is gone.
func TestAFileThatIsReplacedDuringAListingIsThere(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("old"))
	p, url := startInterceptor(t, s)
	e := startEndpoint(t, s.Credentials)
	other, m := start(t, s, e), start(t, s, e, "--endpoint-url", url)
	f := m.openToWrite("f")
	writeAt(t, f, "new", 0)
	other.write("f", "of another node")
	await.Expiry(2 * negativeTTL) // the cached listing expires
	listing, listed := p.hold(t, "GET"), make(chan error)
	go func() {
		_, err := os.ReadDir(m.dir)
		listed <- err
	}()
	<-listing.came
	p.pass()
	if f.Close() == nil {
		t.Error("close returned 0, and another node has replaced the file")
	}
	listing.wake()
	must(t, <-listed)
	m.wantContent("f", "of another node")
}

// The same, and a program goes through a directory file by file.
func TestAFileReplacedDuringReaddirIsListed(t *testing.T) {
	s := startServer(t)
	for i := range 600 {
		s.put(fmt.Sprintf("file-%03d", i), []byte("x"))
	}
	m := start(t, s, startEndpoint(t, s.Credentials))
	dir, err := os.Open(m.dir)
	must(t, err)
	defer dir.Close()
	_, err = dir.ReadDir(1)
	must(t, err)
	f := m.openToWrite("file-599")
	writeAt(t, f, "y", 0)
	s.put("file-599", []byte("of another node"))
	_ = f.Close() // it fails
	if rest, err := dir.ReadDir(-1); err != nil || len(rest) != 599 {
		t.Errorf("of 599 more files there are %d: %v", len(rest), err)
	}
}

// During each listing, another node replaces a file, and a local reader detects it.
func TestAListingFinishesDespiteConstantReplacements(t *testing.T) {
	s := startServer(t)
	const files = 10
	content := pattern(4 << 20)
	open := make(chan *os.File, files)
	replace := func() {
		select {
		default:
		case f := <-open:
			s.put(filepath.Base(f.Name()), []byte("new"))
			if readAt(f, content[3<<20:3<<20+100], 3<<20) == nil {
				t.Error("what was replaced can be read")
			}
		}
	}
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("max-keys") == fmt.Sprint(objectstore.PageSize) {
			replace()
		}
		p.ServeHTTP(w, r)
	})
	for i := range files {
		s.put(fmt.Sprint(i), content)
	}
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	var all []*os.File
	for i := range files {
		f, err := os.Open(m.path(fmt.Sprint(i)))
		must(t, err)
		defer f.Close()
		must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM))
		all = append(all, f)
	}
	for _, f := range all {
		open <- f
	}
	replace() // invalidates the cached listing
	m.names("")
	if len(open) < files/2 {
		t.Errorf("the directory was listed %d times", files-len(open)-1)
	}
}

// Several processes of one node append to one log, each with its own open and close.
//
//soak:also filesystems
func TestEveryLineThatWasAppendedIsThere(t *testing.T) {
	s := startServer(t)
	s.put("log", []byte("first\n"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", withLatency(t, s))
	m.names("")
	var (
		all    sync.WaitGroup
		mu     sync.Mutex
		want   = map[string]bool{}
		failed int
	)
	random := sharedRand(t)
	for writer := range 4 {
		all.Go(func() {
			for i := range 50 {
				line := fmt.Sprintf("%d %d\n", writer, i)
				err := m.add("log", line, os.O_APPEND|os.O_WRONLY, 0)
				mu.Lock()
				if err == nil {
					want[line] = true
				} else {
					failed++
				}
				mu.Unlock()
				await.SimulatedLatency(time.Duration(random.IntN(50)) * time.Millisecond)
			}
		})
	}
	all.Wait()
	got := string(s.object("log"))
	lost := 0
	for line := range want {
		if !strings.Contains(got, "\n"+line) {
			lost++
		}
	}
	if lost > 0 || failed > 0 {
		t.Errorf("of 200 lines, %d were refused, and %d were accepted and are lost", failed, lost)
	}
}

// Every job that runs on many nodes does this.
func TestMkdirAllAcceptsADirectoryThatAnotherNodeJustCreated(t *testing.T) {
	_, a, b := nodes(t)
	b.names("")
	must(t, a.shell("mkdir -p runs/1"))
	must(t, b.shell("mkdir -p runs/2; ls runs/1"))
}

func TestAFileThatAnotherNodeCreatedIsFoundWithinSeconds(t *testing.T) {
	_, a, b := nodes(t)
	b.names("")
	a.write("result", "42")
	await.Expiry(negativeTTL)
	b.wantContent("result", "42")
}

// The shell closes its copy before the command writes, and each command its own.
func TestTheLastOfTwoRedirectionsWins(t *testing.T) {
	s, a, b := nodes(t)
	var both sync.WaitGroup
	for _, m := range []*mount{a, b} {
		both.Go(func() { must(t, m.shell("{ echo one; sleep 0.3; /bin/echo two; } >file")) })
	}
	both.Wait()
	s.wantObject("file", "one\ntwo\n")
}

// A file that gets the name that it has, while another node replaces it.
//
//soak:also filesystems
func TestRenamingAFileToItselfDoesNotDeadlock(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("0"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	end := time.Now().Add(sample(3 * time.Second))
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for time.Now().Before(end) {
				_, _ = os.ReadFile(m.path("file"))
			}
		})
		all.Go(func() {
			for time.Now().Before(end) {
				_ = os.Rename(m.path("file"), m.path("file"))
			}
		})
	}
	for time.Now().Before(end) {
		s.put("file", []byte(time.Now().String()))
	}
	_ = within(t, callTime, "all of it", func() error { all.Wait(); return nil })
}
