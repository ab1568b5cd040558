package main

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/md5"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/fscheck"
	"github.com/datalayer/node-mounts/test/ports"
	"github.com/datalayer/node-mounts/test/textlog"
)

// The test binary is the runner where runVariable is set, and a test in a mount namespace of
// its own where insideVariable is set: the S3 server's program.
const (
	runVariable    = "NODE_MOUNTS_S3_TEST_RUN"
	insideVariable = "NODE_MOUNTS_S3_TEST_SERVER"
	// If this is set, the runner caches listings for only a second.
	shortTTLVariable = "NODE_MOUNTS_S3_TEST_SHORT_TTL"
	shortListingTTL  = time.Second
	// If this is set, no listing expires during a test.
	longTTLVariable = "NODE_MOUNTS_S3_TEST_LONG_TTL"
	// If this is set, a stalled write times out as soon as a read does. Any less, and a slow machine would stall others.
	shortTimeoutVariable = "NODE_MOUNTS_S3_TEST_SHORT_TIMEOUT"
	// Unless this is set, it retries throttled requests for two seconds instead of a minute.
	fullBackoffVariable = "NODE_MOUNTS_S3_TEST_FULL_BACKOFF"
	// Unless this is set, it serves only when its probe has finished. Otherwise a slow machine would decide whether a
	// test's writes are conditional, and whether the test counts the probe's requests.
	shortProbeWaitVariable = "NODE_MOUNTS_S3_TEST_SHORT_PROBE_WAIT"
	// Unless this is set, it waits for the credential endpoint as long as a slow machine needs.
	shortCredentialTimeoutVariable = "NODE_MOUNTS_S3_TEST_SHORT_CREDENTIAL_TIMEOUT"
	// Where this is set, it hardly waits for space in the cache.
	fullCacheVariable = "NODE_MOUNTS_S3_TEST_FULL_CACHE"
	// Where this is set, streams have parts of smallPart bytes, and a window of two parts.
	smallPartsVariable = "NODE_MOUNTS_S3_TEST_SMALL_PARTS"
	smallPart          = 256 << 10
	// Where this is set, it expects a request to be executed within shortDoubtWindow instead of a minute.
	shortDoubtVariable = "NODE_MOUNTS_S3_TEST_SHORT_DOUBT"
	shortDoubtWindow   = 10 * time.Second
)

func TestMain(m *testing.M) {
	fscheck.Main()
	if os.Getenv(panicsVariable) != "" {
		os.Exit(status(serveWithoutClient()))
	}
	if os.Getenv(runVariable) != "" {
		if os.Getenv(shortTTLVariable) != "" {
			listingTTL = shortListingTTL
		}
		if os.Getenv(longTTLVariable) != "" {
			listingTTL = time.Hour
		}
		if os.Getenv(shortTimeoutVariable) != "" {
			writeTimeout = idleTimeout
		}
		if os.Getenv(fullBackoffVariable) == "" {
			throttleTimeout = 2 * time.Second
		}
		if os.Getenv(shortProbeWaitVariable) == "" {
			probeWait = time.Hour
		}
		if os.Getenv(shortCredentialTimeoutVariable) == "" {
			credentialTimeout = testTimeout
		}
		if os.Getenv(smallPartsVariable) != "" {
			streamPartSize, streamWindow, minKeptSize = smallPart, 2*smallPart, smallPart
		}
		if os.Getenv(shortDoubtVariable) != "" {
			inDoubtWindow = shortDoubtWindow
		}
		if os.Getenv(fullCacheVariable) != "" {
			releaseTimeout = 20 * time.Millisecond
		}
		main()
		return
	}
	if os.Getenv(insideVariable) != "" {
		os.Exit(m.Run())
	}
	os.Exit(reexecute())
}

