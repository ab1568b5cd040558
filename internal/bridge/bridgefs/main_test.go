package bridgefs_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/bridge/bridgefs"
	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/relay"
	"github.com/datalayer/node-mounts/internal/bridge/replayer"
	"github.com/datalayer/node-mounts/internal/bridge/share"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/test/fscheck"
	"github.com/datalayer/node-mounts/test/textlog"
)

func TestMain(m *testing.M) {
	if replayer.Main(os.Args[1:]) {
		return
	}
	fscheck.Main()
	if path := os.Getenv(mapVariable); path != "" {
		if err := writeMapped(path); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if path := os.Getenv(flushVariable); path != "" {
		if err := flush(path); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	if path := os.Getenv(holdVariable); path != "" {
		hold(path)
		return
	}
	if err := simnode.Enter(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// defaultMaxCachedFiles is small: in the tests, files are forgotten all the time.
const defaultMaxCachedFiles = 10

// chain is a laptop's folder, a relay and a mount, with a cable on each side of the relay.
type chain struct {
	laptop, mount string // the folder, and where it is mounted
	near, far     *bridgetest.Proxy
	folder        *share.Folder
	relay         admin.Client
	bridge        admin.CreateResponse
	end           func() // ends the mount's program
}

// option configures the two peers of a chain before they connect.
type option func(*chain, *bridgefs.Options)

func stallTimeout(d time.Duration) option {
	return func(c *chain, _ *bridgefs.Options) { c.folder.StallTimeout = d }
}

// polling makes the laptop work as on macOS and Windows.
func polling(c *chain, _ *bridgefs.Options) { c.folder.Poll = true }

// manyCachedFiles selects the limit that users have.
func manyCachedFiles(_ *chain, o *bridgefs.Options) { o.MaxCachedFiles = 0 }

func start(t testing.TB, delay time.Duration, options ...option) *chain {
	t.Helper()
	return startIn(t, t.TempDir(), delay, options...)
}

// startIn shares the existing folder laptop through a new relay, and mounts it.
func startIn(t testing.TB, laptop string, delay time.Duration, options ...option) *chain {
	t.Helper()
	key := []byte(rand.Text())
	r, err := relay.New(relay.Settings{Key: key, AdminToken: "admin", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	address := server.Listener.Addr().String()
	c := &chain{
		laptop: laptop, mount: filepath.Join(t.TempDir(), "mnt"),
		near: bridgetest.NewProxy(t, address, delay/4), far: bridgetest.NewProxy(t, address, delay/4),
	}
	for _, dir := range []string{c.mount, c.laptop} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	c.relay = admin.Client{URL: server.URL, Token: "admin"}
	c.bridge, err = c.relay.Create(t.Context(), admin.CreateRequest{Folder: "thesis"})
	if err != nil {
		t.Fatal(err)
	}
	dial := func(over *bridgetest.Proxy, role conn.Role, token string) func(context.Context) (*conn.Conn, error) {
		return func(ctx context.Context) (*conn.Conn, error) {
			return conn.Dial(ctx, nil, "ws://"+over.Address()+"/bridges/"+c.bridge.UID, token, role)
		}
	}
	c.folder, err = share.New(c.laptop, false)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	connected, ended := make(chan struct{}), make(chan struct{})
	var log textlog.Log
	o := bridgefs.Options{
		FuseFD: newMount(t, c.mount), Log: &log, MaxCachedFiles: defaultMaxCachedFiles,
		Dial: dial(c.near, conn.RoleMount, c.bridge.MountToken), Connected: func() { close(connected) },
	}
	if o.Replayer, err = replayer.Start(c.mount); err != nil {
		t.Fatal(err)
	}
	for _, configure := range options {
		configure(c, &o)
	}
	go func() { _ = c.folder.Run(ctx, dial(c.far, conn.RoleClient, c.bridge.ClientToken)) }()
	c.end = func() { cancel(); <-ended }
	t.Cleanup(func() { c.end(); textlog.FailOnCrash(t, log.String()) })
	go func() {
		defer close(ended)
		t.Log("the filesystem has ended:", bridgefs.Serve(ctx, o))
	}()
	select {
	case <-connected:
	case <-time.After(2 * time.Minute):
		t.Fatal("the ends do not meet")
	}
	c.endPolling(t)
	return c
}

// endPolling has the kernel learn that nothing here can be polled, by a file that go-fuse
// has for this. The Go runtime polls each file that a test opens, and where the filesystem
// is in the same process it could wait for itself.
func (c *chain) endPolling(t testing.TB) {
	t.Helper()
	fd, err := unix.Open(filepath.Join(c.mount, ".go-fuse-epoll-hack"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	if err := errors.Join(err, unix.Close(fd)); err != nil {
		t.Fatal(err)
	}
}

// fill has a folder with very many names appear on the laptop, and returns where it is mounted.
func (c *chain) fill(t *testing.T, count int, prefix string) string {
	t.Helper()
	dir := t.TempDir()
	for i := range count {
		if err := os.Symlink("x", filepath.Join(dir, prefix+strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Rename(dir, filepath.Join(c.laptop, "many")); err != nil {
		t.Fatal(err)
	}
	c.awaitNotifications(t)
	return filepath.Join(c.mount, "many")
}

// newMount makes a FUSE mount as the agent does, and returns its descriptor.
func newMount(t testing.TB, dir string) int {
	t.Helper()
	device, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions", device)
	if err := unix.Mount("bridge", dir, "fuse", unix.MS_NODEV|unix.MS_NOSUID, options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return device
}
