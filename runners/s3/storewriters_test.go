package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// multipartFileSize is large enough for a multipart upload, and fits in the default cache.
const multipartFileSize = 17 << 20

// Writers that take turns need no condition from the store: comparing before the write is enough.
func TestStoresProtectWritersThatTakeTurns(t *testing.T) {
	forEachStore(t, func(t *testing.T, s *realStore) {
		for _, c := range []struct {
			name string
			run  func(p storePrefix, a, b *mount)
		}{
			{"one mkdir wins", mkdirInTurn},
			{"no append is lost", func(p storePrefix, a, b *mount) { appendInTurn(p, a, b, 10) }},
			{"no append to a large file is lost", func(p storePrefix, a, b *mount) { appendInTurn(p, a, b, multipartFileSize) }},
			{"one O_EXCL wins", createInTurn},
			{"mv -n replaces nothing", renameInTurn},
		} {
			t.Run(c.name, func(t *testing.T) {
				p := s.newPrefix(t)
				c.run(p, p.mount(), p.mount())
				p.wantNoLeftovers()
			})
		}
	})
}

// cacheAbsence makes a mount cache that a name is free, so that only the store can contradict it.
func (m *mount) cacheAbsence(name string) {
	m.t.Helper()
	m.names("")
	if _, err := os.Stat(m.path(name)); !errors.Is(err, os.ErrNotExist) {
		m.t.Fatalf("stat %s: got %v, want ENOENT", name, err)
	}
}

func (m *mount) openWith(name string, flags int) *os.File {
	m.t.Helper()
	f, err := os.OpenFile(m.path(name), flags, 0o644)
	must(m.t, err)
	m.t.Cleanup(func() { f.Close() })
	return f
}

// writeWith opens a file with additional flags, writes to it and closes it.
func (m *mount) writeWith(name string, flags int, content string) error {
	f, err := os.OpenFile(m.path(name), os.O_WRONLY|flags, 0o644)
	if err != nil {
		return err
	}
	return writeThenClose(f, content)
}

func writeThenClose(f *os.File, content string) error {
	_, err := f.WriteString(content)
	return cmp.Or(err, f.Close())
}

// renameNoReplace is the system call of `mv -n`.
func (m *mount) renameNoReplace(from, to string) error {
	return unix.Renameat2(unix.AT_FDCWD, m.path(from), unix.AT_FDCWD, m.path(to), unix.RENAME_NOREPLACE)
}

// isLostRace reports whether an error means that another writer was faster.
func isLostRace(err error) bool {
	return errors.Is(err, syscall.EEXIST) || errors.Is(err, syscall.ESTALE)
}

func mkdirInTurn(p storePrefix, a, b *mount) {
	for i := range 3 {
		name := fmt.Sprint("lock", i)
		b.cacheAbsence(name)
		must(p.t, os.Mkdir(a.path(name), 0o755))
		if err := os.Mkdir(b.path(name), 0o755); !errors.Is(err, syscall.EEXIST) {
			p.t.Errorf("the second mkdir: got %v, want EEXIST", err)
		}
	}
}

func appendInTurn(p storePrefix, a, b *mount, size int) {
	old := string(pattern(size))
	a.write("log", old)
	b.names("")
	second := b.openWith("log", os.O_WRONLY|os.O_APPEND)
	_, err := second.WriteString("second")
	must(p.t, err)
	must(p.t, a.writeWith("log", os.O_APPEND, "first"))
	if err := second.Close(); !errors.Is(err, syscall.ESTALE) {
		p.t.Errorf("the second close: got %v, want ESTALE", err)
	}
	p.wantObject("log", old+"first")
	must(p.t, b.writeWith("log", os.O_APPEND, "again"))
	p.wantObject("log", old+"firstagain")
}

func createInTurn(p storePrefix, a, b *mount) {
	const exclusive = os.O_CREATE | os.O_EXCL
	b.cacheAbsence("closed")
	must(p.t, a.writeWith("closed", exclusive, "first"))
	if err := b.writeWith("closed", exclusive, "second"); !errors.Is(err, syscall.EEXIST) {
		p.t.Errorf("the second open: got %v, want EEXIST", err)
	}
	p.wantObject("closed", "first")

	second := b.openWith("open", os.O_WRONLY|exclusive)
	must(p.t, a.writeWith("open", exclusive, "first"))
	if err := writeThenClose(second, "second"); !isLostRace(err) {
		p.t.Errorf("the second close: got %v, want EEXIST or ESTALE", err)
	}
	p.wantObject("open", "first")
}

