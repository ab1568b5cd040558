package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// outage is how long the server is down: long enough for a background retry.
const outage = writebackInterval + time.Second

// afterTTL is longer than the listing TTL of a runner with shortTTLVariable.
const afterTTL = 5 * time.Second

// startWithShortTTL starts a runner whose cached listings expire within seconds.
func startWithShortTTL(t *testing.T, s *server) *mount {
	t.Helper()
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, shortTTLVariable+"=1")
	m.begin()
	m.names("") // waits until it serves
	return m
}

// openToWrite opens a file that is there.
func (m *mount) openToWrite(name string) *os.File {
	m.t.Helper()
	f, err := os.OpenFile(m.path(name), os.O_RDWR, 0)
	must(m.t, err)
	m.t.Cleanup(func() { _ = f.Close() })
	return f
}

// eventuallyHas waits until the filesystem has stored an object by itself.
func (s *server) eventuallyHas(t *testing.T, key, want string) {
	t.Helper()
	await.NoError(t, "it is stored", func() error {
		if !s.has(key) || string(s.object(key)) != want {
			return errors.New("it is not stored")
		}
		return nil
	})
}

func writeAt(t *testing.T, f *os.File, text string, off int64) {
	t.Helper()
	_, err := f.WriteAt([]byte(text), off)
	must(t, err)
}

// What was written is not lost when the server is away at the first fsync.
func TestAFileIsUploadedAfterAnOutage(t *testing.T) {
	for _, kind := range []string{"unavailable", "refuse"} {
		t.Run(kind, func(t *testing.T) {
			s := startServer(t)
			want := pattern(4 << 20)
			s.put("big", want)
			m := start(t, s, startEndpoint(t, s.Credentials))
			f := m.openToWrite("big")
			copy(want[10:], "new")
			writeAt(t, f, "new", 10)
			s.fault(kind)
			if err := f.Sync(); err == nil {
				t.Fatal("fsync without a server worked")
			}
			await.Expiry(outage)
			s.clearFaults()
			await.NoError(t, "fsync works again", f.Sync)
			if got := s.object("big"); !bytes.Equal(got, want) {
				t.Errorf("fsync returned 0, and the object has %d bytes, at 10 %q", len(got), got[10:13])
			}
		})
	}
}

// The server is away, and what is to be stored fills the node's disk.
func TestAPendingUploadSurvivesAWriteToAFullCache(t *testing.T) {
	s := startServer(t)
	m, _ := mountWithSmallCache(t, s)
	work := pattern(smallCache / 2)
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if err := os.WriteFile(m.path("work"), work, 0o644); err == nil {
		t.Fatal("the upload succeeded")
	}
	f := m.openToWrite("work")
	writeAt(t, f, "new", 0)
	copy(work, "new")
	if _, err := f.WriteAt([]byte("more"), smallCache); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("writing on: got %v", err)
	}
	s.clearFaults()
	t.Logf("close: %v", f.Close())
	s.eventuallyHas(t, "work", string(work))
}

// The same where others fill the disk: a write that it has no room for writes as much as it can.
func TestAPendingUploadSurvivesAWriteToAFullDisk(t *testing.T) {
	s := startServer(t)
	dir := cacheDir(t)
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=512k,mode=0777"))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	m := start(t, s, startEndpoint(t, s.Credentials), "--cache-dir", dir)
	work := pattern(4 << 10)
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if err := os.WriteFile(m.path("work"), work, 0o644); err == nil {
		t.Fatal("the upload succeeded")
	}
	f := m.openToWrite("work")
	if n, err := f.WriteAt(make([]byte, 1<<20), 0); n > 0 || !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("writing on: got %d, %v", n, err)
	}
	s.clearFaults()
	t.Logf("close: %v", f.Close())
	s.eventuallyHas(t, "work", string(work))
}