// reexecute builds the S3 server and runs each test in a process and a mount namespace of its own,
// many at a time, since they mostly wait. In one process they would disturb each other: a program
// that one of them starts first closes its copies of the files that all of them have open, and a
// close stores a file.
func reexecute() int {
	server, err := assets.Install("s3server")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	inside := func(args ...string) *exec.Cmd {
		inner := exec.Command("/proc/self/exe", slices.Concat(os.Args[1:], args)...)
		inner.Args[0] = os.Args[0]
		inner.Env = append(os.Environ(), insideVariable+"="+server+"/bin/s3server")
		// Unshareflags also makes every mount private.
		inner.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
		return inner
	}
	flag.Parse()
	if flag.Lookup("test.bench").Value.String() != "" {
		all := inside()
		all.Stdout, all.Stderr = os.Stdout, os.Stderr
		return status(all.Run())
	}
	test, subtest, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	names, err := inside("-test.list", cmp.Or(test, ".")).Output()
	if err != nil {
		return status(err)
	}
	var tests errgroup.Group
	tests.SetLimit(4 * runtime.GOMAXPROCS(0))
	var printing sync.Mutex
	for name := range strings.FieldsSeq(string(names)) {
		tests.Go(func() error {
			detail, err := inside("-test.run", "^"+name+"$/"+subtest).CombinedOutput()
			if err != nil || testing.Verbose() {
				printing.Lock()
				defer printing.Unlock()
				_, _ = os.Stdout.Write(detail)
			}
			return err
		})
	}
	return status(tests.Wait())
}

func status(err error) int {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

type credentials struct {
	AccessKeyID     string `json:"access-key-id"`
	SecretAccessKey string `json:"secret-access-key"`
	SessionToken    string `json:"session-token"`
	Expiration      string `json:"expiration"`
}

// server is a running S3 server, with one empty bucket.
type server struct {
	Endpoint    string
	Control     string
	Region      string
	CA          string
	Credentials credentials
	dir         string // of the bucket
	pid         int
	t           testing.TB
}

const bucketName = "bucket-of-tests"

func startServer(t testing.TB, args ...string) *server {
	t.Helper()
	root := t.TempDir()
	s := &server{t: t, dir: filepath.Join(root, bucketName)}
	if err := os.Mkdir(s.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	command := exec.Command(os.Getenv(insideVariable), append([]string{"--dir", root}, args...)...)
	command.Stderr = os.Stderr
	stdin, err := command.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := command.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	s.pid = command.Process.Pid
	t.Cleanup(func() { stdin.Close(); _ = command.Wait() })
	line, err := bufio.NewReader(stdout).ReadBytes('\n')
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(line, s); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *server) control(method, path string, result any) {
	s.t.Helper()
	request, err := http.NewRequest(method, s.Control+path, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		s.t.Fatalf("%s %s: %s", method, path, response.Status)
	}
	if result != nil {
		if err := json.NewDecoder(response.Body).Decode(result); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *server) session(ttl time.Duration) credentials {
	s.t.Helper()
	var made credentials
	s.control("POST", "/sessions?ttl="+ttl.String(), &made)
	return made
}

func (s *server) fault(kind string) {
	s.t.Helper()
	s.control("POST", "/fault?kind="+kind, nil)
}

func (s *server) clearFaults() {
	s.t.Helper()
	s.control("DELETE", "/fault", nil)
}

// put makes an object or replaces one, in one step as S3 does.
func (s *server) put(key string, content []byte) {
	s.t.Helper()
	s.putTagged(key, fmt.Sprintf("%x", md5.Sum(content)), func(f *os.File) error {
		_, err := f.Write(content)
		return err
	})
}

// putTagged atomically creates or replaces an object with the given ETag. write streams the content, which need not fit
// in memory.
func (s *server) putTagged(key, tag string, write func(*os.File) error) {
	s.t.Helper()
	f, err := os.CreateTemp(filepath.Dir(s.dir), ".put-")
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	name := filepath.Join(s.dir, key)
	// The server keeps an object's ETag there; without one no condition holds.
	err = errors.Join(write(f), f.Chmod(0o644), unix.Fsetxattr(int(f.Fd()), "user.etag", []byte(`"`+tag+`"`), 0),
		os.MkdirAll(filepath.Dir(name), 0o755), os.Rename(f.Name(), name))
	if err != nil {
		s.t.Fatal(err)
	}
}

// object is what the server holds under a key.
func (s *server) object(key string) []byte {
	s.t.Helper()
	content, err := os.ReadFile(filepath.Join(s.dir, key))
	if err != nil {
		s.t.Fatal(err)
	}
	return content
}

func (s *server) has(key string) bool {
	_, err := os.Lstat(filepath.Join(s.dir, key))
	return err == nil
}

// endpoint is a fake of the agent's credential endpoint.
type endpoint struct {
	mu      sync.Mutex
	have    credentials
	next    credentials   // unless it is empty, it replaces have after one response
	status  int           // of every response, unless it is 0
	silent  chan struct{} // if not nil, requests block until it is closed
	given   int           // responses with the current credentials
	refused int           // requests that got status
	ignored int           // requests that blocked
	url     string
}

const endpointToken = "the-token-of-this-mount"

func startEndpoint(t testing.TB, have credentials) *endpoint {
	t.Helper()
	e := &endpoint{have: have}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e.url = "http://" + l.Addr().String() + "/credentials"
	server := &http.Server{Handler: e}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return e
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	have, status, silent := e.have, e.status, e.silent
	if e.next != (credentials{}) {
		e.have, e.next = e.next, credentials{}
	}
	if silent != nil {
		e.ignored++
	}
	e.mu.Unlock()
	if silent != nil {
		<-silent
	}
	switch {
	case r.Header.Get("Authorization") != endpointToken || r.URL.Path != "/credentials":
		w.WriteHeader(http.StatusForbidden)
	case status != 0:
		e.mu.Lock()
		e.refused++
		e.mu.Unlock()
		w.WriteHeader(status)
		fmt.Fprintln(w, `{"code":"SecretRefused","message":"the Secret is not there"}`)
	default:
		body := map[string]string{"AccessKeyId": have.AccessKeyID, "SecretAccessKey": have.SecretAccessKey}
		if have.Expiration != "" {
			body["Token"], body["Expiration"] = have.SessionToken, have.Expiration
		}
		e.mu.Lock()
		if e.have == have {
			e.given++
		}
		e.mu.Unlock()
		_ = json.NewEncoder(w).Encode(body)
	}
}

func (e *endpoint) set(have credentials) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.have, e.status, e.given = have, 0, 0
}

// setOnce serves credentials to one request, and then the next ones. isTaken reports whether that request has come.
func (e *endpoint) setOnce(once, next credentials) (isTaken func() bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.have, e.next = once, next
	return func() bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		return e.have == next
	}
}

// served returns how often the current credentials have been fetched.
func (e *endpoint) served() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.given
}