func renameInTurn(p storePrefix, a, b *mount) {
	for i := range 3 {
		source, target := fmt.Sprint("source", i), fmt.Sprint("target", i)
		b.write(source, "second")
		b.cacheAbsence(target)
		a.write(target, "first")
		if err := b.renameNoReplace(source, target); !errors.Is(err, syscall.EEXIST) {
			p.t.Errorf("rename: got %v, want EEXIST", err)
		}
		p.wantObject(target, "first")
		p.wantObject(source, "second")
	}
}

// writerRace is two mounts of one prefix. A proxy can hold a request of the slow one.
type writerRace struct {
	storePrefix
	slow, fast *mount
	next       atomic.Pointer[heldRequest]
}

type heldRequest struct {
	matches          func(*http.Request) bool
	arrived, release chan struct{}
}

func newWriterRace(p storePrefix) *writerRace {
	r, forward := &writerRace{storePrefix: p}, p.reverseProxy()
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if h := r.next.Load(); h != nil && h.matches(request) && r.next.CompareAndSwap(h, nil) {
			close(h.arrived)
			<-h.release
		}
		forward.ServeHTTP(w, request)
	}))
	p.t.Cleanup(front.Close)
	r.slow, r.fast = p.mount("--endpoint-url", front.URL), p.mount()
	return r
}

// overtake runs fast while slow's request with this method and key is held. The slow mount has made
// all its comparisons by then, so only the store can refuse the request. It returns slow's error.
func (r *writerRace) overtake(method, key string, slow, fast func() error) error {
	r.t.Helper()
	h := &heldRequest{arrived: make(chan struct{}), release: make(chan struct{}), matches: func(request *http.Request) bool {
		return request.Method == method && request.URL.Path == "/"+bucketName+"/"+r.prefix+key && !request.URL.Query().Has("uploads")
	}}
	r.next.Store(h)
	result := make(chan error, 1)
	go func() { result <- slow() }()
	select {
	case <-h.arrived:
	case err := <-result:
		r.t.Fatalf("the slow mount returned %v without sending %s %s", err, method, key)
	}
	fastErr := fast()
	close(h.release)
	slowErr := <-result
	must(r.t, fastErr)
	return slowErr
}

// fastWon reports whether the slow writer was refused. The object must be that of the writer that
// succeeded last.
func (r *writerRace) fastWon(slowErr error, key, slowContent, fastContent string) bool {
	r.t.Helper()
	if slowErr == nil {
		r.wantObject(key, slowContent)
		return false
	}
	if !isLostRace(slowErr) {
		r.t.Errorf("%s: got %v, want success, EEXIST or ESTALE", key, slowErr)
	}
	r.wantObject(key, fastContent)
	return true
}

// putObject races two appends (If-Match) and two exclusive creations (If-None-Match).
func (r *writerRace) putObject() bool {
	r.slow.write("log", "old ")
	r.fast.names("")
	err := r.overtake(http.MethodPut, "log",
		func() error { return r.slow.writeWith("log", os.O_APPEND, "slow") },
		func() error { return r.fast.writeWith("log", os.O_APPEND, "fast") })
	ifMatch := r.fastWon(err, "log", "old slow", "old fast")
	err = r.overtake(http.MethodPut, "new",
		func() error { return r.slow.writeWith("new", os.O_CREATE|os.O_EXCL, "slow") },
		func() error { return r.fast.writeWith("new", os.O_CREATE|os.O_EXCL, "fast") })
	return r.fastWon(err, "new", "slow", "fast") && ifMatch
}