// The same while another program has the file open to write: what that has not finished is not
// stored.
func TestAFileIsUploadedAfterAnOutageWhileStillOpen(t *testing.T) {
	s := startServer(t)
	s.put("log", []byte("0\n"))
	s.put("table", []byte("0\n"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.openToWrite("log")
	table := m.openToWrite("table")
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	for _, name := range []string{"log", "table"} {
		if err := m.add(name, "1\n", os.O_APPEND|os.O_WRONLY, 0); err == nil {
			t.Fatal("the upload succeeded")
		}
	}
	writeAt(t, table, "half a line", 4)
	s.clearFaults()
	s.eventuallyHas(t, "log", "0\n1\n")
	// Both uploads would have started at the same tick, and nothing shows that one was skipped.
	await.Throughout(t, time.Second, "the unfinished file is not uploaded", func() error {
		if got := string(s.object("table")); got != "0\n" {
			return fmt.Errorf("the object is %q", got)
		}
		return nil
	})
}

// The server is away for some seconds when the grant is revoked, and comes back within the
// time that there is.
func TestShutdownWaitsForAServerThatIsUnavailable(t *testing.T) { endsLate(t, "unavailable") }

func TestShutdownWaitsForAServerThatHangs(t *testing.T) { endsLate(t, "hang") }

func TestShutdownWaitsForAServerThatRefuses(t *testing.T) { endsLate(t, "refuse") }

func endsLate(t *testing.T, fault string) {
	for _, known := range []bool{false, true} {
		t.Run(fmt.Sprintf("known: %t", known), func(t *testing.T) {
			s, m := mountBucket(t)
			m.write("other", "x")
			unclosed, err := os.Create(m.path("unclosed"))
			must(t, err)
			defer unclosed.Close()
			writeAt(t, unclosed, "written, not closed", 0)
			s.fault(fault)
			if known { // the agent's health check has detected the outage
				await.NoError(t, "statfs reports the outage", func() error {
					var is syscall.Statfs_t
					if syscall.Statfs(m.dir, &is) == nil {
						return fmt.Errorf("statfs works")
					}
					return nil
				})
			}
			must(t, m.command.Process.Signal(syscall.SIGTERM))
			await.SimulatedLatency(3 * time.Second) // of the server's recovery
			s.clearFaults()
			if status := m.wait(shutdownTimeout + testTimeout); status != 0 {
				t.Errorf("exit status %d", status)
			}
			if !s.has("unclosed") {
				t.Error("it is not stored")
			}
		})
	}
}

// The kernel releases a descriptor some time after its close.
//
//soak:also filesystems
func TestAFileIsReplacedRightAfterItsClose(t *testing.T) {
	s, m := mountBucket(t)
	var before, after map[string]int
	s.control("GET", "/stats", &before)
	rounds := sample(1000)
	for i := range rounds {
		content := fmt.Sprint("content ", i)
		if err := os.WriteFile(m.path("file"), []byte(content), 0o644); err != nil {
			t.Fatalf("round %d: %v", i, err)
		}
		if got := string(s.object("file")); got != content {
			t.Fatalf("round %d: the object is %q", i, got)
		}
	}
	s.control("GET", "/stats", &after)
	if stored := after["put"] - before["put"]; stored != rounds {
		t.Errorf("stored %d times: an object was something in between", stored)
	}
}

// A file is open for longer than its directory is known, and another program opens it.
func TestFsyncUploadsWhileOtherHandlesAreOpen(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("0123456789"))
	m := startWithShortTTL(t, s)
	a := m.openToWrite("file")
	writeAt(t, a, "a", 0)
	must(t, a.Sync())
	await.Expiry(afterTTL)
	b := m.openToWrite("file")
	writeAt(t, b, "b", 1)
	writeAt(t, a, "c", 2)
	must(t, a.Sync())
	if got := string(s.object("file")); got[2] != 'c' {
		t.Errorf("after fsync of what was written through the first: %q", got)
	}
	must(t, b.Sync())
	if got := string(s.object("file")); got != "abc3456789" {
		t.Errorf("after fsync of both: %q", got)
	}
}

// The same, and the first one's store takes longer than the second one's.
func TestAnOlderUploadDoesNotOvertakeANewerOne(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("0123456789"))
	m := startWithShortTTL(t, s)
	a := m.openToWrite("file")
	await.Expiry(afterTTL)
	_, err := os.Stat(m.path("file"))
	must(t, err)
	awaitUpload := s.hangUploads("&times=1")
	writeAt(t, a, "older", 0)
	older, newer := make(chan error, 1), make(chan error, 1)
	go func() { older <- a.Sync() }()
	awaitUpload()
	go func() { newer <- os.WriteFile(m.path("file"), []byte("newer"), 0o644) }()
	select {
	case err := <-newer:
		t.Errorf("the newer did not wait for the older: %v", err)
		newer <- err
	case <-time.After(3 * time.Second):
	}
	s.clearFaults()
	if err := <-older; err != nil {
		t.Errorf("fsync of the older: %v", err)
	}
	if err := <-newer; err != nil {
		t.Errorf("close of the newer: %v", err)
	}
	if got := string(s.object("file")); got != "newer" {
		t.Errorf("in the end it is %q", got)
	}
}

// The file is renamed while its last upload is in doubt.
func TestAFileIsRenamedAfterAnInDoubtUpload(t *testing.T) {
	s := startServer(t)
	s.put("from", []byte("old"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	f := m.openToWrite("from")
	writeAt(t, f, "new", 0)
	s.fault("lost")
	if err := f.Sync(); err == nil {
		t.Error("fsync succeeded without a response")
	}
	s.clearFaults()
	s.wantObject("from", "new")
	writeAt(t, f, "er", 3)
	must(t, os.Rename(m.path("from"), m.path("to")))
	must(t, f.Close())
	s.wantObject("to", "newer")
	if s.has("from") {
		t.Error("the old name is still there")
	}
}

// A rename fails, and the server has done it all the same: what is written to the file that was
// to be replaced is stored in its place.
func TestAFileIsUploadedAfterAnInDoubtRenameOntoIt(t *testing.T) {
	s := startServer(t)
	s.put("from", []byte("copied"))
	s.put("to", []byte("old"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	f := m.openToWrite("to")
	writeAt(t, f, "new", 0)
	s.fault("lost")
	if err := os.Rename(m.path("from"), m.path("to")); err == nil {
		t.Error("a rename succeeded without a response")
	}
	s.clearFaults()
	s.wantObject("to", "copied")
	must(t, os.Truncate(m.path("to"), 2))
	must(t, f.Close())
	s.wantObject("to", "ne")
	s.wantObject("from", "copied")
}