func (e *endpoint) refuse(status int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.status = status
}

func (e *endpoint) silence(until chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.silent = until
}

// ignoredRequests returns how many requests have met the silence.
func (e *endpoint) ignoredRequests() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.ignored
}

// mount is a runner and its mount.
type mount struct {
	dir     string
	command *exec.Cmd
	stderr  *textlog.Log
	ended   chan struct{} // closed when the runner has ended
	t       testing.TB
}

const (
	runnerUID = 10001
	owner     = 1000
	group     = 100
)

// newMount makes a FUSE mount as the agent does, and returns its descriptor.
func newMount(t testing.TB, dir string) *os.File {
	t.Helper()
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	context, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(context)
	for _, option := range [][2]string{
		{"source", "s3"}, {"fd", fmt.Sprint(device.Fd())}, {"rootmode", "40000"}, {"user_id", "0"}, {"group_id", "0"},
	} {
		if err := unix.FsconfigSetString(context, option[0], option[1]); err != nil {
			t.Fatal(option, err)
		}
	}
	for _, flag := range []string{"allow_other", "default_permissions"} {
		if err := unix.FsconfigSetFlag(context, flag); err != nil {
			t.Fatal(flag, err)
		}
	}
	if err := unix.FsconfigCreate(context); err != nil {
		t.Fatal(err)
	}
	root, err := unix.Fsmount(context, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(root)
	if err := unix.MoveMount(root, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return device
}

// cacheDir is a directory that the runner may write to.
func cacheDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "node-mounts-s3-cache-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chown(dir, runnerUID, runnerUID); err != nil {
		t.Fatal(err)
	}
	return dir
}

// refusingAddress returns a host and a port that the test holds, and on which nothing listens.
func refusingAddress(t testing.TB) string {
	t.Helper()
	return "127.0.0.1:" + ports.Reserve(t)
}

// launch starts a runner.
func launch(t testing.TB, s *server, e *endpoint, args ...string) *mount {
	t.Helper()
	m := prepare(t, s, e, args...)
	m.begin()
	return m
}

// prepare makes a mount and the command of a runner as the supervisor starts it: another
// user, no capability, and nothing in the environment that it may use but two variables.
func prepare(t testing.TB, s *server, e *endpoint, args ...string) *mount {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "mnt")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return prepareAt(t, dir, s, e, args...)
}