// completeUpload races two appends and two exclusive creations of files that need multipart uploads. The fast upload
// begins first: Garage discards uploads that began before the current object's, which would look like an enforced
// condition.
func (r *writerRace) completeUpload() bool {
	large := string(pattern(multipartFileSize))
	r.slow.write("large-log", large)
	err := r.overtake(http.MethodPost, "large-log",
		func() error { return r.slow.writeWith("large-log", os.O_APPEND, "slow") },
		r.beginUpload("large-log", "fast"))
	ifMatch := r.fastWon(err, "large-log", large+"slow", "fast")
	err = r.overtake(http.MethodPost, "large-new",
		func() error { return r.slow.writeWith("large-new", os.O_CREATE|os.O_EXCL, large) },
		r.beginUpload("large-new", "fast"))
	return r.fastWon(err, "large-new", large, "fast") && ifMatch
}

func (r *writerRace) copyToNewFile() bool {
	r.slow.write("source", "slow")
	err := r.overtake(http.MethodPut, "target",
		func() error { return r.slow.renameNoReplace("source", "target") },
		func() error { return r.fast.writeWith("target", os.O_CREATE|os.O_EXCL, "fast") })
	return r.fastWon(err, "target", "slow", "fast")
}

// deleteRewrittenFile rewrites a file between the copy and the delete of its rename.
func (r *writerRace) deleteRewrittenFile() bool {
	r.slow.write("rewritten", "slow")
	must(r.t, r.overtake(http.MethodDelete, "rewritten",
		func() error { return os.Rename(r.slow.path("rewritten"), r.slow.path("renamed")) },
		func() error { return r.fast.writeWith("rewritten", os.O_CREATE|os.O_TRUNC, "fast") }))
	r.wantObject("renamed", "slow")
	kept := slices.Contains(r.listKeys(), "rewritten")
	if kept {
		r.wantObject("rewritten", "fast")
	}
	return kept
}

// appendToDeletedFile removes a file while an append to it is on its way.
func (r *writerRace) appendToDeletedFile() bool {
	r.slow.write("deleted", "old ")
	r.fast.names("")
	err := r.overtake(http.MethodPut, "deleted",
		func() error { return r.slow.writeWith("deleted", os.O_APPEND, "slow") },
		func() error { return os.Remove(r.fast.path("deleted")) })
	isBack := slices.Contains(r.listKeys(), "deleted")
	if isBack && err != nil || !isBack && !errors.Is(err, syscall.ESTALE) {
		r.t.Errorf("the append returned %v, and the file is back: %t", err, isBack)
	}
	return !isBack
}

func (r *writerRace) mkdir() bool {
	err := r.overtake(http.MethodPut, "lock/",
		func() error { return os.Mkdir(r.slow.path("lock"), 0o755) },
		func() error { return os.Mkdir(r.fast.path("lock"), 0o755) })
	if err != nil && !errors.Is(err, syscall.EEXIST) {
		r.t.Errorf("mkdir: got %v, want success or EEXIST", err)
	}
	return err != nil
}

// Simultaneous writers are protected only by the store. The mount's warning and the table in
// docs/reference/buckets.md must both name what really happens.
func TestStoresProtectSimultaneousWritersAsReported(t *testing.T) {
	forEachStore(t, func(t *testing.T, s *realStore) {
		r := newWriterRace(s.newPrefix(t))
		row := []string{s.name + " " + s.version}
		var unenforced []string
		for _, c := range []struct {
			operation string
			enforced  bool
		}{
			{"PutObject", r.putObject()},
			{"CompleteMultipartUpload", r.completeUpload()},
			{"CopyObject", r.copyToNewFile()},
			{"DeleteObject", r.deleteRewrittenFile()},
			{"directory markers", r.mkdir()},
			{"deleted objects", r.appendToDeletedFile()},
		} {
			cell := "yes"
			if !c.enforced {
				cell, unenforced = "**no**", append(unenforced, c.operation)
			}
			row = append(row, cell)
		}
		slices.Sort(unenforced)
		r.wantNoLeftovers()
		await.Within(testTimeout).Every(storePollInterval).NoError(t, "the warning matches", func() error {
			if warned := r.fast.warnedOperations(); !slices.Equal(warned, unenforced) {
				return fmt.Errorf("the mount warns of %q, but the store did not enforce %q", warned, unenforced)
			}
			return nil
		})
		defects := storeDefects(r.storePrefix, !slices.Contains(unenforced, "directory markers"))
		wantStoreRow(t, s.name, append(row, strings.Join(defects, "; ")))
	})
}

