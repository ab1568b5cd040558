package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

func TestAClosedFileIsUploadedBeforeTheRunnerCanDie(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	content := pattern(12 << 20)
	for range 3 {
		m := start(t, s, e)
		must(t, os.WriteFile(m.path("file"), content, 0o644))
		must(t, m.command.Process.Kill())
		<-m.ended
		if !bytes.Equal(s.object("file"), content) {
			t.Fatal("close(2) returned before the object was stored")
		}
		must(t, os.Remove(filepath.Join(s.dir, "file")))
		if _, err := os.ReadDir(m.dir); err == nil {
			t.Error("a dead runner's mount still responds")
		}
	}
}

func TestSIGTERMFinishesUploadsInProgress(t *testing.T) {
	s, m := mountBucket(t)
	awaitUpload := s.hangUploads("")
	closed := make(chan error, 1)
	go func() { closed <- os.WriteFile(m.path("file"), []byte("content"), 0o644) }()
	awaitUpload()
	unclosed, err := os.Create(m.path("unclosed"))
	must(t, err)
	_, err = unclosed.WriteString("written, not closed")
	must(t, err)
	must(t, m.command.Process.Signal(syscall.SIGTERM))
	select {
	case <-m.ended:
		t.Fatal("it ended while an object was being stored")
	case <-time.After(300 * time.Millisecond):
	}
	s.clearFaults()
	if status := m.wait(testTimeout); status != 0 {
		t.Errorf("exit status %d", status)
	}
	if err := <-closed; err != nil {
		t.Errorf("close: %v", err)
	}
	if string(s.object("file")) != "content" || string(s.object("unclosed")) != "written, not closed" {
		t.Error("an object is not what was written")
	}
}

func TestFailedUploadsAtShutdownAreReported(t *testing.T) {
	s, m := mountBucket(t)
	m.write("closed", "stored")
	unclosed, err := os.Create(m.path("unclosed"))
	must(t, err)
	t.Cleanup(func() { _ = unclosed.Close() })
	writeAt(t, unclosed, "written, not closed", 0)
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	must(t, m.command.Process.Signal(syscall.SIGTERM))
	if status := m.wait(shutdownTimeout + testTimeout); status != exitUploadFailed {
		t.Errorf("exit status %d, want %d", status, exitUploadFailed)
	}
	if detail := m.stderr.String(); !strings.Contains(detail, "error: 1 file(s) could not be uploaded") {
		t.Errorf("stderr is %q", detail)
	}
	if s.has("unclosed") {
		t.Error("what could not be stored is there")
	}
}

// hangUploads makes further uploads hang, and returns a function that waits until the first one does. options are
// appended to the fault's query.
func (s *server) hangUploads(options string) (awaitUpload func()) {
	s.t.Helper()
	before := s.countOf("put") // the probe has sent some
	s.fault("hang&operation=put" + options)
	return func() { s.waitFor("put", before+1) }
}

// waitFor waits until the server has counted that many requests for an operation.
func (s *server) waitFor(operation string, times int) {
	s.t.Helper()
	await.Until(s.t, fmt.Sprintf("%d requests of the kind %s", times, operation), func() bool { return s.countOf(operation) >= times })
}

func (s *server) countOf(operation string) int {
	s.t.Helper()
	var counts map[string]int
	s.control("GET", "/stats", &counts)
	return counts[operation]
}

func TestUnmountingStopsTheRunner(t *testing.T) {
	_, m := mountBucket(t)
	m.write("file", "x")
	must(t, unix.Unmount(m.dir, 0))
	if status := m.wait(testTimeout); status != 0 {
		t.Errorf("exit status %d", status)
	}
}

// copyLibraries adds the shared libraries of a program to its root. It has some only if it was built with
// cgo, as for the race detector.
func copyLibraries(t *testing.T, root, program string) {
	t.Helper()
	needed, _ := exec.Command("ldd", filepath.Join(root, program)).Output() // it fails for a static program
	for word := range strings.FieldsSeq(string(needed)) {
		if filepath.IsAbs(word) {
			library, err := os.ReadFile(word)
			must(t, err)
			must(t, os.MkdirAll(filepath.Join(root, filepath.Dir(word)), 0o755))
			must(t, os.WriteFile(filepath.Join(root, word), library, 0o755))
		}
	}
}