func prepareAt(t testing.TB, dir string, s *server, e *endpoint, args ...string) *mount {
	t.Helper()
	m := &mount{t: t, dir: dir, stderr: &textlog.Log{}, ended: make(chan struct{})}
	device := newMount(t, m.dir)
	all := []string{"--fuse-fd", "3", "--region", s.Region, "--endpoint-url", s.Endpoint, "--path-style", "--uid", fmt.Sprint(owner), "--gid", fmt.Sprint(group)}
	for name, value := range map[string]string{"--bucket": bucketName, "--cache-dir": cacheDir(t)} {
		if !strings.Contains(strings.Join(args, " "), name+" ") {
			all = append(all, name, value)
		}
	}
	m.command = exec.Command(runnerProgram, append(all, args...)...)
	noProxy := "http://" + refusingAddress(t)
	m.command.Env = []string{
		"GOMEMLIMIT=400MiB",
		runVariable + "=1", "AWS_CONTAINER_CREDENTIALS_FULL_URI=" + e.url, "AWS_CONTAINER_AUTHORIZATION_TOKEN=" + endpointToken,
		// What must not be looked at.
		"AWS_ACCESS_KEY_ID=AKIAWRONG", "AWS_SECRET_ACCESS_KEY=wrong", "AWS_CA_BUNDLE=/nothing", "AWS_REGION=eu-nowhere-1",
		"AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/nothing", "HTTPS_PROXY=" + noProxy, "HTTP_PROXY=" + noProxy, "ALL_PROXY=" + noProxy,
	}
	m.command.ExtraFiles = []*os.File{device}
	m.command.Stderr = m.stderr
	m.command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: runnerUID, Gid: runnerUID}, Pdeathsig: syscall.SIGKILL}
	return m
}

func (m *mount) begin() {
	m.t.Helper()
	if err := m.command.Start(); err != nil {
		m.t.Fatal(err)
	}
	// Kept open, it would block the readers of a dead runner's mount instead of
	// failing them.
	m.command.ExtraFiles[0].Close()
	go func() { _ = m.command.Wait(); close(m.ended) }()
	m.t.Cleanup(func() {
		_ = m.command.Process.Kill()
		<-m.ended
		textlog.FailOnCrash(m.t, m.stderr.String())
		if m.t.Failed() {
			m.t.Logf("the runner's stderr:\n%s", m.stderr)
		}
	})
}

// runnerProgram is this binary, which plays the runner.
const runnerProgram = "/proc/self/exe"

// start launches a runner, and waits until the mount responds.
func start(t testing.TB, s *server, e *endpoint, args ...string) *mount {
	t.Helper()
	m := launch(t, s, e, args...)
	if _, err := os.ReadDir(m.dir); err != nil {
		_ = m.command.Process.Kill() // it may be running, and fail only this call
		<-m.ended
		t.Fatalf("%v\n%s", err, m.stderr)
	}
	return m
}

func (m *mount) path(name string) string { return filepath.Join(m.dir, name) }

func (m *mount) write(name, content string) {
	m.t.Helper()
	if err := os.WriteFile(m.path(name), []byte(content), 0o644); err != nil {
		m.t.Fatal(err)
	}
}

func (m *mount) wantContent(name, want string) {
	m.t.Helper()
	got, err := os.ReadFile(m.path(name))
	if err != nil || string(got) != want {
		m.t.Errorf("%s: got %.80q, %v; want %.80q", name, got, err, want)
	}
}

func (m *mount) names(dir string) string {
	m.t.Helper()
	entries, err := os.ReadDir(m.path(dir))
	if err != nil {
		m.t.Errorf("%s: %v", dir, err)
	}
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return strings.Join(names, " ")
}

// wait returns the runner's exit status.
func (m *mount) wait(limit time.Duration) int {
	m.t.Helper()
	select {
	case <-m.ended:
		return m.command.ProcessState.ExitCode()
	case <-time.After(limit):
		m.t.Fatalf("the runner still runs after %s", limit)
		return -1
	}
}

var errHangs = errors.New("it hangs")

// within fails the test if do exceeds the limit, and stops waiting for it. The runner is killed at the
// end of the test, which ends every blocked call.
func within(t testing.TB, limit time.Duration, what string, do func() error) error {
	t.Helper()
	result := make(chan error, 1)
	go func() { result <- do() }()
	select {
	case err := <-result:
		return err
	case <-time.After(limit):
		t.Errorf("%s takes more than %s", what, limit)
		return errHangs
	}
}

func pattern(size int) []byte {
	content := make([]byte, size)
	for i := range content {
		content[i] = byte(i>>16) ^ byte(i>>8) ^ byte(i)
	}
	return content
}

func readAt(f *os.File, want []byte, off int64) error {
	got := make([]byte, len(want))
	if _, err := f.ReadAt(got, off); err != nil && err != io.EOF {
		return err
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("wrong content at %d", off)
	}
	return nil
}
