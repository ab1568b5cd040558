package bridge

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/test/await"
)

// sharedFolder is a running `node-mounts share`.
type sharedFolder struct {
	*program
	dir, command string
}

// shareDisk shares the root of a new tmpfs.
func shareDisk(t *testing.T, size, flags string) sharedFolder {
	t.Helper()
	dir := t.TempDir()
	must(t, unix.Mount("disk", dir, "tmpfs", 0, "size="+size))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	p := run(t, "node-mounts share --writable "+flags+" "+dir, relayAt(t), token)
	_, command, _ := strings.Cut(p.until("node-mounts-bridge"), "\n\n")
	return sharedFolder{p, dir, strings.TrimSpace(command)}
}

// mount runs the printed command for a new directory, and returns that.
func (s sharedFolder) mount() string {
	dir := s.t.TempDir()
	s.t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	run(s.t, "env "+s.command[:strings.LastIndex(s.command, " ")]+" "+dir).until("connected")
	return dir
}

// rawMount speaks the protocol without the limits that a mount imposes on itself.
type rawMount struct {
	*conn.Conn
	lastID uint64
}

func (s sharedFolder) connect(id string) *rawMount {
	s.t.Helper()
	args := regexp.MustCompile(`(?s)'(.*?)'.*--relay-url (\S+)`).FindStringSubmatch(s.command)
	c, err := conn.Dial(s.t.Context(), nil, args[2], args[1], conn.RoleMount)
	must(s.t, err)
	s.t.Cleanup(c.Close)
	m := &rawMount{Conn: c}
	_, err = m.call(&wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: id})
	must(s.t, err)
	return m
}

func (m *rawMount) send(req *wire.Request) error {
	m.lastID++
	return m.Send(wire.Message{Type: wire.MsgRequest, ID: m.lastID, Body: req.Encode(nil)})
}

func (m *rawMount) call(req *wire.Request) (reply wire.Reply, err error) {
	var message wire.Message
	for err = m.send(req); err == nil && message.Type != wire.MsgReply; {
		message, err = m.Receive()
	}
	if err = errors.Join(err, reply.Decode(message.Body)); err == nil && reply.Error != 0 {
		err = reply.Error.Errno()
	}
	return reply, err
}