// On a root that has nothing but the program, the cache and /dev/null, and is read-only.
func TestItNeedsNothingButItsDescriptors(t *testing.T) {
	s := startServer(t)
	root := t.TempDir()
	for dir := root; dir != os.TempDir(); dir = filepath.Dir(dir) {
		must(t, os.Chmod(dir, 0o755))
	}
	program, err := os.ReadFile(runnerProgram)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(root, "program"), program, 0o755))
	copyLibraries(t, root, "program")
	must(t, os.Mkdir(filepath.Join(root, "cache"), 0o700))
	must(t, os.Chown(filepath.Join(root, "cache"), runnerUID, runnerUID))
	must(t, os.Mkdir(filepath.Join(root, "dev"), 0o755))
	null := filepath.Join(root, "dev", "null")
	must(t, os.WriteFile(null, nil, 0o644))
	cache := filepath.Join(root, "cache")
	for _, bind := range [][2]string{{root, root}, {cache, cache}, {"/dev/null", null}} {
		must(t, unix.Mount(bind[0], bind[1], "", unix.MS_BIND, ""))
		t.Cleanup(func() { _ = unix.Unmount(bind[1], unix.MNT_DETACH) })
	}
	must(t, unix.Mount("", root, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))

	m := prepare(t, s, startEndpoint(t, s.Credentials), "--cache-dir", "/cache")
	m.command.Path, m.command.Dir = "/program", "/"
	m.command.SysProcAttr.Chroot = root
	m.begin()
	m.write("file", "x")
	m.wantContent("file", "x")
	status, err := os.ReadFile("/proc/" + strconv.Itoa(m.command.Process.Pid) + "/status")
	must(t, err)
	for _, line := range []string{"CapEff:\t0000000000000000", "CapPrm:\t0000000000000000", "Uid:\t10001\t10001\t10001\t10001"} {
		if !strings.Contains(string(status), line) {
			t.Errorf("its status has no %q", line)
		}
	}
}

func TestItExitsIfItCannotServeTheBucket(t *testing.T) {
	s := startServer(t)
	s.put("data.csv", []byte("a,b"))
	secure := startServer(t, "--tls")
	elsewhere := startServer(t, "--region", "eu-north-1")
	whole := startEndpoint(t, s.Credentials)
	var revoked credentials
	s.control("POST", "/keys", &revoked)
	s.control("DELETE", "/keys/"+revoked.AccessKeyID, nil)
	refusing := startEndpoint(t, s.Credentials)
	refusing.refuse(404)
	for _, c := range []struct {
		name     string
		server   *server
		endpoint *endpoint
		args     []string
		status   int
		words    string
	}{
		{"a missing bucket", s, whole, []string{"--bucket", "another-bucket"}, exitBadBucket, "has no bucket another-bucket"},
		{"another region", elsewhere, startEndpoint(t, elsewhere.Credentials), []string{"--region", "us-east-1"}, exitBadBucket, "is in region eu-north-1, not in us-east-1"},
		{"an expired session", s, startEndpoint(t, s.session(-time.Minute)), nil, exitCredentialRefused, "expired"},
		{"a revoked key", s, startEndpoint(t, revoked), nil, exitCredentialRefused, "InvalidAccessKeyId"},
		{"a wrong key", s, startEndpoint(t, credentials{AccessKeyID: s.Credentials.AccessKeyID, SecretAccessKey: "wrong"}), nil, exitCredentialRefused, "SignatureDoesNotMatch"},
		{"no Secret", s, refusing, nil, exitCredentialRefused, "the Secret is not there"},
		{"no server", s, whole, []string{"--endpoint-url", "http://" + refusingAddress(t)}, exitFailed, "connection refused"},
		{"an unknown authority", secure, startEndpoint(t, secure.Credentials), nil, exitFailed, "certificate"},
		{"no such cache", s, whole, []string{"--cache-dir", "/proc/nothing"}, exitFailed, "is not writable"},
		{"a file", s, whole, []string{"--prefix", "data.csv"}, exitBadBucket, "\"data.csv\" is a file"},
		{"a prefix that leaves", s, whole, []string{"--prefix", "a/../b"}, exitBadBucket, "prefix"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := launch(t, c.server, c.endpoint, c.args...)
			if status := m.wait(testTimeout); status != c.status {
				t.Errorf("exit status %d, want %d", status, c.status)
			}
			lines := strings.Split(strings.TrimSpace(m.stderr.String()), "\n")
			last := lines[len(lines)-1]
			if !strings.HasPrefix(last, "error: ") || !strings.Contains(last, c.words) {
				t.Errorf("the last line is %q, want %q in it", last, c.words)
			}
			for _, secret := range []string{c.endpoint.have.SecretAccessKey, c.endpoint.have.SessionToken, endpointToken} {
				if secret != "" && secret != "wrong" && strings.Contains(m.stderr.String(), secret) {
					t.Error("stderr contains a secret")
				}
			}
			if _, err := os.ReadDir(m.dir); err == nil {
				t.Error("the mount responds")
			}
		})
	}
}

func TestTheRegionIsDetectedIfNotSet(t *testing.T) {
	for _, region := range []string{"us-east-1", "eu-north-1"} {
		s := startServer(t, "--region", region)
		s.put("data.csv", []byte("a,b"))
		start(t, s, startEndpoint(t, s.Credentials), "--region", "").wantContent("data.csv", "a,b")
	}
}

func TestADeletedBucketIsAnErrorAndNotAnEmptyDirectory(t *testing.T) {
	s := startServer(t)
	s.put("dir/file", []byte("x"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	must(t, os.Rename(s.dir, s.dir+"-gone"))
	if entries, err := os.ReadDir(m.path("dir")); err == nil {
		t.Errorf("got %v", entries)
	} else if !errors.Is(err, syscall.EIO) && !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}