// warnedOperations returns the sorted operations in the mount's warning about conditions.
func (m *mount) warnedOperations() []string {
	m.t.Helper()
	warnings := regexp.MustCompile(`(?m)^warning: .*does not enforce conditions on: (.*)$`).FindAllStringSubmatch(m.stderr.String(), -1)
	if len(warnings) == 0 {
		return nil
	}
	if len(warnings) > 1 {
		m.t.Errorf("the mount warned %d times", len(warnings))
	}
	return slices.Sorted(strings.SplitSeq(warnings[0][1], ", "))
}

// storeDefects describes how a store differs from S3 in ways that a mount cannot hide.
func storeDefects(p storePrefix, enforcesMarkers bool) (defects []string) {
	if enforcesMarkers && !markersAreAtomic(p) {
		defects = append(defects, "two `mkdir` at the same instant can both succeed")
	}
	m := p.mount()
	m.write(`back\slash`, "content")
	if !slices.Contains(p.listKeys(), `back\slash`) {
		defects = append(defects, "backslashes become slashes")
	}
	must(p.t, p.upload("emptied/file", nil))
	_, err := p.sdk.DeleteObject(p.t.Context(), &s3.DeleteObjectInput{Bucket: aws.String(bucketName), Key: aws.String(p.prefix + "emptied/file")})
	must(p.t, err)
	if strings.Contains(m.names(""), "emptied") {
		defects = append(defects, "a renamed directory can stay listed, empty")
	}
	if losesReusedName(p, m) {
		defects = append(defects, "**loses a file** named like a directory that was just removed")
	}
	return defects
}

// losesReusedName replaces a directory with a file. SeaweedFS removes emptied directories in the
// background, and then takes the file for one. Only there is it worth waiting for that.
func losesReusedName(p storePrefix, m *mount) bool {
	must(p.t, os.Mkdir(m.path("reused"), 0o755))
	m.write("reused/file", "content")
	must(p.t, os.RemoveAll(m.path("reused")))
	m.write("reused", "content")
	isLost := func() bool { return !slices.Contains(p.listKeys(), "reused") }
	if p.name != "SeaweedFS" {
		return isLost()
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), 3*time.Minute)
	defer cancel()
	err := await.Poll(ctx, "the loss", func() error {
		if !isLost() {
			return os.ErrExist
		}
		return nil
	})
	return err == nil
}

// markersAreAtomic sends bursts of requests for one marker, because a held request cannot show that
// a store checks and writes in two steps. SeaweedFS 4.18 had several winners in 45 of 50 bursts.
func markersAreAtomic(p storePrefix) bool {
	for i := range 50 {
		var requests sync.WaitGroup
		var winners atomic.Int32
		for range 8 {
			requests.Go(func() {
				input := &s3.PutObjectInput{Bucket: aws.String(bucketName), Key: aws.String(fmt.Sprintf("%sburst/%d/", p.prefix, i)), IfNoneMatch: aws.String("*")}
				if _, err := p.sdk.PutObject(p.t.Context(), input); err == nil {
					winners.Add(1)
				}
			})
		}
		requests.Wait()
		if winners.Load() == 0 {
			p.t.Fatal("no request created the marker")
		}
		if winners.Load() > 1 {
			return false
		}
	}
	return true
}

// wantStoreRow compares a store's row in the table of stores. With STORES_TEST_REWRITE=1 it replaces
// the row instead.
func wantStoreRow(t *testing.T, name string, cells []string) {
	t.Helper()
	const file, heading = "../../docs/reference/buckets.md", "\n## Which stores work\n"
	text, err := os.ReadFile(file)
	must(t, err)
	before, section, _ := strings.Cut(string(text), heading)
	got := regexp.MustCompile(`(?m)^\| ` + name + ` .*$`).FindString(section)
	want := "| " + strings.Join(cells, " | ") + " |"
	switch {
	case got == want:
	case got == "":
		t.Errorf("%s has no row for %s; add:\n%s", file, name, want)
	case os.Getenv("STORES_TEST_REWRITE") == "" || t.Failed():
		t.Errorf("%s has the row\n%s\nwant (STORES_TEST_REWRITE=1 rewrites it)\n%s", file, got, want)
	default:
		must(t, os.WriteFile(file, []byte(before+heading+strings.Replace(section, got, want, 1)), 0o644))
	}
}