func (s sharedFolder) peakMemory() (bytes int) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.cmd.Process.Pid))
	must(s.t, err)
	kibibytes, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s+(\d+)`).FindSubmatch(status)[1]))
	must(s.t, err)
	return kibibytes << 10
}

// Sixteen connections send requests as fast as they can. Half of them never read a reply.
func TestShareStaysUnder200MBAgainstAHostileMount(t *testing.T) {
	s := shareDisk(t, "1g", "")
	must(t, os.WriteFile(filepath.Join(s.dir, "large"), make([]byte, 1<<20), 0o644))
	must(t, os.Mkdir(filepath.Join(s.dir, "many"), 0o755))
	for i := range 99_000 {
		must(t, unix.Mknod(fmt.Sprintf("%s/many/%080d", s.dir, i), unix.S_IFREG|0o644, 0))
	}
	var attackers sync.WaitGroup
	var all []*rawMount
	connected := make(chan struct{}) // an attack could make the later handshakes time out
	for i := range 16 {
		m := s.connect(strconv.Itoa(i))
		opened, err := m.call(&wire.Request{Operation: wire.OpOpen, At: wire.FileRef{Path: "large"}, Flags: wire.FlagRead | wire.FlagWrite})
		must(t, err)
		all = append(all, m)
		file := wire.FileRef{Handle: opened.Handle}
		req := []*wire.Request{
			{Operation: wire.OpRead, At: file, Size: 1 << 20},
			{Operation: wire.OpWrite, At: file, Data: make([]byte, 1<<20)},
			{Operation: wire.OpList, At: wire.FileRef{Path: "many"}},
			{Operation: wire.OpOpen, At: wire.FileRef{Path: "large"}, Flags: wire.FlagRead, Size: 1 << 20},
		}[i/4]
		attackers.Go(func() {
			<-connected
			for n := 0; n < 1024 && m.send(req) == nil; n++ {
			}
		})
		attackers.Go(func() {
			for err := error(nil); i%2 == 0 && err == nil; {
				_, err = m.Receive()
			}
		})
	}
	close(connected)
	checkMemory := func() error {
		if peak := s.peakMemory(); peak > 200e6 && !hasRaceDetector() {
			return fmt.Errorf("share used %d MB", peak/1e6)
		}
		return nil
	}
	await.Throughout(t, 4*time.Second, "share stays under 200 MB", checkMemory)
	for _, m := range all {
		m.Close()
	}
	attackers.Wait()
	t.Logf("share used %d MB", s.peakMemory()/1e6)
	must(t, checkMemory())
}

func hasRaceDetector() bool {
	info, _ := debug.ReadBuildInfo()
	return slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

func TestAMountCannotHoldAllDescriptorsOfShare(t *testing.T) {
	s := shareDisk(t, "1m", "")
	must(t, os.WriteFile(filepath.Join(s.dir, "f"), nil, 0o644))
	m := s.connect("hostile")
	var err error
	for n := 0; n < 5000 && err == nil; n++ {
		_, err = m.call(&wire.Request{Operation: wire.OpOpen, At: wire.FileRef{Path: "f"}, Flags: wire.FlagRead})
	}
	if !errors.Is(err, syscall.EMFILE) {
		t.Fatalf("after thousands of opens: %v", err)
	}
	s.until("too many open")
	_, err = s.connect("other").call(&wire.Request{Operation: wire.OpList})
	must(t, err)
}

func TestAMountCannotFillTheDiskUnseen(t *testing.T) {
	const size = 400 << 20
	s := shareDisk(t, strconv.Itoa(size), "")
	mount := s.mount()
	create := func(name string) int {
		fd, err := unix.Open(filepath.Join(mount, name), unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o644)
		must(t, err)
		t.Cleanup(func() { _ = unix.Close(fd) })
		return fd
	}
	early, late := create("early"), create("late")
	must(t, os.Remove(filepath.Join(mount, "early")))
	for what, err := range map[string]error{
		"a deleted file":    unix.Fallocate(early, 0, 0, size*3/4),
		"an apparent 0 B":   unix.Fallocate(late, unix.FALLOC_FL_KEEP_SIZE, 0, size*3/4),
		"the disk's last %": unix.Fallocate(late, 0, 0, size*99/100),
	} {
		if err == nil {
			t.Fatalf("fallocate succeeded for %s", what)
		}
	}
	must(t, unix.Fallocate(late, 0, 0, size*3/4))
	must(t, os.Remove(filepath.Join(mount, "late")))
	s.until("closed the deleted file")
	var disk unix.Statfs_t
	must(t, unix.Statfs(s.dir, &disk))
	if disk.Bavail != disk.Blocks {
		t.Errorf("%d of %d blocks are free", disk.Bavail, disk.Blocks)
	}
	if _, err := unix.Pread(late, make([]byte, 1), 0); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("reading the closed file: %v", err)
	}
}

func TestNewEntriesDoNotUseTheReservedSpace(t *testing.T) {
	s := shareDisk(t, "10m", "")
	mount := s.mount()
	must(t, os.WriteFile(filepath.Join(s.dir, "large"), make([]byte, 10<<20*99/100), 0o644))
	if err := os.Symlink(strings.Repeat("x", 1000), filepath.Join(mount, "link")); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("symlink: %v, want ENOSPC", err)
	}
}

// Outside a Pod the mount can see which signal a process has received.
func TestOnlyATerminatingSignalEndsACallDuringAStall(t *testing.T) {
	s := shareDisk(t, "1m", "--stall-timeout 1h")
	must(t, os.WriteFile(filepath.Join(s.dir, "f"), []byte("content\n"), 0o644))
	mount := s.mount()
	must(t, s.cmd.Process.Signal(syscall.SIGSTOP))
	await.Expiry(1500 * time.Millisecond) // after a second of silence, the mount no longer uses its cache
	script := `sh -c 'trap : ALRM INT; echo started; read line <%s/f && echo $line'`
	timed, interrupted := run(t, fmt.Sprintf(script, mount)), run(t, fmt.Sprintf(script, mount))
	timed.until("started")
	interrupted.until("started")
	bridgetest.AwaitBlocked(t, timed.cmd.Process.Pid)
	bridgetest.AwaitBlocked(t, interrupted.cmd.Process.Pid)
	must(t, errors.Join(timed.cmd.Process.Signal(syscall.SIGALRM), interrupted.cmd.Process.Signal(syscall.SIGINT)))
	interrupted.until("Interrupted system call")
	await.Expiry(4 * time.Second) // after 5 s of silence, an unknown signal would have ended the call
	must(t, s.cmd.Process.Signal(syscall.SIGCONT))
	timed.until("content")
}
